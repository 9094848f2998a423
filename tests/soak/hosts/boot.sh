#!/bin/sh
# Runs one host until it is switched off: boot.sh NAME DEBIAN_ROOT [NSPAWN_FLAG...], in the host's folder.
# The caller gives it its own namespaces for cgroups, mounts and processes.
set -eu
name=$1 debian=$2
shift 2
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /sys/fs/cgroup # the kernel refuses to mount cgroup2 directly over itself
mount -t cgroup2 cgroup2 /sys/fs/cgroup
# No host loses power, and without `volatile` its `sync` would flush the whole machine's disk.
mount -t overlay overlay -o "volatile,lowerdir=$debian,upperdir=disk,workdir=work" root

REBOOT=133
for _ in $(seq 100); do
  code=0
  # A real host allows pidfd_getfd, with which `lictor run -envoy` watches connections.
  systemd-nspawn --boot --directory=root --machine="$name" --network-bridge=hosts --console=read-only \
    --system-call-filter=pidfd_getfd "$@" \
    --register=no --keep-unit --settings=no --link-journal=no --resolv-conf=off --timezone=off || code=$?
  [ $code = $REBOOT ] || exit $code
  [ ! -e downtime ] || sleep "$(cat downtime)"
done
