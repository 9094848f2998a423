"""Keeps one sidecar container for each labelled container.

This part of the sync has a thread of its own, never calls the agent, and goes on without a token or
its folder. So closing a port needs only the engine.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Executor, Future
from contextlib import closing, suppress
from math import inf
from typing import Any, Final, NamedTuple

from lictor.client.errors import BadConnectionSettings
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.units.labels import MESH
from lictor.sync.errors import DeadSocket, EngineError, Problem, SyncError
from lictor.sync.term import Retries, log

from .containers import Container, Listing
from .engine import Engine
from .mesh_folder import Folder, no_image
from .mesh_gaps import Gaps
from .mesh_plan import DIGEST, OWNER, SUFFIX, Sidecars, Template, owner_of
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
    gaps: Sequence[Gap] = ()
    is_closed: bool = False
    """Whether the only ``gaps`` are containers of other projects."""


class _Change(NamedTuple):
    """For one sidecar: what to remove, and then what to create."""

    old: Container | None
    config: dict[str, Any] | None


class Mesh:
    """Starts and removes sidecars until they match the engine's list of containers.

    ``connect`` gives another connection to the engine; ``now`` is a monotonic clock.
    """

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
        self._images = folder.images()
        self._gaps = Gaps(observer.engine, observer.wall)
        self._folder_error = ""
        self._pending: dict[str, Future[str]] = {}
        self._attempts: dict[str, tuple[float, object]] = {}
        """When each sidecar was last changed, and to what."""
        self._errors: dict[str, str] = {}
        self.status = Status(-inf, "", {}, [])
        self.failure = ""
        """Why the last list failed."""

    def run(self, stop: threading.Event, executor: Executor) -> None:
        """Sync until ``stop`` is set. The sidecars stay. Raises DeadSocket."""
        changed, retries = self.observer.changed, Retries("keep the sidecars")
        while not stop.wait(BATCH_WINDOW):
            delay = RECHECK if changed.is_set() else INTERVAL
            changed.clear()
            try:
                self.sync(executor)
            except DeadSocket:
                raise
            except SyncError as error:
                self.failure, delay = str(error), min(retries.failed(error), RECHECK)
            else:
                self.failure = ""
                retries.succeeded()
            changed.wait(delay)

    def sync(self, executor: Executor) -> None:
        """Compare once, and begin the changes. Raises SyncError."""
        for name in [name for name, it in self._pending.items() if it.done()]:  # before the list
            self._errors[name] = self._pending.pop(name).result()
        changes, now = self._plan(), self._now()
        self._write_folder()
        self._attempts = {
            name: it for name, it in self._attempts.items() if now < it[0] + RESTART_PAUSE
        }
        for name, change in changes.items():
            if name in self._attempts and self._attempts[name][1] == change.config:
                continue
            if name in self._pending:
                self._pending[name].add_done_callback(lambda _: self.observer.changed.set())
            else:
                self._attempts[name] = now, change.config
                self._pending[name] = executor.submit(self._apply, name, change)

    def _write_folder(self) -> None:
        token, self._folder_error = None, ""
        with suppress(BadConnectionSettings):  # the main thread reports it
            token = self._token()
        try:
            self._folder.write(self._table, self._images, token)
        except OSError as error:
            self._folder_error = f"cannot write to -data-dir: {error}"

    def dry_run(self) -> list[str]:
        """What :meth:`sync` would do. Raises SyncError."""
        return [f"{'start' if it.config else 'remove'} {name}" for name, it in self._plan().items()]

    def _plan(self) -> dict[str, _Change]:
        began, engine, template = self._now(), self.observer.engine, self._template()
        # The sidecars come first, so that the list has the container of each.
        found = {it.name: it for it in engine.labelled(OWNER) if owner_of(it)}
        listing = self.observer.listing(with_configs=True)
        self._read_images(listing)
        image = engine.image(template.image) or engine.image(template.image_name)
        desired = Sidecars(
            listing, self._images, self._options, self._table, {*self.status.problems}
        )
        configs, changes, problems = desired.configs(template), {}, desired.problems
        current, foreign = {}, set()
        for name in sorted(configs.keys() | found.keys()):
            old, config = found.get(name), configs.get(name)
            if old and owner_of(old) != template.owner:
                foreign.add(name)
                if config:
                    problems.append(Problem(name, "this sidecar belongs to another sync"))
            elif old and config and _is_current(old, config):
                current[name] = old
            elif not config:
                changes[name] = _Change(old, None)
            elif image:  # else an outdated sidecar is better than none
                changes[name] = _Change(old, config | {"Image": image.id})
        self._errors = {name: it for name, it in self._errors.items() if it and name in changes}
        errors, gaps = self._errors, desired.gaps
        if image is None:
            gaps.append(Gap(SYNC, ALL, str(no_image(template.image_name))))
            errors = dict.fromkeys(configs.keys() - current.keys(), gaps[-1].cause)
        own = (it for it in listing.containers if it.id in desired.settings)
        gaps += self._gaps.of(
            (it for it in own if it.name + SUFFIX not in foreign), current, errors
        )
        is_closed = not gaps
        gaps += self._gaps.unclaimed(it for it in desired.others if it.name + SUFFIX not in foreign)
        failed = {name.removesuffix(SUFFIX): it for name, it in errors.items()}
        problems += (Problem(it, failed[it]) for it in failed.keys() - {it.subject for it in gaps})
        problems += [Problem(SYNC, self._folder_error)] if self._folder_error else []
        names = {it.id: it.name for it in listing.containers}
        proxies = {it.proxy_id: names[id_] for id_, it in desired.settings.items() if it.name}
        self._table = desired.table
        self.status = Status(began, template.owner, proxies, problems, gaps, is_closed)
        return changes

    def _read_images(self, listing: Listing) -> None:
        """Learn the labels of new images. A stopped container keeps those of its image known."""
        engine, known = self.observer.engine, len(self._images)
        for each in listing.containers:
            if MESH in each.own_labels and each.image_id not in self._images:
                config = listing.configs.get(each.id)
                with suppress(EngineError):  # its ports are closed all the same
                    image = engine.image(each.image_id) or (config and engine.image(config.image))
                    self._images |= {each.image_id: image.labels} if image else {}
        if len(self._images) > known:
            used = {it.image_id for it in engine.labelled(MESH)}
            self._images = {id_: it for id_, it in self._images.items() if id_ in used}

    def _apply(self, name: str, change: _Change) -> str:
        """Remove and start the sidecar ``name``. Return the error's text; empty on success."""
        try:
            with closing(self._connect()) as engine:
                if change.old is not None:
                    engine.remove(change.old.id)
                if change.config is not None:
                    engine.start(name, change.config)
        except EngineError as error:
            return f"its sidecar did not {'start' if change.config else 'go'}: {error}"
        log.info("sidecar started" if change.config else "sidecar removed", container=name)
        return ""


def _is_current(sidecar: Container, config: Mapping[str, Any]) -> bool:
    is_same = (sidecar.labels or {}).get(DIGEST) == config["Labels"][DIGEST]
    return is_same and sidecar.state in {"running", "paused"}
