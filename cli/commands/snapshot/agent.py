"""``lictor snapshot agent``: periodic snapshots, taken by the runner that holds a lock."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from lictor.cli.api.sessions import Session, session
from lictor.client.core.lease import TIMING
from lictor.client.core.locks import Lock
from lictor.client.core.sessions import lock_options
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo, echo_error
from lictor.registry.snapshots.archive import PROBE_BYTES, Meta, peek_meta
from lictor.registry.snapshots.ownership import expired, newest_of_others
from lictor.registry.snapshots.schedule import Schedule, file_name, oldest_first

RETRY: Final = 60.0
"""Seconds before a failed snapshot is retried, unless the interval is shorter."""

SESSION_NAME: Final = "Consul snapshot agent"

LOCK_RETRIES: Final = 3
"""Server errors in a row that do not count as a loss of the lock."""


def _meta(path: Path) -> Meta | None:
    """``None`` for a file that cannot be read, which is then kept and reported."""
    try:
        with path.open("rb") as file:
            return peek_meta(file.read(PROBE_BYTES))
    except OSError:
        return None


class SnapshotRunner:
    """Saves snapshots on a schedule into a local directory, and prunes those of its cluster."""

    def __init__(self, schedule: Schedule, save: Callable[[Path], Meta]) -> None:
        """``save`` writes a verified snapshot to a path and returns its metadata."""
        self._schedule = schedule
        self._save = save
        self._reported_for: str | None = None
        """The ID of the cluster for which the files of others were named."""

    def save_one(self) -> None:
        """Save one snapshot and print its path. Raises Failure if nothing was saved."""
        directory = self._schedule.directory
        now = time.time()  # noqa: TID251  (a command has no runtime)
        path = directory / file_name(self._schedule, now)
        own = self._save(path)
        echo(f"Saved snapshot {path} (index {own.index})")
        names = oldest_first(self._schedule, (each.name for each in directory.iterdir()), now)
        files = {name: _meta(directory / name) for _, name in names}
        if self._reported_for != own.cluster_id:
            self._reported_for = own.cluster_id
            for name in sorted(newest_of_others(files, own)):
                kept = "Keeping the snapshots of another or an unknown cluster"
                echo(f"{kept}; the newest is {directory / name}", err=True)
        for name in expired(files, own, self._schedule.retain):
            (directory / name).unlink(missing_ok=True)

    def run(self, agent: HTTPClient, lock_key: str, *, max_failures: int) -> None:
        """Wait for the lock and save snapshots while holding it, until interrupted.

        After ``max_failures`` consecutive failures the lock is released for another runner.
        """
        with until_interrupted():
            while True:
                try:
                    with session(
                        agent, SESSION_NAME, behavior="release", more=lock_options(TIMING)
                    ) as held:
                        lock = Lock(lock_key, held.id)
                        self._lead(lock, held, max_failures)
                except AgentError as error:
                    echo_error(f"Lock not held: {error}")
                threading.Event().wait(min(RETRY, self._schedule.interval))

    def _lead(self, lock: Lock, held: Session, max_failures: int) -> None:
        echo(f"Waiting for the lock at {lock.key}")
        held.run(lock.acquire())
        held.begin_use()
        echo("Lock held, saving snapshots")
        lost = held.monitor(lock, retries=LOCK_RETRIES)
        failures = 0
        try:
            while not (lost.is_set() or held.is_lost()) and failures < max(1, max_failures):
                try:
                    self.save_one()
                    failures = 0
                except (Failure, OSError) as error:
                    failures += 1
                    echo_error(f"Snapshot failed: {error}")
                interval = self._schedule.interval
                lost.wait(min(RETRY, interval) if failures else interval)
        finally:
            held.run(lock.release())
