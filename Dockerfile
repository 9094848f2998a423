# Any image with Python 3.14 or newer works. A tag moves: for a repeatable build, pass one with its digest.
ARG PYTHON_IMAGE=python:3.14-slim
FROM ${PYTHON_IMAGE}

# pip reads these, to install from a source other than PyPI.
ARG PIP_INDEX_URL
ARG PIP_NO_INDEX
ARG PIP_FIND_LINKS

# Keep the current directory off the import path: `dns` and `cli` would shadow libraries.
ENV PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1

# Volumes store these IDs, and cli/image/users.py has them too.
RUN groupadd --non-unique --gid 999 lictor \
    && groupadd --non-unique --gid 1000 consul \
    && useradd --system --non-unique --uid 999 --gid lictor --home-dir /data lictor \
    && useradd --system --non-unique --uid 100 --gid consul --home-dir /data consul \
    && install --directory --owner lictor --group consul --mode 0775 /consul /consul/config /run/lictor \
    && install --directory --owner lictor --group consul --mode 0770 /data /consul/data

# Only firewall rules need these, and the error names what is missing. So a base without Debian's mirrors still builds.
RUN dpkg --status libnftables1 iptables >/dev/null 2>&1 \
    || { apt-get update && apt-get install --yes --no-install-recommends libnftables1 iptables && rm -rf /var/lib/apt/lists/*; } \
    || echo "Warning: closed ports and lictor.mesh need libnftables, and redirect-traffic needs iptables." >&2

WORKDIR /usr/src/lictor
# The libraries come first, so that an edit of the source reuses their layer. setuptools is among them because pip's
# isolated builds ignore the lock file. libraries.py checks Envoy's checksum, and removes what Lictor never loads.
# The named wheels have debug symbols, which stay only if binutils cannot be had.
COPY pyproject.toml requirements.lock deploy/package/libraries.py ./
RUN python3 -c 'import sys, tomllib; it = tomllib.load(sys.stdin.buffer)["project"]; \
        print(*sum(map(it["optional-dependencies"].get, sys.argv[1:]), it["dependencies"]), sep="\n")' \
        aws docker envoy image k8s tracing <pyproject.toml >libraries.txt \
    && pip install --no-cache-dir --no-compile -c requirements.lock setuptools -r libraries.txt \
    && site=$(python3 -c 'import sysconfig; print(sysconfig.get_path("platlib"))') \
    && python3 libraries.py "$site" \
    && python3 -m compileall -q -j0 -x /pip/ "$site" \
    && if ! command -v strip && apt-get update && apt-get install --yes --no-install-recommends binutils; then added=binutils; fi \
    && if command -v strip; then \
        cd "$site" && find aiohttp httptools msgpack multidict uvloop xxhash yaml -name '*.so' -exec strip --strip-debug {} +; \
    fi \
    && if [ -n "$added" ]; then apt-get purge --yes --auto-remove $added && rm -rf /var/lib/apt/lists/*; fi
# Named paths only: a checkout may also hold keys, tokens and snapshots.
COPY LICENSE README.md setup.py ./
COPY deploy/docker-entrypoint.sh deploy/bin-consul.sh deploy/mesh-agent.sh deploy/mesh-ready.py deploy/secure-compose.sh deploy/
COPY cli cli
COPY connect connect
COPY dns dns
COPY raft raft
COPY registry registry
COPY src src
RUN pip install --no-cache-dir --no-build-isolation -c requirements.lock '.[aws,docker,envoy,image,k8s,tracing]'
# Python's images have no bytecode for the standard library, so the proxy's parent would compile it before it closes a port.
RUN python3 -c 'import lictor.connect.units.parent, lictor.run.container.node, lictor.run.pod.node, lictor.run.pod.relay, \
        lictor.sync.docker.main, lictor.daemon.main, docker, runpy'

COPY CHANGES.md LICENSE README.md /usr/share/doc/lictor/
COPY docs /usr/share/doc/lictor/docs
COPY deploy/package/notices /usr/share/doc/lictor/licenses/notices

# The real command leaves the PATH, and the entry point takes its names. COPY has kept the modes of the checkout.
RUN script=$(command -v lictor) && bin=/usr/local/bin \
    && install -D "$script" /usr/local/libexec/lictor/lictor \
    && sed '1s/$/ -E/; s/lictor\.cli\.entry/lictor.cli.image.main/' "$script" >$bin/lictor-entrypoint \
    && chmod 0755 $bin/lictor-entrypoint deploy deploy/* \
    && chmod -R a+rX /usr/share/doc/lictor \
    && rm "$script" \
    && ln -s lictor-entrypoint $bin/lictor \
    && ln -s lictor-entrypoint $bin/consul \
    && ln -s /usr/src/lictor/deploy/docker-entrypoint.sh $bin/ \
    && install deploy/bin-consul.sh /bin/consul \
    && ln -sf "$(command -v dumb-init)" /usr/bin/dumb-init

# With REPLACE_CONSUL=1 the image replaces Consul's, and PYTHON_IMAGE must be based on Debian. It then has that image's
# tools and shell; Debian's BusyBox has no `nc -z`. The entry point recognizes it by the link named consul.
# root-setup is root with another group, by which the entry point tells the default from `--user root`.
ARG REPLACE_CONSUL
RUN [ -n "$REPLACE_CONSUL" ] || exit 0; \
    [ "$REPLACE_CONSUL" = 1 ] || { echo "REPLACE_CONSUL must be 1, or empty." >&2; exit 1; }; \
    tools="busybox curl jq netcat-openbsd" \
    && if ! dpkg --status $tools >/dev/null 2>&1; then \
        apt-get update && apt-get install --yes --no-install-recommends $tools && rm -rf /var/lib/apt/lists/*; \
    fi \
    && mkdir /usr/local/busybox \
    && busybox --install -s /usr/local/busybox \
    && ln -s busybox /bin/ash \
    && ln -sf busybox /bin/sh \
    && ln -s lictor /usr/local/libexec/lictor/consul \
    && useradd --system --non-unique --uid 0 --gid lictor --home-dir /root root-setup
ENV PATH=$PATH:/usr/local/busybox

# As root-setup, the entry point takes over mounted folders, and then drops root.
ARG SETUP_USER=${REPLACE_CONSUL:+root-setup}
USER ${SETUP_USER:-lictor}
WORKDIR /data
VOLUME /data /consul/data
EXPOSE 8300 8301/tcp 8301/udp 8302/tcp 8302/udp 8500 8600/tcp 8600/udp
ENTRYPOINT ["docker-entrypoint.sh"]

# An image that is built on this one has Debian's shell. It keeps the user: Dockerfiles for Consul's image expect root.
ONBUILD RUN [ ! -e /usr/local/libexec/lictor/consul ] || ln -sf dash /bin/sh
