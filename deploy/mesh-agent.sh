#!/bin/sh
# The agent of lictor.yml, mesh.yml and host.yml. Without a token, its API only shows the services.
set -eu
umask 077
[ -s /data/management.token ] || cat /proc/sys/kernel/random/uuid >/data/management.token

cat >/data/mesh.hcl <<END
node_name                = "lictor"
server                   = true
bootstrap                = true
log_level                = "warn"
bind_addr                = "127.0.0.1"
client_addr              = "0.0.0.0"
recursors                = ["127.0.0.11"]
default_intention_policy = "allow"
addresses { grpc = "127.0.0.1" }
ports { dns = 53 grpc = 8502 }
connect { enabled = true }
ui_config { enabled = true }
acl {
  enabled        = true
  default_policy = "deny"
  tokens {
    initial_management = "$(cat /data/management.token)"
    agent              = "$(cat /data/management.token)"
  }
}
END

# report ID STATUS NOTES: an instance of the sync's service, whose notes the doctor and the UI show.
report() {
    cat >>/data/mesh.hcl <<END
services {
  id    = "$1"
  name  = "lictor-docker-mesh"
  token = "$(cat /data/management.token)"
  check { id = "$1" name = "Containers join the mesh" ttl = "87600h" status = "$2" notes = "$3" }
}
END
}

# The sync removes this instance, so it stays if the sync never starts.
report lictor-docker-mesh critical ""

# The published port leads through the network that has the default route.
gateway=$(echo "${LICTOR_NET:-}" | { IFS=. read -r a b c; printf '..%02X%02X%02X' "${c:-0}" "${b:-0}" "${a:-0}"; })
if [ -n "${LICTOR_NET:-}" ] && grep -Eq "^[^[:space:]]+[[:space:]]00000000[[:space:]]$gateway" /proc/net/route; then
    report lictor-docker-mesh-route warning "lictor: the UI's port leads through the applications' network, where they can read \
a browser's token: give the network admin-lictor IPv6 too"
fi

new_secret() { cat /proc/sys/kernel/random/uuid >/run/lictor/sync.token; }

if [ ! -e /data/configured ] || [ ! -s /run/lictor/sync.token ]; then
    rm -f /data/configured
    new_secret # now, so that the proxy has it by the time that it is valid
    {
        until python3 -m lictor.cli.image.mesh_tokens; do sleep 1 && new_secret; done
        touch /data/configured
    } &
fi
exec lictor agent -data-dir=/data/agent -config-file=/data/mesh.hcl -config-dir=/consul/config
