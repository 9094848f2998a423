# Three servers, two client agents that join them by name, and three services: web calls api, and api calls db.
# Each service runs under `lictor run`, which registers it and starts its sidecar. The programs listen on loopback, so
# their sidecars are the only way in. They do not wait for their upstreams, so they also start while you try a deny.
# State is in volumes and survives a kill. Only a client agent and the API gateway in front of web (http://127.0.0.1:8080/)
# publish ports, on loopback, so any server can be killed without cutting off access.
# The gateway and the sidecar of db are Envoy; client-1 configures them over xDS.
# The web UI is at http://127.0.0.1:8500/ui/.
# The agents share a gossip key, generated on the first start. It encrypts gossip and authenticates peers on the server port.
# `lictor demo` runs the same cluster without containers (cli/demo/topology.py); `make compose-test` tests this file.
# `docker compose --profile dc2 up` adds a second datacenter, to whose api web fails over (docs/guides/datacenters.md).
# This cluster has no ACLs or TLS; docker-compose.secure.yml has both.
x-lictor: &lictor
  image: lictor
  pull_policy: never
  restart: unless-stopped
x-agent: &agent
  <<: *lictor
  healthcheck:
    test: [CMD, python3, -Sc, "import http.client as h; c = h.HTTPConnection('127.0.0.1:8500'); c.request('GET', '/v1/lictor/ready'); r = c.getresponse(); print(r.read().decode()); raise SystemExit(r.status != 200)"]
    interval: 10s
    timeout: 30s
    start_period: 5m
  stop_grace_period: 15s
  depends_on:
    gossip-key:
      condition: service_completed_successfully
x-example: &example
  <<: *lictor
  stop_grace_period: 15s # above -drain-timeout
  healthcheck: # the program starts once it is registered and its sidecar listens
    test: [CMD, python3, -Sc, "import socket; socket.create_connection(('127.0.0.1', 8080))"]
    interval: 5s
    timeout: 30s
    start_period: 5m

services:
  gossip-key: # runs before the agents, and generates their key unless the volume has one
    <<: *lictor
    build: . # the only build: several that export one tag at once can collide
    pull_policy: build
    restart: "no"
    entrypoint:
      - sh
      - -ec
      - |
        test -s gossip.hcl && exit
        umask 077
        key=$$(lictor keygen)
        echo "encrypt = \"$$key\"" > gossip.new
        sync gossip.new
        mv gossip.new gossip.hcl
    volumes:
      - gossip-key:/data # the image's working directory, writable by its user
  server-1:
    <<: *agent
    command: [agent, -server, "-bootstrap-expect=3", "-hcl=connect { enabled = true }",
              "-node=server-1", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join=server-1", "-retry-join=server-2", "-retry-join=server-3"]
    volumes:
      - server-1:/data
      - gossip-key:/keys:ro
  server-2:
    <<: *agent
    command: [agent, -server, "-bootstrap-expect=3", "-hcl=connect { enabled = true }",
              "-node=server-2", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join=server-1", "-retry-join=server-2", "-retry-join=server-3"]
    volumes:
      - server-2:/data
      - gossip-key:/keys:ro
  server-3:
    <<: *agent
    command: [agent, -server, "-bootstrap-expect=3", "-hcl=connect { enabled = true }",
              "-node=server-3", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join=server-1", "-retry-join=server-2", "-retry-join=server-3"]
    volumes:
      - server-3:/data
      - gossip-key:/keys:ro
  client-1:
    <<: *agent
    command: [agent, -ui, "-grpc-port=8502",
              "-node=client-1", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join=server-1", "-retry-join=server-2", "-retry-join=server-3"]
    ports:
      - "127.0.0.1:8500:8500"
      - "127.0.0.1:8600:8600/tcp"
      - "127.0.0.1:8600:8600/udp"
    volumes:
      - client-1:/data
      - gossip-key:/keys:ro
  client-2:
    <<: *agent
    command: [agent, "-node=client-2", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join=server-1", "-retry-join=server-2", "-retry-join=server-3"]
    volumes:
      - client-2:/data
      - gossip-key:/keys:ro
  web-1:
    <<: *example
    command: [run, "-http-addr=client-1:8500", "-name=web", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=api:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=web-1", "-upstream=api:9191"]
    depends_on: [client-1]
  api-1:
    <<: *example
    command: [run, "-http-addr=client-1:8500", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-1", "-upstream=db:9191"]
    depends_on: [client-1]
  api-2:
    <<: *example
    command: [run, "-http-addr=client-2:8500", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-2", "-upstream=db:9191"]
    depends_on: [client-2]
  api-3:
    <<: *example
    command: [run, "-http-addr=client-2:8500", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=api-3", "-upstream=db:9191"]
    depends_on: [client-2]
  db-1:
    <<: *example
    command: [run, "-http-addr=client-1:8500", "-name=db", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-protocol=http", -envoy, "-grpc-addr=client-1:8502",
              --, lictor, example, "-register=false", "-id=db-1"]
    depends_on:
      client-1: # Envoy's start needs the servers
        condition: service_healthy
  gateway:
    <<: *lictor
    stop_grace_period: 15s
    entrypoint: # writes its config entries, then runs the command
      - sh
      - -ec
      - |
        write() { echo "$$1" | lictor config write -http-addr=client-1:8500 -; }
        write '{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}'
        write '{"Kind": "api-gateway", "Name": "gateway", "Listeners": [{"Name": "http", "Port": 8081, "Protocol": "http"}]}'
        write '{"Kind": "http-route", "Name": "web", "Parents": [{"Name": "gateway"}], "Rules": [{"Services": [{"Name": "web"}]}]}'
        exec lictor "$$@"
      - gateway
    command: [connect, envoy, "-http-addr=client-1:8500", "-gateway=api", -register,
              "-service=gateway", "-address={{ GetPrivateIP }}:8443", "-grpc-addr=client-1:8502"]
    ports:
      - "127.0.0.1:8080:8081"
      - "127.0.0.1:8081:8081"
    healthcheck:
      test: [CMD, python3, -Sc, "import socket; socket.create_connection((socket.gethostname(), 8081))"]
      interval: 5s
      start_period: 5m
    depends_on:
      api-2: # so client-2 is up
        condition: service_healthy
      web-1:
        condition: service_healthy

  dc2-server: # a secondary datacenter of one server, which is also the agent of its service
    <<: *agent
    profiles: [dc2]
    command: [agent, -server, "-bootstrap-expect=1", "-hcl=connect { enabled = true }",
              "-datacenter=dc2", '-hcl=primary_datacenter = "dc1"',
              "-node=dc2-server", "-data-dir=/data", "-client=0.0.0.0", "-config-file=/keys/gossip.hcl",
              "-retry-join-wan=server-1", "-retry-join-wan=server-2", "-retry-join-wan=server-3",
              "-retry-interval-wan=2s"]
    volumes:
      - dc2-server:/data
      - gossip-key:/keys:ro
  dc2-api: # its protocol is replicated from dc1
    <<: *example
    profiles: [dc2]
    command: [run, "-http-addr=dc2-server:8500", "-name=api", "-port=8080", "-check=/health", "-sidecar-port=21000",
              "-upstream=db:9191", "-wait-for-upstreams=false",
              --, lictor, example, "-register=false", "-id=dc2-api", "-upstream=db:9191"]
    depends_on: [dc2-server]
  dc2-failover: # writes two resolvers in the primary, which replicates them: api fails over to dc2, and db is only in dc1
    <<: *lictor
    profiles: [dc2]
    restart: on-failure
    entrypoint:
      - sh
      - -ec
      - |
        write() { echo "$$1" | lictor config write -http-addr=client-1:8500 -; }
        write '{"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Datacenters": ["dc2"]}}}'
        write '{"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc1"}}'
        lictor services deregister -http-addr=dc2-server:8500 -id=dc2-api # as in the gateway's script
    depends_on:
      web-1:
        condition: service_healthy
      dc2-api:
        condition: service_healthy

volumes:
  gossip-key:
  server-1:
  server-2:
  server-3:
  client-1:
  client-2:
  dc2-server:
