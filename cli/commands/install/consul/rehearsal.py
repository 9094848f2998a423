"""Finds out, while Consul still runs, whether Lictor could start under Consul's systemd settings.

Consul may get privileges from its binary or from a script, which Lictor would not inherit, and the
sandbox of Consul's unit may lack what Lictor needs. So ``probe.py`` runs in a temporary unit with
Consul's user, environment and sandbox. Functions raise Failure or OSError.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.cli.commands.install import system
from lictor.cli.commands.install.facts import Facts
from lictor.cli.commands.install.layout import CONFIG
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.config import AgentConfig

from . import probe, process
from .record import UNIT, Replaced

LOW_PORTS: Final = "AmbientCapabilities=CAP_NET_BIND_SERVICE"
FIRST_OPEN_PORT: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
RUNTIME_UNITS: Final = Path("/run/systemd/system")
CREDENTIALS: Final = f"/run/credentials/{UNIT}"
"""The folder of Consul's systemd credentials, which systemd removes when Consul stops."""
_COMMAND: Final = re.compile(r"Exec(?!Paths)")
_AUTOMATIC_VARIABLE: Final = re.compile(
    r"_|(OLD)?PWD|SHLVL|JOURNAL_STREAM|NOTIFY_SOCKET|\w+_DIRECTORY|WATCHDOG_.*"
)
"""The variables that a shell or systemd sets by itself, and that Lictor need not inherit."""


def with_low_ports(consul: Replaced, config: AgentConfig) -> Replaced:
    """Add ``CAP_NET_BIND_SERVICE`` to the unit settings in ``consul``, if the agent needs it.

    An agent that is not root needs the capability to listen on a low port, such as 53.
    """
    at = config.listeners
    addresses = (*at.dns, *at.http, *at.https, *at.grpc, *at.grpc_tls, at.serf_lan)
    ports = (*(it.port for it in addresses), config.ports.server, config.ports.serf_wan)
    first_open_port = int(FIRST_OPEN_PORT.read_text()) if FIRST_OPEN_PORT.exists() else 1024
    if consul.user == "root" or not any(0 < port < first_open_port for port in ports):
        return consul
    lines = consul.service_lines
    is_from_unit = any(it.startswith("AmbientCapabilities") for it in lines)
    needs_setcap = process.has_capabilities(consul.program) and not is_from_unit
    return replace(consul, service_lines=(*lines, LOW_PORTS), needs_setcap=needs_setcap)


def probe_unit(consul: Replaced, folder: Path) -> str:
    """The text of a systemd unit that runs ``probe.py`` with the settings of Consul's unit.

    The probe's input and output are files in ``folder``. Consul's own commands are left out.
    """
    lines = (
        "[Service]",
        *(it for it in consul.service_lines if not _COMMAND.match(it)),
        "Type=oneshot",
        "TimeoutStartSec=120",
        "RuntimeDirectoryPreserve=yes",  # Consul still uses it
        f"StandardInput=file:{folder}/input",
        f"StandardOutput=file:{folder}/output",
        f'ExecStart="{sys.executable}" -I -m {probe.__name__}',
    )
    return "\n".join(lines) + "\n"


def rehearse(consul: Replaced, facts: Facts, pid: int) -> None:
    """Try Lictor's start-up under Consul's user and sandbox; raise Failure if the trial fails.

    ``pid`` is the running Consul process that Lictor is to replace.
    """
    if CREDENTIALS in repr((facts.given, consul.config_paths, consul.service_lines)):
        raise Failure(
            f"Error: Consul uses {CREDENTIALS}, which only its own unit has",
            "Restart it with these files in another folder.",
        )
    own = {CONFIG / name: text for name, text in consul.settings.items()}
    own |= {it: it.read_text() for it in facts.config_paths if it.parent == CONFIG}
    request = probe.Probe(
        program=str(facts.program),
        paths=consul.config_paths,
        fragments=tuple(text for _, text in sorted(own.items())),
        ports=process.listening_ports(pid),
        variables=frozenset(
            it for it in process.environment(pid) if not _AUTOMATIC_VARIABLE.fullmatch(it)
        ),
    )
    with TemporaryDirectory(prefix="lictor-rehearsal-", dir="/run") as scratch:
        folder, began = Path(scratch), time()
        unit = RUNTIME_UNITS / f"{folder.name}.service"
        (folder / "input").write_bytes(msgspec.json.encode(request))
        (output := folder / "output").touch()
        system.write(unit, probe_unit(consul, folder).encode(), 0o600)
        try:
            system.run("systemctl", "start", unit.name)
        except Failure as error:
            said = output.read_text(errors="replace").splitlines()[-system.LOG_LINES :]
            log = system.unit_failure("", unit.name, since=began).details[:-1]
            system.run("systemctl", "reset-failed", "lictor-rehearsal-*")
            raise Failure(
                f"Error: Lictor could not start with the user and the sandbox of {UNIT}:",
                *([f"  {line}" for line in said] or log),
                "Nothing was changed. Correct Consul's settings, or `systemctl edit consul`.",
            ) from error
        finally:
            system.remove(unit)
        warnings = output.read_text(errors="replace").splitlines()
    echo(*(f"Warning: {line}" for line in warnings), err=True)
