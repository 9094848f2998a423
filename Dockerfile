# Any image with Python 3.11 or newer works. A tag moves: for a repeatable build, pass one with its digest.
ARG PYTHON_IMAGE=python:3.14-slim
FROM ${PYTHON_IMAGE}

# pip reads these, to install from a source other than PyPI.
ARG PIP_INDEX_URL
ARG PIP_NO_INDEX
ARG PIP_FIND_LINKS

# Keep the current directory off the import path: `dns` and `cli` would shadow libraries.
ENV PYTHONSAFEPATH=1 PYTHONUNBUFFERED=1

WORKDIR /usr/src/lictor
# Named paths only: a checkout may also hold keys, tokens and snapshots.
COPY LICENSE README.md pyproject.toml requirements.lock setup.py ./
COPY deploy/docker-entrypoint.sh deploy/image-defaults.json deploy/secure-compose.sh deploy/
COPY cli cli
COPY connect connect
COPY dns dns
COPY raft raft
COPY registry registry
COPY src src
# setuptools is installed first because pip's isolated builds ignore the lock file.
RUN pip install --no-cache-dir -c requirements.lock setuptools \
    && pip install --no-cache-dir --no-build-isolation -c requirements.lock '.[aws,envoy,image,k8s,tracing]' \
    && chmod 0755 deploy/docker-entrypoint.sh \
    && ln -s /usr/src/lictor/deploy/docker-entrypoint.sh /usr/local/bin/docker-entrypoint.sh \
    && ln -s "$(command -v lictor)" /usr/local/bin/consul \
    && useradd --system --home-dir /data lictor \
    && install --directory --owner lictor --mode 0700 /data /consul/data \
    && install --directory --owner lictor --mode 0755 /consul/config

USER lictor
WORKDIR /data
VOLUME /data /consul/data
EXPOSE 8300 8301/tcp 8301/udp 8302/tcp 8302/udp 8500 8600/tcp 8600/udp
# dumb-init reaps what script checks leave behind, and passes signals to the agent alone.
ENTRYPOINT ["dumb-init", "--single-child", "--", "docker-entrypoint.sh"]
CMD ["agent", "-server", "-bootstrap-expect=1", "-data-dir=/data", "-bind=127.0.0.1", "-client=0.0.0.0"]
