"""The demo's load generator, and statistics of its results."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPException
from typing import Final, override

import msgspec

from lictor.runtime.system import SystemClock

from .example_service import fetch

CLIENTS: Final = 8
MEASURING_CLIENTS: Final = 4
"""More would queue on a busy machine, which makes every replica look slow."""
PAUSE: Final = 0.02
"""Seconds between one client's requests, to limit CPU use."""

TRICKLE_PAUSE: Final = 0.25
TIMEOUT: Final = 10.0
MAX_ANSWER: Final = 4096


class Request(msgspec.Struct, frozen=True):
    """A completed request."""

    at: float
    """Seconds since the load began."""
    took: float
    answer: str = ""
    """The response body; empty if the request failed."""


class Load:
    """The requests so far. Many threads append, one reads."""

    def __init__(self) -> None:
        self.requests: list[Request] = []


class Tally(msgspec.Struct, frozen=True):
    """Statistics of some requests. Times are in seconds."""

    total: int
    failed: int
    median: float
    p99: float
    """The 99th percentile latency."""
    shares: dict[str, float]
    """The fraction of responses from each host, from 0 to 1."""

    @override
    def __str__(self) -> str:
        shares = "  ".join(f"{name} {share:4.0%}" for name, share in self.shares.items())
        times = f"median {self.median * 1e3:3.0f} ms  99% {self.p99 * 1e3:3.0f} ms"
        return f"{shares}   {times}   {self.failed} of {self.total} failed"


def tally_of(requests: Sequence[Request], hosts: Sequence[str]) -> Tally:
    """Summarize ``requests``. A response belongs to the host whose name it contains."""
    good = [one for one in requests if one.answer]
    times = sorted(one.took for one in good) or [0.0]
    found = Counter(host for one in good for host in hosts if host in one.answer)
    return Tally(
        total=len(requests),
        failed=len(requests) - len(good),
        median=times[len(times) // 2],
        p99=times[len(times) * 99 // 100],
        shares={host: found[host] / len(good) if good else 0.0 for host in hosts},
    )


@contextmanager
def loading(url: str, *, clients: int = CLIENTS) -> Iterator[Load]:
    """Send requests to ``url`` until the block ends."""
    load, over, clock = Load(), threading.Event(), SystemClock()
    began = clock.now()

    def ask() -> None:
        while not over.is_set():
            start = clock.now()
            answer = _answer_of(url)
            now = clock.now()
            load.requests.append(Request(at=now - began, took=now - start, answer=answer))
            over.wait(PAUSE)

    threads = [threading.Thread(target=ask, daemon=True) for _ in range(clients)]
    for thread in threads:
        thread.start()
    try:
        yield load
    finally:
        over.set()
        for thread in threads:
            thread.join(TIMEOUT)


@contextmanager
def light_load(url: str) -> Iterator[None]:
    """Send a few requests a second to ``url`` until the block ends, and record nothing."""
    over = threading.Event()

    def ask() -> None:
        while not over.wait(TRICKLE_PAUSE):
            _answer_of(url)

    threading.Thread(target=ask, daemon=True).start()
    try:
        yield
    finally:
        over.set()


def load_for(url: str, seconds: float, *, min_requests: int = 0) -> Sequence[Request]:
    """Run the load for ``seconds``, or up to three times as long to reach ``min_requests``."""
    with loading(url, clients=MEASURING_CLIENTS) as load:
        for _ in range(3):
            time.sleep(seconds)
            if len(load.requests) >= min_requests:
                break
    return load.requests


def _answer_of(url: str) -> str:
    """The response body of ``url``; empty on failure."""
    try:
        return fetch(url, TIMEOUT, MAX_ANSWER)
    except OSError, HTTPException:
        return ""
