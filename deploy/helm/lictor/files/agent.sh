#!/bin/sh
# Runs a node's agent. Whenever the agent needs a new key, it enrolls under a new name, so nobody has to remove the old one.
set -eu
state=/var/lib/lictor-agent/state
removed=78

is_of_another_cluster() { [ -s /enrollment/cluster ] && [ -e $state/cluster ] && ! cmp -s /enrollment/cluster $state/cluster; }

# The name goes first: without it, the next start completes the deletion.
forget() { rm -f $state/name; }

# The servers then keep this node's instances for 30 s longer.
announce_restart() {
    python3 -IS -c 'import socket, sys
with socket.socket(socket.AF_UNIX) as it:
    it.settimeout(5)
    it.connect(sys.argv[1])
    it.sendall(b"restart\n")
    it.recv(64)' "$LICTOR_CONTROL_SOCKET"
}

trap 'exit 143' TERM
if is_of_another_cluster; then forget; fi
if [ ! -s $state/name ]; then
    until [ -s /enrollment/invitation ]; do sleep 1; done
    rm -rf $state
    mkdir $state
    cat /enrollment/cluster >$state/cluster
    node=$(echo "${NODE_NAME%%.*}" | cut -c-52)
    echo "k8s-$node-$(cut -c-6 /proc/sys/kernel/random/uuid)" >$state/name
    sync $state/cluster $state/name
fi

LICTOR_EXIT_CODES=detailed lictor agent -data-dir=$state/data -node="$(cat $state/name)" -enroll-file=/enrollment/invitation "$@" &
agent=$!
trap 'announce_restart || true; kill $agent; wait $agent; exit' TERM
(
    until is_of_another_cluster; do sleep 5; done
    echo "The servers are those of a new cluster, so this agent enrolls again." >&2
    kill $agent
) &
wait $agent || { code=$? && { [ $code != $removed ] || forget; } && exit $code; }
