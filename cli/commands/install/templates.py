"""The text of the files that ``lictor install`` writes. Sans-IO."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from lictor.registry.config import Listen

from .consul.record import UNIT as CONSUL_UNIT
from .consul.record import Replaced
from .layout import AGENT_UNIT, DNS_LINK, DNS_UNIT, RESOLVED_UNIT, SNAPSHOTS, USER

_MARK: Final = "# Written by `lictor install`"
_HEADER: Final = f"{_MARK}, which replaces it. Make changes with `systemctl edit`.\n"
_SHIPPED_PROGRAM: Final = "/usr/local/bin/lictor"
_SANDBOX: Final = """\
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
PrivateDevices=yes
ProtectControlGroups=yes
ProtectKernelTunables=yes
LockPersonality=yes
RestrictAddressFamilies=AF_UNIX AF_NETLINK
RestrictNamespaces=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
"""

DEFAULT_MARKER: Final = (
    f"{_MARK}. While this file exists, commands use the agent's socket for 127.0.0.1:8500.\n"
)

CONSUL_GUARD: Final = f"""\
{_MARK}. Consul must not run beside Lictor, even if the alias is removed.
# `lictor install -uninstall` returns to Consul.
[Service]
ExecStartPre=/bin/test %n = {AGENT_UNIT}
"""

CONSUL_STOP: Final = f"""\
{_MARK}. An agent that left would take its services and its vote out of Consul.
[Service]
ExecStop=
Restart=no
KillSignal=SIGKILL
SuccessExitStatus=SIGKILL
"""

DEFAULT_SNAPSHOTS: Final = f"""\
# Edit this file, or override it in one of your own.
# The leader saves these snapshots. Copy them to another place.
snapshot_agent {{
  snapshot {{
    interval = "1h"
    retain   = 24
  }}
  local_storage {{
    path = "{SNAPSHOTS}"
  }}
}}
"""


def is_generated(unit: bytes) -> bool:
    """Whether this module has made the file ``unit``."""
    return unit.startswith(_MARK.encode())


def unit(shipped: str, program: Path) -> str:
    """A shipped unit, for the program of this host."""
    return _HEADER + shipped.replace(_SHIPPED_PROGRAM, str(program))


def in_place_of(consul: Replaced, agent_unit: str) -> str:
    """``agent_unit`` with the files, the name, the user and the sandbox of Consul's."""
    head, _, sandbox = agent_unit.partition("# Script checks and watch handlers share")
    flags = "".join(f"-config-dir={path} " for path in consul.config_paths)
    head = head.replace("-config-dir=", f"{flags}-config-dir=").replace(f"User={USER}\n", "")
    head = head.replace("\n\n[Service]", "\n".join(["", *consul.unit_lines, "", "[Service]"]))
    lines = ("# From Consul's unit", *consul.service_lines, f"SupplementaryGroups={USER}", "", "")
    install = sandbox[sandbox.index("[Install]") :]
    return head + "\n".join(lines) + f"{install}Alias={CONSUL_UNIT}\n"


def drop_in(writable: Iterable[Path]) -> str:
    """The directories that the agent may write besides its usual ones."""
    quoted = (json.dumps(str(it).replace("%", "%%"), ensure_ascii=False) for it in writable)
    return f"{_HEADER}[Service]\n" + "".join(f"ReadWritePaths={it}\n" for it in quoted)


def dns_unit(server: Listen, domains: Iterable[str]) -> str:
    """The unit that makes systemd-resolved send ``domains``, and nothing else, to ``server``."""
    routes = " ".join(f"~{domain.strip('.')}" for domain in domains)
    return f"""{_HEADER}\
[Unit]
Description=Lictor names in systemd-resolved
After={RESOLVED_UNIT}
PartOf={RESOLVED_UNIT}
Before=lictor.service

[Service]
Type=oneshot
RemainAfterExit=yes
# resolved routes a domain to a link, not to a server, so the agent needs a link of its own.
ExecStart=sh -c 'test -e /sys/class/net/{DNS_LINK} || \
ip link add {DNS_LINK} type dummy 2>/dev/null || ip link add {DNS_LINK} type bridge'
# resolved ignores a link without a global address. No program takes this one for the host's.
ExecStart=ip address replace 127.0.86.1/32 dev {DNS_LINK} scope global
ExecStart=ip link set {DNS_LINK} multicast off up
# An older resolved, such as 247, sends even to loopback through the link.
ExecStart=ip route replace local 127.0.0.0/8 dev {DNS_LINK} metric 8600
ExecStart=resolvectl domain {DNS_LINK} {routes}
ExecStart=resolvectl default-route {DNS_LINK} no
ExecStart=resolvectl dnssec {DNS_LINK} no
ExecStart=resolvectl dnsovertls {DNS_LINK} no
ExecStart=resolvectl dns {DNS_LINK} {server.text}
# The link outlasts this unit, so that names resolve at once after a restart of resolved.

CapabilityBoundingSet=CAP_NET_ADMIN
{_SANDBOX}
[Install]
WantedBy={RESOLVED_UNIT}
"""


def names_unit(domain: str) -> str:
    """The unit that holds ``nss-lookup.target`` back at boot, until names in ``domain`` resolve."""
    name = f"consul.service.{domain.strip('.')}"
    return f"""{_HEADER}\
[Unit]
Description=Wait for Lictor names
# Not after the agent, which may take long, or follow a unit that needs names.
After={DNS_UNIT}
Before=nss-lookup.target
Wants=nss-lookup.target
ConditionPathExists=/sys/class/net/{DNS_LINK}

[Service]
Type=oneshot
RemainAfterExit=yes
Environment=WAIT_SECONDS=30
ExecStart=sh -c 'timeout ${{WAIT_SECONDS}} sh -c \
"until timeout --foreground 3 resolvectl query {name}; do sleep 0.5; done" >/dev/null 2>&1 || \
echo "<4>{name} does not resolve yet; the boot goes on"'

User=lictor
CapabilityBoundingSet=
{_SANDBOX}
[Install]
WantedBy={AGENT_UNIT}
"""


def settings(values: Mapping[str, str]) -> str:
    """``install.hcl``."""
    lines = ["# Edit this file freely: `lictor install` never writes it again."]
    for name, value in values.items():
        if name == "enroll_file":
            lines += [
                "",
                "# It is normally absent, so an agent that has lost its data does not start.",
            ]
        lines.append(f"{name} = {json.dumps(value, ensure_ascii=False)}")
    return "\n".join(lines) + "\n"
