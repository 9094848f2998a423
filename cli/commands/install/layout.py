"""The paths, users and units of an installed host."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from lictor.cli.api import operator_access
from lictor.client.http import agent_socket
from lictor.run.sidecar_users import PROXY_USER

USER: Final = "lictor"

CONFIG: Final = Path("/etc/lictor")
SETTINGS: Final = CONFIG / "install.hcl"
DEFAULTS: Final = CONFIG / "00-defaults.hcl"
"""Files are read in the order of their names, so the operator's override this one."""
FIRST_START: Final = CONFIG / "zz_bootstrap.hcl"
"""Overrides the other files until ``-new-cluster`` has finished."""
RUN_CONFIG: Final = Path("/etc/lictor-run")
SHARED_CONFIG: Final = {
    CONFIG: USER,
    Path("/etc/lictor-sidecar"): PROXY_USER,
    Path("/etc/lictor-node-proxy"): PROXY_USER,
}
"""Root's directories with tokens, and the group that reads each."""
DATA: Final = Path("/var/lib/lictor")
SNAPSHOTS: Final = Path("/var/lib/lictor-snapshots")

OPERATOR: Final = Path(operator_access.DIRECTORY)
MANAGEMENT_TOKEN: Final = OPERATOR / operator_access.MANAGEMENT_FILE
METRICS_TOKEN: Final = OPERATOR / "metrics.token"
SYNC_SETTINGS: Final = OPERATOR / "sync-docker.env"
INIT_DIRECTORY: Final = OPERATOR / "init"
"""Exists only until ``-new-cluster`` has finished."""
RESTORED: Final = OPERATOR / "restored.sha256"
"""The digest of the snapshot that ``-new-cluster`` was given."""

UNITS: Final = Path("/etc/systemd/system")
AGENT_UNIT: Final = "lictor.service"
DNS_UNIT: Final = "lictor-dns.service"
NAMES_UNIT: Final = "lictor-wait-names.service"
SYNC_UNIT: Final = "lictor-sync-docker.service"
SYNC_PROXY_UNIT: Final = "lictor-sync-proxy.service"
DNS_LINK: Final = "lictor-dns"
RESOLVED_UNIT: Final = "systemd-resolved.service"
RESOLV_CONF: Final = Path("/etc/resolv.conf")
DROP_IN: Final = UNITS / f"{AGENT_UNIT}.d/install.conf"
DEFAULT_MARKER: Final = Path(agent_socket.DEFAULT_MARKER)

_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108


def is_hidden(path: Path) -> bool:
    """Whether ``ProtectHome`` or ``PrivateTmp`` keeps ``path`` from the units."""
    return any(map(path.is_relative_to, _HIDDEN))
