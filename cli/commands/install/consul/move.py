"""Replaces Consul's agent with Lictor's. Functions raise Failure or OSError.

Invariants
    I1  The guard is written before Consul stops, and removed after Lictor has. So Consul takes no
        write after its state is saved, and the host never runs both.
    I2  Each step does only what is left, so either command completes an interrupted run.
    I3  Consul's configuration and data are only read.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep, time  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.cli.commands.install import system, templates
from lictor.cli.commands.install.changes import Call, Change, Remove, Run, Write, systemctl
from lictor.cli.commands.install.layout import AGENT_UNIT, DATA
from lictor.process.errors import Failure
from lictor.process.files import saving

from . import cluster
from .inspection import consul_pid, properties, running_dependents, settled_consul_pid
from .raft_copy import export_consul
from .record import ALIAS, GUARD, LINK, SAVED_UNITS, SNAPSHOT, STOP_DROP_IN, UNIT, Replaced

JOIN_TIME: Final = 3.0
"""Seconds in which servers that run find each other."""


def plan_swap(consul: Replaced, program: Path, *, is_server: bool) -> Iterator[Change]:
    """The changes between the writing of Lictor's units and the end of its start."""
    imports = is_server and not consul.is_live
    dependents = set(consul.dependents)
    if not is_alias():
        yield Write(GUARD, templates.CONSUL_GUARD.encode())  # I1
        if consul_pid() or (imports and not SNAPSHOT.exists()):
            yield Write(STOP_DROP_IN, templates.CONSUL_STOP.encode())
            yield systemctl("daemon-reload")
            yield stop_consul(leaves=consul.is_live)
            if imports:
                yield Call(f"Save Consul's state from {consul.data_dir}", lambda _: _save(consul))
        yield Remove(STOP_DROP_IN)
        if properties(UNIT, "UnitFileState")["UnitFileState"] == "enabled":
            yield systemctl("disable", "--no-reload", UNIT)  # `Restart=no` must stay
        for path in filter(os.path.lexists, dict.fromkeys((*consul.own_files, str(ALIAS)))):
            yield Run(("mv", path, f"{SAVED_UNITS}/"))
        if system.unit_state(AGENT_UNIT).has_process:  # systemd would give it the other's state
            dependents.update(running_dependents(UNIT))
            yield systemctl("stop", "--job-mode=ignore-dependencies", AGENT_UNIT)
        yield systemctl("enable", AGENT_UNIT)
        # A dependent unit may have just started Consul's, whose failure would now be Lictor's.
        yield systemctl("restart", "--no-block", "--job-mode=ignore-dependencies", AGENT_UNIT)
    if not os.path.lexists(LINK):
        yield Run(("ln", "-s", str(program), str(LINK)))
    if not system.unit_state(AGENT_UNIT).is_active or not is_alias():
        yield systemctl("start", "--no-block", AGENT_UNIT, *sorted(dependents))


def stop_consul(*, leaves: bool) -> Call:
    """End Consul's agent, but not the units that require it."""

    def stop(timeout: float) -> None:
        pid = settled_consul_pid() if leaves else consul_pid()
        deadline = monotonic() + timeout
        if pid and leaves:
            cluster.leave()
        while pid and consul_pid() == pid:
            if monotonic() > deadline:
                raise system.unit_failure(f"Error: {UNIT} did not stop", UNIT)
            with suppress(Failure):  # the restart of such a unit cancels this job
                system.run("systemctl", "stop", "--job-mode=ignore-dependencies", UNIT)
            sleep(0.1)

    return Call(f"Stop Consul's agent{', which leaves' if leaves else ''}", stop)


def _save(consul: Replaced) -> None:
    snapshot = export_consul(consul)
    with system.as_owner_of(DATA), saving(SNAPSHOT) as file:
        file.write(snapshot)


def await_start(timeout: float) -> str:
    """Wait until the agent serves; or return what it waits for, if that is another host."""
    began, since, last = time(), monotonic(), ""
    deadline = since + timeout
    while True:
        unit = properties(AGENT_UNIT, "ActiveState", "SubState", "StatusText", "Job")
        if unit["ActiveState"] == "active":
            return ""
        if unit["SubState"] == "auto-restart" or (
            unit["ActiveState"] == "failed" and not unit["Job"]
        ):
            raise system.unit_failure("Error: the agent did not start", AGENT_UNIT, since=began - 5)
        if unit["StatusText"] != last:
            since, last = monotonic(), unit["StatusText"]
        if "more servers" in last and monotonic() > since + JOIN_TIME:
            return last
        if monotonic() > deadline:
            raise system.unit_failure(f"Error: the agent is not ready. {last}", AGENT_UNIT)
        sleep(0.2)


def is_starting() -> bool:
    """Whether the agent has a process that has not failed yet."""
    unit = properties(AGENT_UNIT, "MainPID", "NRestarts")
    return unit["MainPID"] != "0" and unit["NRestarts"] == "0"


def is_alias() -> bool:
    """Whether the name of Consul's unit leads to Lictor's."""
    return ALIAS.is_symlink() and ALIAS.readlink().name == AGENT_UNIT
