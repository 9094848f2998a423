#!/bin/sh
# The set-up steps of docker-compose.secure.yml. Each can run again, and then keeps what exists.
set -eu
umask 077

cluster=/operator/cluster

# Each agent gets only its own folder, so no client agent can read the CA's key.
write_folders() {
    lictor init $cluster -server server-1=server-1 -server server-2=server-2 -server server-3=server-3 \
        -client client-1=client-1 -client client-2=client-2
    for volume in /hosts/*; do
        cp -R "$cluster/${volume##*/}/." "$volume"
        chown -R lictor: "$volume"
    done
}

# create_token SERVICE FLAGS...: the token and the CA's certificate, in the volume of that service.
create_token() {
    volume=/services/$1
    shift
    if [ ! -s "$volume/token" ]; then
        token=$(lictor acl token create "$@")
        echo "$token" | sed -n 's/^SecretID: *//p' >"$volume/token"
    fi
    cp $cluster/ca.pem "$volume"
    chown -R lictor: "$volume"
}

write_entry() { echo "$1" | lictor config write -; }

allow() {
    write_entry '{"Kind": "service-intentions", "Name": "'"$2"'", "Sources": [{"Name": "'"$1"'", "Action": "allow"}]}'
}

# After a restart -finish has nothing to wait for, but a service can register only once its agent reaches a leader.
await_leader() {
    for _ in $(seq 120); do
        lictor catalog nodes -http-addr="https://$1:8501" >/dev/null 2>&1 && return 0
        sleep 1
    done
    lictor catalog nodes -http-addr="https://$1:8501"
}

finish() {
    lictor init -finish -timeout 2m $cluster
    . $cluster/operator.env
    await_leader client-1
    await_leader client-2
    for service in web api db; do
        create_token $service -service-identity=$service
    done
    create_token gateway -templated-policy=builtin/api-gateway -var=name:gateway
    if [ -e /operator/configured ]; then
        return 0 # later changes to the entries are the user's
    fi
    write_entry '{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}'
    write_entry '{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}'
    write_entry '{"Kind": "service-defaults", "Name": "db", "Protocol": "http"}'
    write_entry '{"Kind": "api-gateway", "Name": "gateway", "Listeners": [{"Name": "http", "Port": 8081, "Protocol": "http"}]}'
    write_entry '{"Kind": "http-route", "Name": "web", "Parents": [{"Name": "gateway"}], "Rules": [{"Services": [{"Name": "web"}]}]}'
    allow gateway web
    allow web api
    allow api db
    touch /operator/configured
}

step=$1
shift
case $step in
folders) write_folders ;;
finish) finish ;;
operator) . $cluster/operator.env && exec "$@" ;;
*) echo "unknown step: $step" >&2 && exit 1 ;;
esac
