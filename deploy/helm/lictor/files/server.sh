#!/bin/sh
# Starts a server. An empty volume gets a folder of `lictor init` during the first set-up, and an invitation afterwards.
set -eu
umask 077
folder=/data/config
invitation=/dev/shm/invitation

# The other servers may have a record of this name, whose key was lost with the volume.
invite() {
    output=$(lictor host remove "$POD_NAME" 2>&1) || case $output in
        *"has no host named"*) ;;
        *) echo "$output" >&2 && return 1 ;;
    esac
    rm -f /data/agent/host/enrolling-key.pem
    lictor host invite -server -name="$POD_NAME" -address="lictor.$POD_NAMESPACE.svc:8300" >$invitation
}

trap 'exit 143' TERM
until [ -d $folder ] || [ -e /data/agent/host/credentials.json ]; do
    if [ -e /management/init.tgz ]; then
        rm -rf "/data/${POD_NAME:?}"
        tar -xzf /management/init.tgz -C /data "./$POD_NAME" && sync -f /data && mv "/data/$POD_NAME" $folder && break
    elif [ -e /management/token ]; then
        invite && set -- "$@" -enroll-file=$invitation && break
        echo "This volume is empty, so this server waits for the others. If all volumes are lost, see docs/reference/helm.md#lost-volumes" >&2
        sleep 4
    fi
    sleep 1
done
[ ! -d $folder ] || set -- -config-dir=$folder "$@"
exec lictor agent -data-dir=/data/agent "$@"
