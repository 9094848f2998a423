"""The privileged parent: enters each unit's network, installs its rules, and makes sockets there.

It never reads a byte of traffic. The sync tells it which units exist (``control.py``), and its
children carry the calls (``children.py``). It is root in the host's PID and network namespaces.

Invariants
    P1  A unit's hold is lifted only after its ports are closed.
    P2  The parent keeps every listener, so calls wait while the proxy starts again.
"""

from __future__ import annotations

import fcntl
import os
import resource
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Set
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import lictor.process.structlog_import  # noqa: F401

# isort: split
import msgspec
import structlog

from lictor import __version__
from lictor.connect.errors import ConnectError
from lictor.connect.firewall import netlink
from lictor.process.log_output import LOGS
from lictor.runtime.linux.pidfd import pidfd_open

from .children import Children
from .control import (
    HOLD_LEASE,
    RENEWAL,
    TRANSIENT,
    Desired,
    PlacedUnit,
    Process,
    Status,
    control_address,
    private_folder,
)
from .hold import Hold
from .namespace import Namespace, WrongNetwork
from .network import UnitNetwork, is_closed_by_any_lictor
from .supervisor import Supervisor

STATE_FILE: Final = "desired.json"
BUSY_INTERVAL: Final = 0.2
IDLE_INTERVAL: Final = 2.0
"""Seconds between two passes while something is unfinished, and otherwise."""
REQUEST_TIMEOUT: Final = 2.0
LINGER_TIME: Final = 10.0
"""Seconds without a unit and without a sync, after which a transient parent exits."""

log = structlog.get_logger("parent")


class Parent:
    """Keeps the node as the last :class:`Desired` describes it. ``now`` is a monotonic clock."""

    SERVES_PODS = False

    def __init__(self, private: Path, now: Callable[[], float], *, is_transient: bool) -> None:
        self._state_file, self._now, self._is_transient = private / STATE_FILE, now, is_transient
        self._selector = selectors.DefaultSelector()
        self._networks: dict[Process, UnitNetwork] = {}
        self._exits: dict[Process, int] = {}
        """For each network, a descriptor that is readable once the container has ended."""
        self._ended: set[Process] = set()
        self._errors: dict[Process, str] = {}
        self._closed_elsewhere: set[Process] = set()
        children = Children(private, serves_pods=self.SERVES_PODS)
        self._supervisor = Supervisor(children, self._networks, self._selector, now)
        self._hold: Hold | None = None
        self._hold_error = ""
        self._renewed_at = now()
        self._desired: Desired | None = None
        self._heard_at = now()
        self._is_stopping = False
        with suppress(FileNotFoundError, ValueError):  # the sync sends it again
            self._desired = msgspec.json.decode(self._state_file.read_bytes(), type=Desired)

    def run(self, control: socket.socket) -> None:
        """Serve the syncs that connect to ``control``, until a signal comes."""
        signals, wakeup = socket.socketpair()
        wakeup.settimeout(0.0)
        signal.set_wakeup_fd(wakeup.fileno())
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        self._watch(signals, partial(self._on_signals, signals))
        self._watch(control, partial(self._answer, control))
        self._update_hold(renew=True)  # at a boot, the engine may start before the sync
        next_pass = 0.0
        while not self._is_stopping:
            for key, _ in self._selector.select(max(next_pass - self._now(), 0.0)):
                if self._selector.get_map().get(key.fd) is key:  # or it has just been removed
                    key.data()
            if self._now() >= next_pass:
                self._reconcile()
                next_pass = self._now() + IDLE_INTERVAL
            next_pass = min(next_pass, self._now() + self._interval())
            is_unused = not self._networks and self._now() > self._heard_at + LINGER_TIME
            self._is_stopping |= self._is_transient and is_unused
        signal.set_wakeup_fd(-1)
        self._stop()

    def _stop(self) -> None:
        if self._hold is not None:
            self._hold.close()
        self._supervisor.stop()

    def _watch(self, source: socket.socket | int, on_readable: Callable[[], None]) -> None:
        self._selector.register(source, selectors.EVENT_READ, on_readable)

    def _interval(self) -> float:
        is_unsettled = not all(network.is_settled for network in self._networks.values())
        return BUSY_INTERVAL if is_unsettled or self._supervisor.is_waiting else IDLE_INTERVAL

    def _on_signals(self, signals: socket.socket) -> None:
        self._is_stopping |= bool({*signals.recv(256)} - {signal.SIGCHLD})
        self._supervisor.update(self._desired)

    # -- the sync ----------------------------------------------------------------------------------

    def _answer(self, control: socket.socket) -> None:
        try:
            with control.accept()[0] as link, link.makefile("rb") as request:
                link.settimeout(REQUEST_TIMEOUT)
                if (line := request.readline()) == RENEWAL:
                    self._update_hold(renew=True)
                    return
                desired = msgspec.json.decode(line, type=Desired)
                if self._is_transient and desired.version != __version__:
                    self._is_stopping = True  # the sync starts a parent of its own release
                    return
                is_changed = self._accept(desired)
                link.sendall(msgspec.json.encode(self._status(desired)) + b"\n")
            if is_changed:
                temporary = self._state_file.with_suffix(".new")
                temporary.write_bytes(msgspec.json.encode(self._desired))
                temporary.replace(self._state_file)
        except (OSError, ValueError) as error:
            log.warning("request of the sync failed", error=str(error))

    def _accept(self, desired: Desired) -> bool:
        """Apply ``desired``, and return whether it differs from the last one."""
        before = self._desired
        self._desired = msgspec.structs.replace(desired, token=None, bearer_token=None)
        self._heard_at = self._now()
        self._supervisor.set_tokens(desired)
        self._reconcile(renew=True)
        self._closed_elsewhere = set(filter(self._is_closed_elsewhere, desired.foreign))
        return before != self._desired

    def _status(self, desired: Desired) -> Status:
        closed = {process for process, network in self._networks.items() if network.is_closed}
        obstacles = {process: network.obstacle for process, network in self._networks.items()}
        errors = self._supervisor.errors | {key: why for key, why in obstacles.items() if why}
        errors |= self._errors
        ended = self._ended & {placed.process for placed in desired.units}  # nothing is open there
        return Status(
            closed=_containers(closed | self._closed_elsewhere | ended),
            serving=_containers(self._supervisor.serving),
            errors={process.container: why for process, why in errors.items()},
            problems=tuple(filter(None, (self._hold_error, *self._supervisor.problems))),
        )

    def _is_closed_elsewhere(self, process: Process) -> bool:
        if process in self._closed_elsewhere:
            return True
        try:
            with closing(Namespace(process)) as namespace:
                return is_closed_by_any_lictor(namespace)
        except ConnectError, OSError:  # the sync reports it as open
            return False

    # -- the units ---------------------------------------------------------------------------------

    def _reconcile(self, *, renew: bool = False) -> None:
        if (desired := self._desired) is None:
            return
        placed_units = {placed.process: placed for placed in self._placed(desired)}
        self._ended &= placed_units.keys()
        self._errors = {key: why for key, why in self._errors.items() if key in placed_units}
        named = (placed.unit for placed in desired.units if placed.unit.name)
        members = {address for unit in named for address in unit.addresses}
        for process in self._networks.keys() - placed_units.keys():
            self._leave(process)
        for placed in () if self._supervisor.has_successor else placed_units.values():
            if renew and self._hold and self._now() > self._renewed_at + HOLD_LEASE / 2:
                self._update_hold(renew=True)  # a busy host needs seconds to enter many units
            if placed.process not in self._ended:
                self._guarded(placed.process, partial(self._advance, placed, members))
        self._admit_unmarked()
        self._supervisor.update(desired)
        self._update_hold(renew=renew)  # P1

    def _placed(self, desired: Desired) -> Iterable[PlacedUnit]:
        return desired.units

    def _admit_unmarked(self) -> None:
        """Envoy makes its own sockets, so its calls have no mark where no rule can set one."""
        units = (each.unit for each in self._networks.values() if not each.marks_calls)
        units = (unit for unit in units if not unit.pod)  # a pod takes calls without a mark
        callers = tuple(address for unit in units if unit.needs_envoy for address in unit.addresses)
        for process, network in self._networks.items():
            self._guarded(process, partial(network.admit_unmarked, callers))

    def _advance(self, placed: PlacedUnit, members: Set[str]) -> None:
        process = placed.process
        network = self._networks.get(process) or self._enter(placed)
        if network.unit != placed.unit and network.unit.has_only_moved(placed.unit):
            network.follow(placed.unit)
        if network.unit != placed.unit or not network.is_settled:
            was_closed = network.is_closed
            network.advance(placed.unit, members, now=self._now())
            if not was_closed:
                log.info("ports closed", container=placed.unit.title)
        self._errors.pop(process, None)

    def _enter(self, placed: PlacedUnit) -> UnitNetwork:
        process = placed.process
        exit_ = pidfd_open(process.pid)  # first, so that it is of the process that is then checked
        try:
            network = UnitNetwork(placed)
        except BaseException:
            os.close(exit_)
            raise
        self._exits[process] = exit_
        self._watch(exit_, partial(self._on_exit, process))
        self._keep(process, network)
        return network

    def _keep(self, process: Process, network: UnitNetwork) -> None:
        self._networks[process] = network
        self._watch(network.changes, partial(self._guarded, process, network.repair))

    def _guarded(self, process: Process, action: Callable[[], None]) -> None:
        """Run ``action`` for one unit, whose failure must not keep the others open."""
        try:
            action()
        except (ConnectError, OSError) as error:
            is_gone = isinstance(error, FileNotFoundError | ProcessLookupError)
            why = f"cannot take over its network: {error}"
            if is_gone and process not in self._networks:
                why = (
                    f"its process {process.pid} has ended, or is outside the parent's PID namespace"
                )
            elif self._errors.get(process) != why:
                log.warning(
                    "network not taken over", container=process.container[:12], error=str(error)
                )
            self._errors[process] = why

    def _on_exit(self, process: Process) -> None:
        self._ended.add(process)
        self._leave(process)
        self._supervisor.update(self._desired)

    def _leave(self, process: Process) -> None:
        network = self._networks.pop(process)
        self._selector.unregister(network.changes)
        if (exit_ := self._exits.pop(process, None)) is not None:
            self._selector.unregister(exit_)
            os.close(exit_)
        network.close()

    # -- the hold ----------------------------------------------------------------------------------

    def _update_hold(self, *, renew: bool = False) -> None:
        if renew:
            self._renewed_at = self._now()
        try:
            if self._hold is None and renew and self._desired and not self.SERVES_PODS:
                self._hold = Hold(self._desired.owner)
                self._watch(self._hold.changes, self._update_hold)
            if self._hold is not None:
                self._hold.update(self._network_ids, now=self._now(), renew=renew)
        except (ConnectError, OSError) as error:
            why = f"a starting container is open for a moment, since calls cannot be held: {error}"
            if why != self._hold_error:
                log.warning("calls to new containers are not held", error=str(error))
            self._hold_error = why
        else:
            self._hold_error = "" if renew else self._hold_error

    def _network_ids(self) -> tuple[set[int], set[int]]:
        """The IDs of the networks that may be called, and of the units that are still open."""
        assert self._desired is not None
        callable_ids, open_ids = set[int](), set[int]()
        for network in self._networks.values():
            ids = callable_ids if network.is_closed else open_ids
            ids.add(netlink.namespace_id(network.namespace.descriptor))
        for process in (*self._desired.outside, *self._desired.foreign):
            # it has ended, or has no network of its own
            with suppress(OSError, WrongNetwork), closing(Namespace(process)) as namespace:
                callable_ids.add(netlink.namespace_id(namespace.descriptor))
        return callable_ids - open_ids - {netlink.NO_NAMESPACE}, open_ids - {netlink.NO_NAMESPACE}


def _containers(processes: Iterable[Process]) -> frozenset[str]:
    return frozenset(process.container for process in processes)


def prepare_process() -> None:
    """Set up the log and the limit of open files. Exits unless this process is root."""
    LOGS.configure("info", json=False, wall=time.time)  # noqa: TID251 - an entry point
    if os.geteuid() != 0:
        sys.exit("Error: the proxy's parent must run as root, to enter the containers' networks")
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))


def main(data_dir: str, *options: str) -> None:
    """Run the parent of the sync that uses ``data_dir``."""
    prepare_process()
    try:
        private = private_folder(Path(data_dir).resolve())
        with (private / "parent.lock").open("w") as lock, socket.socket(socket.AF_UNIX) as control:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                sys.exit(f"Error: another proxy already serves {data_dir}")
            with control_address(private.parent) as address:
                Path(address).unlink(missing_ok=True)
                control.bind(address)
            control.listen()
            is_transient = TRANSIENT in options
            Parent(private, time.monotonic, is_transient=is_transient).run(control)  # noqa: TID251
    except OSError as error:
        sys.exit(f"Error: cannot run the proxy's parent in {data_dir}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
