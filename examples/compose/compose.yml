# nginx -> api -> redis in a mesh. None of the three programs knows of Lictor.
# The include gives this project a Lictor of its own. For one that serves all projects of a host,
# see docs/guides/docker.md.
#
#   docker compose up --detach
#   curl http://127.0.0.1:8080/
#   docker compose exec lictor lictor intention create -deny api redis
name: lictor-example
include: [../../deploy/lictor.yml]

services:
  nginx:
    image: ${NGINX_IMAGE:-nginx:stable}
    labels: {lictor.mesh: http, lictor.public: "80"}
    restart: unless-stopped
    ports: ["127.0.0.1:8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [api]

  api:
    image: ${API_IMAGE:-python:3.14-slim}
    labels: {lictor.mesh: http}
    restart: unless-stopped
    command: python3 /app.py
    stop_signal: SIGINT
    expose: [8000]
    volumes: ["./app.py:/app.py:ro"]

  redis:
    image: ${REDIS_IMAGE:-redis:7}
    labels: {lictor.mesh: tcp}
    restart: unless-stopped
