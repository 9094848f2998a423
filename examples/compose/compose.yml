# nginx -> app -> redis in a mesh that denies every other call. None of the three programs knows of Lictor.
#
#   docker compose up --build --detach
#   curl http://127.0.0.1:8080/
#   docker compose run --rm setup lictor kv put config/app/greeting Salve
#
# The application and Redis listen on loopback only, so their sidecars are the only way in. The port of nginx is public.
name: lictor-example

x-lictor: &lictor
  image: lictor
  pull_policy: never
  restart: unless-stopped
x-run: &run
  <<: *lictor
  stop_grace_period: 30s
  environment:
    LICTOR_HTTP_ADDR: https://agent:8501
    LICTOR_CACERT: /secrets/ca.pem
    LICTOR_HTTP_TOKEN_FILE: /secrets/token
  depends_on: &after-setup
    setup:
      condition: service_completed_successfully
x-network: &network
  <<: *lictor
  entrypoint: dumb-init sleep infinity

services:
  # A stock image gets `lictor run` in a second container. A third holds their network, so that either can be replaced.
  nginx-net:
    <<: *network
    ports: ["127.0.0.1:8080:8080"]
  nginx:
    image: ${NGINX_IMAGE:-nginx:stable}
    restart: unless-stopped
    network_mode: service:nginx-net
    depends_on: &after-nginx-net
      nginx-net: {condition: service_started, restart: true}
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
  nginx-mesh:
    <<: *run
    command: run -name=nginx -upstream=app:8000
    network_mode: service:nginx-net
    depends_on:
      <<: [*after-setup, *after-nginx-net]
    volumes: ["nginx:/secrets:ro"]

  # In an image that has Lictor, `lictor run` starts the program itself.
  app:
    <<: *run
    command: run -name=app -port=8000 -protocol=http -check=/health -upstream=redis:6379 -env-prefix=config/app/ -env-restart -- python3 /app.py
    volumes: ["app:/secrets:ro", "./app.py:/app.py:ro"]

  redis-net: *network
  redis:
    image: ${REDIS_IMAGE:-redis:7}
    restart: unless-stopped
    command: redis-server --bind 127.0.0.1
    network_mode: service:redis-net
    depends_on: &after-redis-net
      redis-net: {condition: service_started, restart: true}
  redis-mesh:
    <<: *run
    command: run -name=redis -port=6379 -mesh
    network_mode: service:redis-net
    depends_on:
      <<: [*after-setup, *after-redis-net]
    volumes: ["redis:/secrets:ro"]

  # A cluster of one server, with TLS and access control.
  agent:
    <<: *lictor
    build: ../..
    pull_policy: build
    command: sh -c "lictor init cluster -server agent=agent && exec lictor agent -config-dir=cluster/agent"
    volumes: ["agent:/data"]
    healthcheck:
      test: lictor catalog datacenters
      interval: 5s
      start_period: 60s
  setup:
    <<: *lictor
    restart: "no"
    user: root # gives the volumes to the image's user
    entrypoint: sh /setup.sh
    volumes: ["./setup.sh:/setup.sh:ro", "agent:/data", "nginx:/secrets/nginx", "app:/secrets/app", "redis:/secrets/redis"]
    depends_on:
      agent:
        condition: service_healthy

volumes:
  agent:
  nginx:
  app:
  redis:
