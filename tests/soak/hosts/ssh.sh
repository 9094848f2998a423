#!/bin/sh
# Stands in for ssh: `ssh HOST COMMAND...` runs a command as root, and `ssh HOST` a shell.
host=$1
shift
if ! read -r init 2>/dev/null <"${0%/*}/../$host/cgroup/payload/init.scope/cgroup.procs"; then
  echo "ssh: $host is not up" >&2
  exit 255
fi
exec nsenter --target "$init" --mount --uts --ipc --net --pid --cgroup --root --wd \
  /usr/bin/env -i -C /root HOME=/root USER=root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
  bash -c "${*:-bash}"
