"""The token that root's commands use on a host from ``lictor install``.

It is the management token where the host has that, and otherwise a secret for this agent alone.

Invariants
    I1  It goes only to the local agent, by its Unix socket: while that agent is down, any user
        can listen on its ports.
    I2  A flag or variable that names an agent or a credential turns it off, even an empty one.
    I3  No command that runs a workload or contacts other hosts gets it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from lictor.client.http.agent_socket import INSTALLED, is_default
from lictor.client.http.host_tokens import HostTokens, fetch_tokens
from lictor.client.http.settings import PREFIXES, SWITCHES, VARIABLES, ConnectionSettings
from lictor.process.errors import Failure

from .settings import FIELDS

DIRECTORY: Final = "/etc/lictor-operator"
MANAGEMENT_FILE: Final = "management.token"
AGENT_SOCKET: Final = INSTALLED
AGENT_UNIT: Final = "/etc/systemd/system/lictor.service"

_COMMANDS: Final = frozenset(
    {
        *("acl", "apply", "audit", "catalog", "config", "debug", "dns", "doctor", "event", "exec"),
        *("force-leave", "info", "intention", "join", "keyring", "kv", "leave", "lock", "maint"),
        *("members", "migrate", "monitor", "operator", "plan", "reload", "rollout", "rtt"),
        *("services", "snapshot", "watch"),
        *(f"connect {it}" for it in ("ca", "edges", "expose", "stat", "tap", "top")),
        *("connect proxy-status", "connect set-protocol"),
        *(f"host {it}" for it in ("ca", "invitations", "invite", "list", "remove", "withdraw")),
    }
)
"""Those that get the token, with their subcommands (I3)."""

_HOST_COMMANDS: Final = frozenset(
    {"dns", "doctor", "info", "leave", "maint", "members", "monitor", "reload"}
    | {"services deregister", "services update"}
)
"""Those that the local agent authorizes itself."""

_SCOPES: Final = frozenset({"datacenter", "stale", "namespace", "partition"})
_OVERRIDING_VARIABLES: Final = (
    *(
        prefix + name
        for field, name in (VARIABLES | SWITCHES).items()
        if field not in _SCOPES
        for prefix in PREFIXES
    ),
    *(f"{prefix}SERVER_ADDRS" for prefix in PREFIXES),  # the doctor would try those
    "LICTOR_SERVICE_ID",  # a program under `lictor run`
)


def _host_tokens() -> HostTokens:
    """Nothing where commands go to another agent by default, such as Consul."""
    return (is_default(AGENT_SOCKET) and fetch_tokens(AGENT_SOCKET)) or HostTokens()


def for_service(settings: ConnectionSettings, name: str) -> ConnectionSettings:
    """``settings`` with the host's token for a service, unless they have another token or agent."""
    if settings.token or settings.token_file or settings.address != f"unix://{AGENT_SOCKET}":
        return settings
    return msgspec.structs.replace(settings, token=_host_tokens().services.get(name, ""))


def default_flags(
    command: Sequence[str],
    flags: Mapping[str, object],
    environment: Mapping[str, str] = os.environ,
    directory: str = DIRECTORY,
) -> dict[str, str]:
    """The connection flags to add to the parsed ``flags`` of ``command``. Raises Failure."""
    names = " ".join(command[:1]), " ".join(command[:2])
    if (
        _COMMANDS.isdisjoint(names)
        or any(flags.get(name) is not None for name in FIELDS.keys() - _SCOPES)
        or any(name in environment for name in _OVERRIDING_VARIABLES)
    ):
        return {}
    if not os.access(AGENT_UNIT, os.F_OK):
        return {}
    token_file = f"{directory}/{MANAGEMENT_FILE}"
    if not os.access(token_file, os.R_OK):
        is_local = not (_HOST_COMMANDS.isdisjoint(names) or flags.get("datacenter"))
        secret = is_local and _host_tokens().root
        return {"http_addr": f"unix://{AGENT_SOCKET}", "token": secret} if secret else {}
    from pathlib import Path  # slow to load

    status = Path(directory).stat()
    if status.st_uid != os.geteuid():
        return {}
    if status.st_mode & 0o077:
        raise Failure(f"Error: {directory} is open to other users; run `chmod 700` on it")
    return {"http_addr": f"unix://{AGENT_SOCKET}", "token_file": token_file}
