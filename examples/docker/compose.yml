# Containers in DNS, by their labels alone.
#
#   docker compose up --detach --scale web=3
#   dig @127.0.0.1 -p 8600 +short web.service.consul
services:
  web:
    image: ${NGINX_IMAGE:-nginx:stable}
    labels: {lictor.service: web, lictor.port: "80", lictor.check: /}

  agent:
    image: lictor
    build: ../..
    pull_policy: never
    restart: unless-stopped
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8600:8600/udp"]

  sync:
    image: lictor
    pull_policy: never
    restart: unless-stopped
    command: sync docker -http-addr=agent:8500 -network=${COMPOSE_PROJECT_NAME}_default
    user: root # the image's own user may not open the socket
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
