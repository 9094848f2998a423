# The cluster of docker-compose.yml as `lictor init` secures it: verified TLS, a gossip key, default deny, a token for each
# agent and service, and intentions for gateway -> web -> api -> db. The programs listen on loopback, behind their sidecars.
#
#   docker compose -f docker-compose.secure.yml up --build
#   docker compose -f docker-compose.secure.yml run --rm operator lictor doctor
#   docker compose -f docker-compose.secure.yml run --rm operator printenv CONSUL_HTTP_TOKEN
#
# That token logs in to the web UI at https://127.0.0.1:8501/ui/. Accept its one certificate there. The CA for curl is
# /operator/cluster/ca.pem in `operator`.
# The gateway is at http://127.0.0.1:8081/, and DNS at 127.0.0.1:8600. Each container mounts only its own secrets.
name: lictor-secure

x-lictor: &lictor
  image: lictor
  pull_policy: never
  restart: unless-stopped
x-setup: &setup
  <<: *lictor
  restart: "no"
  user: root # gives the volumes to the image's user
  entrypoint: [sh, /usr/src/lictor/deploy/secure-compose.sh]
x-agent: &agent
  <<: *lictor
  command: [agent, "-config-dir=/data"]
  healthcheck:
    test: [CMD, python3, -Sc, "import http.client as h; c = h.HTTPConnection('127.0.0.1:8500'); c.request('GET', '/v1/lictor/ready'); r = c.getresponse(); print(r.read().decode()); raise SystemExit(r.status != 200)"]
    interval: 10s
    timeout: 30s
    start_period: 5m
  stop_grace_period: 15s
  depends_on:
    folders:
      condition: service_completed_successfully
x-workload: &workload
  <<: *lictor
  stop_grace_period: 15s # above Envoy's -drain-timeout
  environment:
    CONSUL_HTTP_SSL: "true"
    CONSUL_CACERT: /secrets/ca.pem
    CONSUL_GRPC_CACERT: /secrets/ca.pem
    CONSUL_HTTP_TOKEN_FILE: /secrets/token
x-example: &example
  <<: *workload
  healthcheck: # the program starts once it is registered and its sidecar listens
    test: [CMD, python3, -Sc, "import socket; socket.create_connection(('127.0.0.1', 8080))"]
    interval: 5s
    timeout: 30s
    start_period: 5m
  depends_on:
    finish:
      condition: service_completed_successfully

services:
  folders: # lictor init
    <<: *setup
    build: . # the only build: several that export one tag at once can collide
    pull_policy: build
    command: [folders]
    volumes:
      - operator:/operator
      - server-1:/hosts/server-1
      - server-2:/hosts/server-2
      - server-3:/hosts/server-3
      - client-1:/hosts/client-1
      - client-2:/hosts/client-2
  finish: # lictor init -finish, then the services' tokens and config entries
    <<: *setup
    command: [finish]
    depends_on: [server-1, server-2, server-3, client-1, client-2]
    volumes:
      - operator:/operator
      - web:/services/web
      - api:/services/api
      - db:/services/db
      - gateway:/services/gateway
  operator: # runs a command with operator.env
    <<: *setup
    profiles: [operator]
    entrypoint: [sh, /usr/src/lictor/deploy/secure-compose.sh, operator]
    command: [lictor, doctor]
    volumes: ["operator:/operator:ro"]
  server-1:
    <<: *agent
    volumes: ["server-1:/data"]
  server-2:
    <<: *agent
    volumes: ["server-2:/data"]
  server-3:
    <<: *agent
    volumes: ["server-3:/data"]
  client-1:
    <<: *agent
    command: [agent, "-config-dir=/data", '-hcl=addresses { dns = "0.0.0.0" }']
    ports:
      - "127.0.0.1:8501:8501"
      - "127.0.0.1:8600:8600/tcp"
      - "127.0.0.1:8600:8600/udp"
    volumes: ["client-1:/data"]
  client-2:
    <<: *agent
    volumes: ["client-2:/data"]
  web-1:
    <<: *example
    command: [run, "-http-addr=client-1:8501", "-name=web", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=api:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=web-1", "-upstream=api:9191"]
    volumes: ["web:/secrets:ro"]
  api-1:
    <<: *example
    command: [run, "-http-addr=client-1:8501", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-1", "-upstream=db:9191"]
    volumes: ["api:/secrets:ro"]
  api-2:
    <<: *example
    command: [run, "-http-addr=client-2:8501", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-2", "-upstream=db:9191"]
    volumes: ["api:/secrets:ro"]
  api-3:
    <<: *example
    command: [run, "-http-addr=client-2:8501", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-3", "-upstream=db:9191"]
    volumes: ["api:/secrets:ro"]
  db-1:
    <<: *example
    command: [run, "-http-addr=client-1:8501", "-name=db", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", -envoy, "-grpc-addr=https://client-1:8503",
              --, lictor, example, "-register=false", "-id=db-1"]
    volumes: ["db:/secrets:ro"]
  gateway:
    <<: *workload
    command: [connect, envoy, "-http-addr=client-1:8501", "-gateway=api", -register,
              "-service=gateway", "-address={{ GetPrivateIP }}:8443", "-grpc-addr=https://client-1:8503"]
    volumes: ["gateway:/secrets:ro"]
    ports:
      - "127.0.0.1:8081:8081"
    depends_on:
      web-1:
        condition: service_healthy

volumes:
  operator:
  server-1:
  server-2:
  server-3:
  client-1:
  client-2:
  web:
  api:
  db:
  gateway:
