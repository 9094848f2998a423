"""The engine's list, with what only events and inspections show."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from lictor.sync.errors import EngineError, SyncError
from lictor.sync.term import Retries

from .containers import Config, Listing
from .engine import Engine, Event
from .registrator import VARIABLE

REPLAY: Final = 3600.0
"""Seconds of past events that are requested, for a stop that began before the sync."""
INSPECT_RETRY: Final = 30.0
"""Seconds. A stuck container blocks each inspection until the timeout."""


class Observer:
    """Lists the containers of ``engine``. ``wall`` gives the seconds since the Unix epoch."""

    def __init__(self, engine: Engine, wall: Callable[[], float]) -> None:
        self.engine = engine
        self.changed = threading.Event()
        self.wall = wall
        self._lock = threading.Lock()
        self._signals: dict[str, dict[str, float]] = {}
        """When each container last got each signal. The lock guards it."""
        self._configs: dict[str, Config] = {}
        self._failures: dict[str, tuple[float, str]] = {}
        """When and why the inspection of a container failed."""

    def follow(
        self, engine: Engine, stop: threading.Event, *receivers: Callable[[Event], None]
    ) -> None:
        """Receive events through a second connection, ``engine``, until ``stop`` is set.

        The ``receivers`` get each event too.
        """
        retries = Retries("follow Docker's events")
        while not stop.is_set():
            try:
                for event in engine.events(since=self.wall() - REPLAY):
                    retries.succeeded()
                    for receive in (self.receive, *receivers):
                        receive(event)
            except SyncError as error:
                retries.failed(error)
            stop.wait(1)
        engine.close()

    def receive(self, event: Event) -> None:
        """Hurry the next list, and record a signal: no list shows that a stop has begun."""
        attributes = event.actor.attributes or {}
        with self._lock:
            if event.action == "kill":
                signal = attributes.get("signal", "")
                self._signals.setdefault(event.actor.id, {})[signal] = event.time_nano / 1e9
            elif event.action in {"start", "destroy"}:
                self._signals.pop(event.actor.id, None)
        self.changed.set()

    def signals(self) -> dict[str, dict[str, float]]:
        """When each container last got each signal, by its ID. Any thread may call this."""
        with self._lock:
            return {id_: dict(sent) for id_, sent in self._signals.items()}

    def listing(self, *, with_configs: bool) -> Listing:
        """The containers now. Raises EngineError."""
        try:
            containers = self.engine.containers()
        except EngineError:
            self._failures.clear()  # they were not the containers' fault
            raise
        running, wall = {each.id for each in containers}, self.wall()
        self._configs = {id_: config for id_, config in self._configs.items() if id_ in running}
        self._failures = {
            id_: (at, reason)
            for id_, (at, reason) in self._failures.items()
            if abs(wall - at) < INSPECT_RETRY
        }
        signals = self.signals()
        unread = running - self._configs.keys() if with_configs else set()
        stopping = set()
        for id_ in sorted((unread | (running & signals.keys())) - self._failures.keys()):
            try:
                details = self.engine.inspect(id_)
            except EngineError as error:
                if error.status == 404:
                    running.remove(id_)
                else:
                    self.engine.containers()  # raises if the whole engine has failed
                    self._failures[id_] = wall, f"it cannot be inspected: {error}"
                continue
            if with_configs:
                variables = list(filter(VARIABLE.match, details.config.env or ()))
                self._configs[id_] = replace(details.config, env=variables)
            if details.is_stopped_by_any(signals.get(id_, {}), wall=wall):
                stopping.add(id_)
        self._forget({id_: signals[id_] for id_ in signals.keys() - {*stopping, *self._failures}})
        errors = {id_: reason for id_, (_, reason) in self._failures.items()}
        containers = [each for each in containers if each.id in running]
        return Listing(containers, self._configs, stopping, errors)

    def _forget(self, signals: dict[str, dict[str, float]]) -> None:
        with self._lock:
            for id_, sent in signals.items():
                if self._signals.get(id_) == sent:  # no other has arrived meanwhile
                    del self._signals[id_]
