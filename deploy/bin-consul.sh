#!/bin/sh
# The image's /bin/consul. Dockerfiles copy Consul's binary from this path, so a copy says why it cannot work.
if [ ! -e /usr/local/libexec/lictor/lictor ]; then
    echo "==> Lictor is not a single binary, and cannot be copied out of its image." \
        "Build FROM that image instead: it includes Envoy. See docs/guides/containers.md." >&2
    exit 1
fi
exec /usr/local/bin/consul "$@"
