# Six real servers, for servers.py. The services app, client and neighbor also get the probe's settings.
x-etcd: &etcd
  image: lictor-compose-test/etcd
  labels: {lictor.mesh: tcp}
x-members: &members
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  rabbitmq:
    image: lictor-compose-test/rabbitmq
    labels: {lictor.mesh: tcp}

  etcd1:
    <<: *etcd
    command: etcd --name=etcd1 --advertise-client-urls=http://etcd1:2379 --initial-advertise-peer-urls=http://etcd1:2380
    environment: *members
  etcd2:
    <<: *etcd
    command: etcd --name=etcd2 --advertise-client-urls=http://etcd2:2379 --initial-advertise-peer-urls=http://etcd2:2380
    environment: *members
  etcd3:
    <<: *etcd
    command: etcd --name=etcd3 --advertise-client-urls=http://etcd3:2379 --initial-advertise-peer-urls=http://etcd3:2380
    environment: *members

  primary:
    image: lictor-compose-test/postgres
    labels: {lictor.mesh: tcp}
    command: sh -c 'initdb --no-sync && exec postgres -h "*" -c hba_file=/hba.conf'
    configs: [hba.conf]
  replica:
    image: lictor-compose-test/postgres
    labels: {lictor.mesh: tcp}
    command: sh -c 'pg_basebackup -h primary -D "$$PGDATA" -R --no-sync -c fast && exec postgres -h "*" -c hba_file=/hba.conf'
    restart: on-failure
    configs: [hba.conf]

  traefik:
    image: lictor-compose-test/traefik
    labels: {lictor.mesh: http, lictor.public: "80"}
    command:
      - --global.checkNewVersion=false
      - --entryPoints.web.address=:80
      - --providers.docker.constraints=Label(`com.docker.compose.project`,`${COMPOSE_PROJECT_NAME}`)
      - --providers.docker.exposedByDefault=false
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  app:
    deploy: {replicas: 3}
    expose: [8000]
    labels:
      lictor.mesh: http
      traefik.enable: "true"
      traefik.http.routers.app.rule: PathPrefix(`/`)
      traefik.http.services.app.loadbalancer.sticky.cookie: "true"

  prometheus:
    image: lictor-compose-test/prometheus
    labels: {lictor.mesh: http}
    command: --config.file=/prometheus.yml --storage.tsdb.path=/tmp/data
    configs: [prometheus.yml]

  nginx:
    image: lictor-compose-test/nginx
    labels: {lictor.mesh: http, lictor.public: "80"}
    configs: [{source: nginx.conf, target: /etc/nginx/nginx.conf}]
    depends_on: [apache]
  apache:
    image: lictor-compose-test/apache
    labels: {lictor.mesh: http}

  client:
    image: lictor-compose-test/servers
    labels: {lictor.mesh: tcp}
  neighbor: {}

configs:
  hba.conf:
    content: |
      local all all trust
      host all all samehost trust
      host replication all all trust
      host template1 all all reject
      host all all all trust
  nginx.conf:
    content: |
      events {}
      http { server { location / { proxy_pass http://apache; } } }
  prometheus.yml:
    content: |
      global: {scrape_interval: 3s}
      scrape_configs:
        - job_name: app
          dns_sd_configs:
            - {names: [app], type: A, port: 8000, refresh_interval: 3s}
            - {names: [app], type: A, port: 9100, refresh_interval: 3s}
        - job_name: rabbitmq
          static_configs: [{targets: ["rabbitmq:15692"]}]
