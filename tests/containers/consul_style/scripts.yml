# Scripts that write to a volume of root's, and name paths from the working directory of Consul's image.
services:
  init:
    image: lictor
    command:
      - sh
      - -ec
      - |
        umask 077
        echo 'datacenter = "shared"' >/shared/agent.hcl
        echo 'exit 0' >/shared/init.sh
        chmod +x /shared/init.sh
    volumes: ["shared:/shared"]
  relative: &later
    image: lictor
    command: sh ./shared/init.sh
    volumes: ["shared:/shared"]
    depends_on:
      init: {condition: service_completed_successfully}
  agent:
    <<: *later
    command: sh -c 'exec consul agent -dev -config-dir=shared -pid-file=/tmp/agent.pid'
    environment: {CONSUL_ALLOW_PRIVILEGED_PORTS: ""}
  certificates:
    image: lictor
    entrypoint: sh -c 'consul tls ca create && consul tls cert create -server'
    working_dir: /certs
    volumes: ["certs:/certs"]
  secured:
    image: lictor
    command: >-
      agent -dev -hcl=ca_file=\"/certs/consul-agent-ca.pem\" -hcl=cert_file=\"/certs/dc1-server-consul-0.pem\"
      -hcl=key_file=\"/certs/dc1-server-consul-0-key.pem\"
    volumes: ["certs:/certs:ro"]
    depends_on:
      certificates: {condition: service_completed_successfully}
volumes:
  shared:
  certs:
