"""Checks that Consul can start again on a host where Lictor replaced it, and plans the switch.

The functions raise Failure or OSError.

Invariants
    I1  Every check precedes the first change, so a refusal leaves Lictor running.
    I2  Consul's data is only read, except for the time of its server's last run.
"""

from __future__ import annotations

import json
import os
import pwd
import re
from collections.abc import Iterator
from contextlib import chdir, suppress
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic, sleep, time  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.cli.commands.install import system
from lictor.cli.commands.install.changes import Call, Change, Remove, Run, systemctl
from lictor.cli.commands.install.layout import AGENT_UNIT, CONFIG, DATA, UNITS
from lictor.daemon.host_env import load_on_host
from lictor.process.errors import Failure
from lictor.process.files import saving
from lictor.registry.config import InvalidConfig, Listen
from lictor.registry.config.consul_directory import GOSSIP_LOG
from lictor.shell import command_line

from . import cluster, process
from .inspection import consul_pid, properties, running_dependents
from .move import is_alias
from .raft_copy import as_user
from .record import FLAGS, GUARD, LINK, RECORD, SAVED_UNITS, STOP_DROP_IN, UNIT, Replaced

LAST_RUN: Final = "server_metadata.json"
"""The file in which a Consul server records when it last ran.

From 1.15 on, the server refuses to start if that time is older than ``server_rejoin_age_max``.
"""
UNIT_FOLDERS: Final = (
    SAVED_UNITS,
    UNITS,
    *(Path(it, "systemd/system") for it in ("/run", "/usr/local/lib", "/usr/lib", "/lib")),
)
_PARSE_ERROR: Final = re.compile(r"error parsing|failed to parse", re.IGNORECASE)


class NoAnswer(Failure):
    """Consul was started, and does not answer."""


class Exited(NoAnswer):
    """Consul was started, but its process has ended."""


def require_user(consul: Replaced) -> None:
    """Raise Failure if Consul's system user, as whom Lictor also runs, no longer exists.

    A purge of Consul's package deletes the user.
    """
    try:
        pwd.getpwnam(consul.user)
    except KeyError:
        uid = DATA.stat().st_uid if DATA.exists() else "UID"
        raise Failure(
            f"Error: the user {consul.user} is gone, and the agent runs as that user. Create it:",
            f"  {command_line('useradd --system --uid={} {}', uid, consul.user)}",
        ) from None


def obstacles(consul: Replaced, *, accept_loss: bool) -> Iterator[str]:
    """Yield each reason why Consul could not start as it ran before Lictor replaced it."""
    units = (folder / UNIT for folder in UNIT_FOLDERS)
    if not any(it.is_file() and it.resolve().name != AGENT_UNIT for it in units):
        yield f"{UNIT} is gone; install Consul again"
    yield from (f"{it} is gone; restore it" for it in consul.config_paths if not Path(it).exists())
    if consul.data_dir and not (accept_loss or Path(consul.data_dir, GOSSIP_LOG).exists()):
        yield f"Consul's data is gone from {consul.data_dir}; restore it, or add -accept-loss"
    if not consul.program:
        return
    if not os.access(consul.program, os.X_OK):
        yield f"{consul.program} is gone; install Consul again"
        return
    if consul.needs_setcap and not process.has_capabilities(consul.program):
        setcap = command_line("setcap cap_net_bind_service=+ep {}", consul.program)
        yield f"{consul.program} has lost its capability to listen on low ports; run `{setcap}`"
    try:
        system.run(*as_user(consul.user), consul.program, "validate", *consul.config_paths)
    except Failure as error:  # only these errors do not depend on the flags of its unit
        if _PARSE_ERROR.search(said := " ".join(" ".join(error.details).split())):
            yield f"Consul rejects its files; move Lictor's settings to {CONFIG}: {said}"


def require_return(consul: Replaced, *, accept_loss: bool) -> None:
    """Raise Failure if Consul could not start again in Lictor's place."""
    require_user(consul)
    if found := [f"  {it}" for it in obstacles(consul, accept_loss=accept_loss)]:
        raise Failure("Error: Consul could not start again, so nothing was changed:", *found)


def plan_renewal(data_dir: str) -> Iterator[Change]:
    """Plan to update the time of Consul's last run, since a server refuses data over a week old."""
    path = Path(data_dir, LAST_RUN)

    def renew(_: float) -> None:
        with system.as_owner_of(path.parent), saving(path) as file:
            if not os.geteuid():  # root owns the folder, and Consul must still write the file
                os.fchown(file.fileno(), (old := path.lstat()).st_uid, old.st_gid)
            file.write(json.dumps({"last_seen_unix": int(time())}).encode())

    if data_dir and path.exists():
        yield Call(f"Renew the time in {path}, so that Consul accepts its data", renew)


def kept_data() -> Path:
    """The dated path to which Lictor's data directory is moved when Consul returns.

    The data is set aside because a later switch to Lictor must import Consul's state again.
    """
    return Path(f"{DATA}.{datetime.now(UTC):%Y%m%dT%H%M%S}")


def plan_return(consul: Replaced, kept: Path) -> Iterator[Change]:
    """Plan the steps that restore and start Consul's unit, after Lictor's units are removed.

    Lictor's data directory is moved to ``kept``.
    """
    running = running_dependents(AGENT_UNIT) if is_alias() else ()
    dependents = {it for it in (*consul.dependents, *running) if not it.startswith("lictor")}
    if LINK.is_symlink() and LINK.readlink().name == "lictor":
        yield Run(("rm", str(LINK)))
    if DATA.exists():
        yield Run(("mv", "-T", str(DATA), str(kept)))
    for path in map(Path, consul.own_files):
        if os.path.lexists(SAVED_UNITS / path.name):
            yield Run(("mv", str(SAVED_UNITS / path.name), str(path)))
    yield from (Remove(path) for path in (STOP_DROP_IN, GUARD) if path.exists())
    yield systemctl("daemon-reload")
    if consul.is_enabled:
        yield systemctl("enable", UNIT)
    yield systemctl("start", "--no-block", UNIT, *sorted(dependents))
    yield from (Remove(CONFIG / name) for name in consul.settings)
    yield from (Remove(SAVED_UNITS), Remove(RECORD))


def await_consul(consul: Replaced, began: float, timeout: float) -> None:
    """Wait until Consul, started after the monotonic time ``began``, answers. Raises NoAnswer.

    A server that refuses to start may stay alive for a minute, so a process proves nothing.
    """
    http, deadline, has_exited = _http_listeners(consul), monotonic() + timeout, False
    while monotonic() < deadline and not has_exited:
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just exited
            pid = consul_pid()
            if pid and (cluster.answers(http) if http else process.listening_ports(pid)):
                return
        sleep(0.2)
        unit = properties(UNIT, "ActiveState", "Job", "ExecMainExitTimestampMonotonic")
        has_exited = int(unit["ExecMainExitTimestampMonotonic"]) > began * 1e6
        has_exited |= unit["ActiveState"] == "failed" and not unit["Job"]
    log = system.unit_failure("", UNIT, since=time() - (monotonic() - began)).details[:-1]
    warning = f"Do not empty {consul.data_dir}, even if Consul suggests it: that is its only state."
    if has_exited or not consul_pid():
        raise Exited("Error: Consul did not start", *log, warning)
    raise NoAnswer("Error: Consul runs, but does not answer", *log, warning)


def _http_listeners(consul: Replaced) -> tuple[Listen, ...]:
    flags = [text for name, text in sorted(consul.settings.items()) if name.startswith(FLAGS)]
    try:
        with chdir(consul.working_directory):
            paths = list(map(Path, consul.config_paths))
            loaded = load_on_host(paths=paths, fragments=flags, flags={"data_dir": str(DATA)})
    except InvalidConfig, OSError:  # Consul may accept files that Lictor refuses
        return ()
    return loaded.config.listeners.http
