#!/bin/sh
# Creates the tokens and the intentions, once. With arguments, it runs them as the cluster's operator.
set -eu
umask 077
. cluster/operator.env
[ $# -eq 0 ] || exec "$@"
[ ! -e configured ] || exit 0

# create_token SERVICE FLAGS...: the token and the CA's certificate, in the volume of that service.
create_token() {
    service=$1
    shift
    token=$(lictor acl token create -service-identity="$service" "$@")
    echo "$token" | sed -n 's/^SecretID: *//p' >"/secrets/$service/token"
    cp cluster/ca.pem "/secrets/$service"
    chown -R lictor: "/secrets/$service"
}

runuser -u lictor -- lictor init -finish -timeout=2m cluster

# For -env-prefix and -env-restart. The mesh itself needs only the service identity.
lictor acl policy read -name=app-settings >/dev/null 2>&1 || lictor acl policy create -name=app-settings -rules='
    key_prefix "config/app/" { policy = "read" }
    key_prefix "lictor/run/app/" { policy = "write" }
    session "agent" { policy = "write" }'
create_token nginx
create_token app -policy-name=app-settings
create_token redis

lictor intention create -replace nginx app
lictor intention create -replace app redis
lictor kv put config/app/greeting Hello
touch configured
