"""Images of real servers, made of Debian's packages and of conda-forge's Traefik.

Each has the command and the exposed ports of the public image that it stands for. The packages
are fetched once, and installed on the base system of :mod:`containers.image`.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import zlib
from pathlib import Path

from soak import programs

from containers import engine, image
from containers.shell import Steps, run

PREFIX = "lictor-compose-test/"
DEBIAN = (
    *("apache2", "etcd-client", "etcd-server", "postgresql", "prometheus"),
    *("rabbitmq-server", "python3-pika"),
)
TRAEFIK = "traefik=3.7.1"

INSTALL = r"""
RUN --mount=target=/fetched printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d \
 && chmod +x /usr/sbin/policy-rc.d && cp /fetched/traefik /usr/local/bin \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
    -o Dir::Etc::sourcelist=/dev/null -o Dpkg::Options::=--force-unsafe-io /fetched/*.deb
"""

IMAGES = {
    "apache": 'EXPOSE 80\nCMD ["apache2ctl", "-DFOREGROUND"]',
    "etcd": 'EXPOSE 2379 2380\nWORKDIR /var/lib/etcd\nCMD ["etcd"]',
    "postgres": "EXPOSE 5432\nUSER postgres\nSTOPSIGNAL SIGINT\n"
    "ENV PATH=/usr/lib/postgresql/15/bin:$PATH PGDATA=/var/lib/postgresql/data\n"
    'CMD ["sh", "-c", "test -e $PGDATA || { initdb --no-sync && '
    "echo host all,replication all all trust >> $PGDATA/pg_hba.conf; }; exec postgres -h '*'\"]",
    "prometheus": 'EXPOSE 9090\nUSER prometheus\nENTRYPOINT ["prometheus"]',
    "rabbitmq": "EXPOSE 4369 5671 5672 15671 15672 15691 15692 25672\nUSER rabbitmq\n"
    "ENV PATH=/usr/lib/rabbitmq/bin:$PATH HOME=/var/lib/rabbitmq\n"
    "RUN echo '[rabbitmq_management,rabbitmq_prometheus].' > /etc/rabbitmq/enabled_plugins "
    "&& echo 'loopback_users.guest = false' > /etc/rabbitmq/rabbitmq.conf\n"
    'CMD ["rabbitmq-server"]',
    "traefik": 'EXPOSE 80\nENTRYPOINT ["traefik"]',
}
"""Instructions on top of the system that has all packages."""


def fetch(steps: Steps) -> None:
    """Bring the packages into the cache, after :func:`containers.image.fetch`."""
    if _fetched().exists():
        return
    unfinished = _fetched().with_suffix(".part")
    (unfinished / "partial").mkdir(parents=True, exist_ok=True)
    with steps("The servers' packages, once"), tempfile.TemporaryDirectory() as directory:
        # apt has this machine's settings, and the base system's sources and installed packages
        parts = "./etc/apt", "./var/lib/apt", "./var/lib/dpkg/status", "./usr/share/keyrings"
        _run("tar", "-C", directory, "-xf", image.system(), *parts)
        options = {
            "Dir": directory,
            "Dir::State::status": f"{directory}/var/lib/dpkg/status",
            "Dir::Cache": directory,
            "Dir::Cache::archives": unfinished,
        }
        apt = "apt-get", "--yes", *(f"--option={name}={value}" for name, value in options.items())
        _run(*apt, "update")
        _run(*apt, "install", "--download-only", "--no-install-recommends", *DEBIAN)
        prefix = Path(directory) / "conda"
        programs.fetch(prefix, TRAEFIK)
        shutil.copy(prefix / "bin/traefik", unfinished)
    unfinished.rename(_fetched())


def build(steps: Steps) -> None:
    """Make the image ``lictor-compose-test/NAME`` for each name in :data:`IMAGES`."""
    if os.environ.get("API_IMAGE") != f"{PREFIX}api":  # the engine has used public images so far
        engine.fetch()
        image.fetch(steps)
        fetch(steps)
        image.brought_along(steps)
    with steps("The servers' images"):
        base = f"{PREFIX}servers"
        image.build(base, f"FROM {PREFIX}api{INSTALL}", "--file=-", _fetched())
        for name, instructions in IMAGES.items():
            image.build(PREFIX + name, f"FROM {base}\n{instructions}", "-")


def _fetched() -> Path:
    wanted = repr((image.system().name, DEBIAN, TRAEFIK))
    return image.cache() / f"servers-{zlib.crc32(wanted.encode()):08x}"


def _run(*words: str | Path) -> None:
    run(*words, seconds=image.MAKE_SECONDS)
