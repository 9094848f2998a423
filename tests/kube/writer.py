"""Writes keys without a pause, as a client that retries each write for two seconds."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from threading import Event, Thread

from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings

PATIENCE = 2.0
ATTEMPT_TIMEOUT = 1.0
INTERVAL = 0.05


class Writer:
    """Writes below ``prefix``, each time on a new connection."""

    def __init__(self, prefix: str, settings: ConnectionSettings) -> None:
        self.prefix = prefix
        self._settings = settings
        self._numbers = count()
        self.acknowledged: list[str] = []
        self.failures: list[str] = []
        self.slowest = 0.0
        """Seconds of the slowest acknowledged write. A new run resets it, and the failures."""

    @contextmanager
    def running(self) -> Iterator[None]:
        stop, self.slowest, self.failures = Event(), 0.0, []

        def write_until_stopped() -> None:
            while not stop.wait(INTERVAL):
                self._write(f"{self.prefix}/{next(self._numbers):06}")

        thread = Thread(target=write_until_stopped)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def lost(self) -> list[str]:
        """The acknowledged keys that the cluster does not have."""
        with closing(HTTPClient(self._settings)) as client:
            stored = client.get(f"/v1/kv/{self.prefix}/", {"keys": ""}, timeout=10).value()
        return sorted(set(self.acknowledged) - set(stored))

    def _write(self, key: str) -> None:
        began, errors = time.monotonic(), []
        while time.monotonic() - began < PATIENCE:
            try:
                with closing(HTTPClient(self._settings)) as client:
                    client.request("PUT", f"/v1/kv/{key}", body=b"x", timeout=ATTEMPT_TIMEOUT)
            except AgentError as error:
                errors.append(str(error))
                time.sleep(INTERVAL)
            else:
                self.acknowledged.append(key)
                self.slowest = max(self.slowest, time.monotonic() - began)
                return
        self.failures.append(f"{time.strftime('%T')} {key}: {'; '.join(dict.fromkeys(errors))}")
