"""The *sandbox* of each pod: the network that its containers share, until it is replaced."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from math import inf
from typing import Final

from lictor.connect.errors import ConnectError

from .control import PlacedUnit, Process
from .model import Unit
from .namespace import Namespace
from .pod_processes import addresses_in, is_in_network, network_of, processes_of

MIN_PAUSE: Final = 0.04
MAX_PAUSE: Final = 2.0
"""Seconds between two searches for a network, which grow with the time that it is missing."""


@dataclass(slots=True)
class _Sandbox:
    first: Process
    """The process by which it was found, and is known ever since."""
    present: Process
    """Some runtimes keep no process for the sandbox itself, so this changes with the containers."""
    network: tuple[int, int]
    listed: tuple[str, ...] | None = None
    """The addresses that Kubernetes had listed when ``addresses`` were chosen."""
    addresses: tuple[str, ...] = ()


class Sandboxes:
    """Follows the sandboxes of a node's pods. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._found: dict[str, _Sandbox] = {}
        self._missing_since: dict[str, float] = {}
        self.search_at = inf
        """When :meth:`placed` next looks for a missing network."""
        self.errors: dict[str, str] = {}
        """Why some of the networks cannot be found, by container ID."""

    def placed(self, pods: Sequence[Unit], *, now: float) -> list[PlacedUnit]:
        """The ``pods`` that have a network, with their addresses."""
        units = {unit.container: unit for unit in pods}
        self._found = {key: each for key, each in self._found.items() if key in units}
        present = {
            key
            for key, each in self._found.items()
            if each.addresses and is_in_network(each.present, each.network)
        }
        before = self._missing_since
        self._missing_since = {key: before.get(key, now) for key in units.keys() - present}
        if self._missing_since.keys() - before.keys() or now >= self.search_at:
            self._search()
            waited = now - max(self._missing_since.values(), default=now)
            self.search_at = now + min(max(waited / 20, MIN_PAUSE), MAX_PAUSE)
        if not self._missing_since:
            self.search_at, self.errors = inf, {}
        for key, sandbox in self._found.items():
            self._choose_addresses(sandbox, units[key])
        return [
            PlacedUnit(units[key].at(sandbox.addresses), sandbox.first)
            for key, sandbox in self._found.items()
            if sandbox.addresses
        ]

    def present(self, first: Process) -> Process:
        """A running process in the network that :meth:`placed` has named by ``first``."""
        return self._found[first.container].present

    def _search(self) -> None:
        missing, self.errors = set(self._missing_since), {}
        for process in processes_of(missing) if missing else ():
            key = process.container
            try:
                network = network_of(process) if key in missing else None
            except OSError as error:
                self.errors[key] = f"cannot read its process {process.pid}: {error}"
                continue
            if network is None:
                continue
            missing.remove(key)
            if key in self._found and self._found[key].network == network:
                self._found[key].present = process
            else:
                self._found[key] = _Sandbox(process, process, network)

    def _choose_addresses(self, sandbox: _Sandbox, unit: Unit) -> None:
        if sandbox.addresses and sandbox.listed == unit.interfaces:
            return
        try:
            with closing(Namespace(sandbox.present)) as namespace:
                addresses = addresses_in(namespace.descriptor, unit.interfaces)
        except (ConnectError, OSError) as error:
            self.errors[unit.container] = f"cannot read its addresses: {error}"
        else:
            sandbox.listed, sandbox.addresses = unit.interfaces, addresses or sandbox.addresses
