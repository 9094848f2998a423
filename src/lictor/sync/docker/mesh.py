"""Keeps one sidecar container for each labelled container.

It has a thread of its own and never calls the agent, so that nothing delays the closing of ports.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, Future
from contextlib import closing
from math import inf
from typing import Any, Final, NamedTuple

from lictor.sync.errors import EngineError, Problem
from lictor.sync.term import Retries, log

from .containers import Container
from .engine import Engine
from .mesh_folder import Folder
from .mesh_plan import DIGEST, OWNER, SUFFIX, Sidecars, Template, meshed, owner_of
from .observer import Observer
from .options import Options

INTERVAL: Final = 2.0
RECHECK: Final = 0.2
"""Seconds between two lists without an event, and until a second list after one."""
BATCH_WINDOW: Final = 0.02
RESTART_PAUSE: Final = 2.0
"""Seconds between two starts of one sidecar with the same settings."""


class Status(NamedTuple):
    """The result of the list that began ``at``. ``proxies`` has a container's name by proxy ID."""

    at: float
    owner: str
    proxies: Mapping[str, str]
    problems: list[Problem]


class _Change(NamedTuple):
    """For one sidecar: what to remove, and then what to create."""

    old: Container | None
    config: dict[str, Any] | None


class Mesh:
    """``connect`` gives another connection to the engine; ``now`` is a monotonic clock."""

    def __init__(
        self,
        observer: Observer,
        options: Options,
        folder: Folder,
        *,
        template: Callable[[], Template],
        connect: Callable[[], Engine],
        token: Callable[[], str],
        now: Callable[[], float],
    ) -> None:
        self.observer, self._options, self._folder = observer, options, folder
        self._template, self._connect, self._token, self._now = template, connect, token, now
        self._table = folder.table()
        self._images: dict[str, Mapping[str, str]] = {}
        self._pending: dict[str, Future[str]] = {}
        self._attempts: dict[str, tuple[float, object]] = {}
        """When each sidecar was last changed, and to what."""
        self._errors: dict[str, str] = {}
        self.status = Status(-inf, "", {}, [])

    def run(self, stop: threading.Event, executor: Executor) -> None:
        """Sync until ``stop`` is set. The sidecars stay. Raises SyncError."""
        changed, retries = self.observer.changed, Retries("keep the sidecars")
        while not stop.wait(BATCH_WINDOW):
            delay = RECHECK if changed.is_set() else INTERVAL
            changed.clear()
            try:
                self.sync(executor)
            except EngineError as error:
                delay = min(retries.failed(error), RECHECK)
            else:
                retries.succeeded()
            changed.wait(delay)

    def sync(self, executor: Executor) -> None:
        """Compare once, and begin the changes. Raises SyncError."""
        for name in [name for name, it in self._pending.items() if it.done()]:  # before the list
            self._errors[name] = self._pending.pop(name).result()
        changes, now = self._plan(), self._now()
        self._folder.write(self._table, self._token())
        self._attempts = {
            name: it for name, it in self._attempts.items() if now < it[0] + RESTART_PAUSE
        }
        for name, change in changes.items():
            is_repeated = name in self._attempts and self._attempts[name][1] == change.config
            if name not in self._pending and not is_repeated:
                self._attempts[name] = now, change.config
                self._pending[name] = executor.submit(self._apply, name, change)
                self._pending[name].add_done_callback(lambda _: self.observer.changed.set())

    def dry_run(self) -> list[str]:
        """What :meth:`sync` would do. Raises SyncError."""
        return [f"{'start' if it.config else 'remove'} {name}" for name, it in self._plan().items()]

    def _plan(self) -> dict[str, _Change]:
        began, engine, template = self._now(), self.observer.engine, self._template()
        # The sidecars come first, so that the list has the container of each.
        found = {it.name: it for it in engine.labelled(OWNER) if owner_of(it)}
        listing = self.observer.listing(with_configs=True)
        self._images = {
            id_: self._images[id_] if id_ in self._images else engine.image_labels(id_)
            for id_ in {it.image_id for it in meshed(listing, self._options)}
        }
        desired = Sidecars(
            listing, self._images, self._options, self._table, {*self.status.problems}
        )
        configs, changes, problems = desired.configs(template), {}, desired.problems
        for name in sorted(configs.keys() | found.keys()):
            old, config = found.get(name), configs.get(name)
            if old and owner_of(old) != template.owner:
                if config:
                    problems.append(Problem(name, "this sidecar belongs to another sync"))
            elif not (old and config and _is_current(old, config)):
                changes[name] = _Change(old, config)
        self._errors = {name: it for name, it in self._errors.items() if it and name in changes}
        problems += (Problem(name.removesuffix(SUFFIX), it) for name, it in self._errors.items())
        names = {it.id: it.name for it in listing.containers}
        proxies = {it.proxy_id: names[id_] for id_, it in desired.settings.items() if it.name}
        self._table, self.status = desired.table, Status(began, template.owner, proxies, problems)
        return changes

    def _apply(self, name: str, change: _Change) -> str:
        """Return what has failed."""
        try:
            with closing(self._connect()) as engine:
                if change.old is not None:
                    engine.remove(change.old.id)
                if change.config is not None:
                    engine.start(name, change.config)
        except EngineError as error:
            verb = "start, so its ports may be open" if change.config else "go"
            return f"its sidecar did not {verb}: {error}"
        log.info("sidecar started" if change.config else "sidecar removed", container=name)
        return ""


def _is_current(sidecar: Container, config: Mapping[str, Any]) -> bool:
    is_same = (sidecar.labels or {}).get(DIGEST) == config["Labels"][DIGEST]
    return is_same and sidecar.state in {"running", "paused"}
