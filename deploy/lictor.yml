# Include this file in a Compose project, and label its services with lictor.mesh: see docs/guides/docker.md.
# It adds a cluster of one server with the UI, the sync that finds the containers, and their proxy. It changes none of your networks.
services:
  lictor:
    image: &image ${LICTOR_IMAGE:-lictor}
    build: ..
    pull_policy: never
    restart: unless-stopped
    command: sh /usr/src/lictor/deploy/mesh-agent.sh
    environment:
      LICTOR_CONTROL_SOCKET: /run/lictor/socket
      LICTOR_HTTP_TOKEN_FILE: /data/management.token
    ports: ["127.0.0.1:${LICTOR_PORT:-8500}:8500"]
    volumes: ["lictor-data:/data", "lictor-run:/run/lictor"]
    networks: [admin-lictor] # so that no application can read a browser's token
    depends_on: [lictor-sync, lictor-proxy] # which close the ports even if the agent cannot start
    healthcheck: # the tokens exist, and port 8500 listens
      test: [CMD-SHELL, "test -e /data/configured && grep -q ':2134 0*:0000 0A' /proc/net/tcp*"]
      interval: 5s
      start_period: 60s

  lictor-sync:
    image: *image
    pull_policy: never
    restart: unless-stopped
    command: sync docker -mesh -project=${COMPOSE_PROJECT_NAME} -network=${COMPOSE_PROJECT_NAME}_default -data-dir=/run/lictor/sync -listen=127.0.0.1:8080
    user: root # the image's own user may not open the engine's socket
    userns_mode: host # nor may a remapped root
    security_opt: [label=disable] # nor may a process that SELinux confines
    network_mode: none
    environment:
      LICTOR_HTTP_ADDR: unix:///run/lictor/socket.http
      LICTOR_HTTP_TOKEN_FILE: /run/lictor/sync.token
    volumes: ["${LICTOR_DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock", "lictor-run:/run/lictor"]
    healthcheck: # `up --wait` fails while a labelled container is open
      test: [CMD, python3, -IS, /usr/src/lictor/deploy/mesh-ready.py]
      interval: 5s
      retries: 1
      start_period: 60s

  lictor-proxy: # enters the containers' networks as root, and carries their calls as another user
    image: *image
    pull_policy: never
    restart: unless-stopped
    command: sync proxy -data-dir=/run/lictor/sync
    user: root
    userns_mode: host
    pid: host
    network_mode: host
    cap_drop: [ALL]
    cap_add: [SYS_ADMIN, NET_ADMIN, SYS_PTRACE, SETUID, SETGID, KILL, CHOWN, DAC_OVERRIDE]
    security_opt: [no-new-privileges, apparmor=unconfined, label=disable]
    read_only: true
    tmpfs: [/tmp, /data, /consul/data] # the last two instead of the image's volumes
    volumes: ["lictor-run:/run/lictor"]

networks:
  admin-lictor:

volumes:
  lictor-data:
  lictor-run:
