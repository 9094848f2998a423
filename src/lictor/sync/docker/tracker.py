"""The running containers with their processes, kept current at the least cost to the engine.

A starting container is held until the sync has seen it, and a whole list can cost the engine 15 ms
for each container. So an event makes the tracker read only the container that it concerns.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from concurrent.futures import Executor, Future, wait
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.units.labels import MESH
from lictor.sync.errors import EngineError

from .containers import Container, Details, Listing
from .engine import Engine, Event
from .observer import Observer

INSPECT_WAIT: Final = 0.1
"""Seconds for which an inspection may delay the other containers. It goes on after that."""
INSPECT_RETRY: Final = 1.0


class _Inspection(NamedTuple):
    """What the engine said of a container that had ``endpoints``, at the wall time ``at``."""

    at: float
    endpoints: list[str]
    details: Details | None
    error: str = ""


class Tracker:
    """Follows the containers of ``engine``. ``connect`` gives another connection to it.

    ``observer`` knows which containers were signalled. ``executor`` runs the inspections, since a
    stuck container blocks one until the timeout.
    """

    def __init__(
        self, engine: Engine, observer: Observer, connect: Callable[[], Engine], executor: Executor
    ) -> None:
        self.engine, self.changed = engine, threading.Event()
        self.labelled_exit = threading.Event()
        """Set when a container with the mesh's label has stopped or was removed."""
        self._observer, self._connect, self._executor = observer, connect, executor
        self._lock = threading.Lock()
        self._touched: dict[str, float] = {}
        """The containers with an unread event, each with the wall time of its start or else 0."""
        self._recent: set[str] = set()
        """The containers to read once more, since an event may come before the list changes."""
        self._starts: dict[str, float] = {}
        self._containers: dict[str, Container] = {}
        self._inspections: dict[str, _Inspection] = {}
        self._pending: dict[str, Future[_Inspection]] = {}
        self._idle_engines: list[Engine] = []
        self._is_first = True

    def close(self) -> None:
        """Close the connections of the inspections."""
        while self._idle_engines:
            self._idle_engines.pop().close()

    def receive(self, event: Event) -> None:
        """Note the container that ``event`` concerns. Any thread may call this."""
        started = event.time_nano / 1e9 if event.action == "start" else 0.0
        with self._lock:
            self._touched[event.container] = max(started, self._touched.get(event.container, 0.0))
        if event.action in {"die", "destroy"} and MESH in (event.actor.attributes or {}):
            self.labelled_exit.set()
        self.changed.set()

    def listing(self, *, is_whole: bool) -> Listing:
        """The containers now. Unless ``is_whole``, only those with an event are read again.

        Raises:
            EngineError: the next listing must be a whole one.
        """
        with self._lock:
            touched, self._touched = self._touched, {}
        self._starts |= {id_: at for id_, at in touched.items() if at}
        unread, self._recent = self._recent | touched.keys(), set(touched)
        if is_whole:
            self._containers = {each.id: each for each in self.engine.containers()}
        elif unread:
            self._read(unread)
        else:
            self.engine.ping()
        self._inspect()
        return self._listing()

    def _read(self, ids: Collection[str]) -> None:
        found = {each.id: each for each in self.engine.containers(ids)}
        kept = {id_: each for id_, each in self._containers.items() if id_ not in ids}
        self._containers = kept | found

    def _inspect(self) -> None:
        running = self._containers
        self._starts = {id_: at for id_, at in self._starts.items() if id_ in running}
        self._inspections = {id_: each for id_, each in self._inspections.items() if id_ in running}
        begun = {
            id_: self._executor.submit(self._ask, container)
            for id_, container in running.items()
            if id_ not in self._pending and self._needs_inspection(container)
        }
        self._pending |= begun
        # A first listing that lacked a unit would end the connections that the unit has.
        for late in wait(begun.values(), None if self._is_first else INSPECT_WAIT).not_done:
            late.add_done_callback(lambda _: self.changed.set())
        for id_ in [id_ for id_, future in self._pending.items() if future.done()]:
            inspection = self._pending.pop(id_).result()
            if inspection.error:
                self.engine.ping()  # raises if the whole engine has failed
                known = self._details(running[id_]) if id_ in running else None
                inspection = inspection._replace(details=known)
            self._inspections[id_] = inspection
        self._is_first = False

    def _needs_inspection(self, container: Container) -> bool:
        if container.shares_network:
            return False
        if (last := self._inspections.get(container.id)) is None:
            return True
        if last.error or not (last.details and last.details.state.pid):
            return abs(self._observer.wall() - last.at) > INSPECT_RETRY or self._restarted(
                container
            )
        return self._restarted(container)

    def _restarted(self, container: Container) -> bool:
        """Whether ``container`` may have another process than at its last inspection."""
        last = self._inspections[container.id]
        return last.endpoints != container.endpoints or self._starts.get(container.id, 0) > last.at

    def _ask(self, container: Container) -> _Inspection:
        began = self._observer.wall()
        try:
            engine = self._idle_engines.pop()
        except IndexError:
            engine = self._connect()
        try:
            return _Inspection(began, container.endpoints, engine.inspect(container.id))
        except EngineError as error:
            return _Inspection(began, container.endpoints, None, f"it cannot be inspected: {error}")
        finally:
            self._idle_engines.append(engine)

    def _details(self, container: Container) -> Details | None:
        """The last inspection, unless it was of an earlier start, which had other endpoints."""
        last = self._inspections.get(container.id)
        if last is None or not (last.details and last.details.state.pid):
            return None
        is_same_start = last.endpoints == container.endpoints or bool(
            {*last.endpoints} & {*container.endpoints}
        )
        return last.details if is_same_start else None

    def _listing(self) -> Listing:
        signals, wall = self._observer.signals(), self._observer.wall()
        containers, configs, pids, stopping, errors = [], {}, {}, set(), {}
        for id_, container in sorted(self._containers.items()):
            if (details := self._details(container)) is None:
                containers.append(container)
                if (last := self._inspections.get(id_)) and last.error:
                    errors[id_] = last.error
                continue
            # Podman's list has no network mode before version 6.
            containers.append(replace(container, host_config=details.host_config))
            configs[id_], pids[id_] = details.config, details.state.pid
            if details.is_stopped_by_any(signals.get(id_, {}), wall=wall):
                stopping.add(id_)
        return Listing(containers, configs, stopping, errors, pids)
