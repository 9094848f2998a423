"""``lictor debug``: captures an agent's state, metrics, logs and profiles into an archive."""

from __future__ import annotations

import os
import shutil
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag
from lictor.client.core.response import decode
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.messages import Query
from lictor.process.errors import Failure, error_prefix
from lictor.process.files import saving, sync_tree
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_error
from lictor.registry.compat import durations
from lictor.runtime.directories import make_directory
from lictor.runtime.os_text import os_reason

from .base import command

STATIC: Final = {
    "agent": "/v1/agent/self",
    "host": "/v1/agent/host",
    "members": "/v1/agent/members?wan=1",
    "cluster": "/v1/agent/members?wan=1",
}
"""Targets captured once, and their endpoints. ``members`` is the newer name of ``cluster``."""
METRICS: Final = "metrics"
LOGS: Final = "logs"
PROFILES: Final = "pprof"
ALL: Final = (METRICS, LOGS, PROFILES, "host", "agent", "cluster")
PROFILED: Final = ("heap", "goroutine")
SAMPLED: Final = {"profile": "profile.prof"}
"""Profiles sampled for a whole interval, and their files. Go's ``trace`` is not supported."""
MIN_DURATION: Final = 10.0
MIN_INTERVAL: Final = 5.0
"""Seconds."""
CHUNK_BYTES: Final = 64 << 10
INDEX_VERSION: Final = 1


class Facts(msgspec.Struct, frozen=True, rename="pascal"):
    """The part of an agent's configuration that is printed."""

    version: str = ""


class Self(msgspec.Struct, frozen=True, rename="pascal"):
    """``/v1/agent/self``."""

    config: Facts


@command("debug", http=Http.CLIENT)
@flag("-duration", DURATION, "How long to capture; at least 10s.", default=120.0)
@flag("-interval", DURATION, "The time between captures; at least 5s.", default=30.0)
@flag("-capture", TEXT, f"Capture only: {', '.join(ALL)}. May be repeated.", multiple=True)
@flag("-output", TEXT, "The directory or archive to write, without extension.", default="")
@flag("-archive", BOOL, "Pack everything into one .tar.gz.", default=True)
@flag("-since", DURATION, "Capture once, now, and do not wait for -duration.", default=0.0)
def debug(
    agent: HTTPClient,
    duration: float,
    interval: float,
    capture: tuple[str, ...],
    output: str,
    archive: bool,
    since: float,
) -> None:
    """Captures the agent's state, metrics, logs and profiles into an archive.

    Review the archive before you share it. Tokens and keys are left out, but it
    reveals much about your cluster.

    $ lictor debug -duration=1m -interval=10s

    Capture only metrics and logs, into a directory:

    $ lictor debug -capture=metrics -capture=logs -archive=false
    """
    targets = list(dict.fromkeys(capture or ALL))
    version = _check(agent, duration, interval, targets)
    directory = Path(output or f"lictor-debug-{int(_now().timestamp())}")
    packed = Path(f"{directory}.tar.gz")
    shown = packed if archive else directory
    for path in (directory, shown):
        if path.exists():
            raise Failure(
                f"==> Cannot start the capture: {path} already exists; choose another -output"
            )
    echo("==> Capturing the agent's state...")
    for label, value in (
        ("Agent Version", version),
        ("Interval", durations.format(interval)),
        ("Duration", durations.format(duration)),
        ("Output", str(shown)),
        ("Capture", ", ".join(targets)),
    ):
        echo(f"{label:>18}: '{value}'")
    try:
        make_directory(directory)
        _write(directory / "index.json", _index(version, duration, interval, targets))
        _capture_static(agent, directory, targets)
        if since:
            _capture_once(agent, directory, targets)
            if LOGS in targets:
                echo_error("==> No log was captured: with -since, take it from the agent's output")
        else:
            _capture_periodically(agent, directory, targets, duration=duration, interval=interval)
        if archive:
            _pack(directory, packed)
        else:
            sync_tree(directory)
    except OSError as error:
        reason = f"{error.filename or shown}: {os_reason(error)}"
        raise Failure(f"==> Capture failed: {reason}") from error
    echo(f"    Saved debug {'archive' if archive else 'directory'}: {shown}")


def _check(agent: HTTPClient, duration: float, interval: float, targets: list[str]) -> str:
    """Validate the capture and return the agent's version. Raises Failure."""
    failing = "==> Cannot start the capture"
    try:
        version = agent.get("/v1/agent/self").decode(Self).config.version
    except AgentError as error:
        reason = f"the agent did not describe itself: {error}"
        raise Failure(f"{failing}: {reason}") from error
    if duration < MIN_DURATION:
        raise Failure(f"{failing}: -duration must be {MIN_DURATION:g}s or more")
    if interval < MIN_INTERVAL:
        raise Failure(f"{failing}: -interval must be {MIN_INTERVAL:g}s or more")
    if duration < interval:
        longer = f"-duration ({durations.format(duration)}) is shorter than -interval"
        raise Failure(f"{failing}: {longer} ({durations.format(interval)})")
    for target in targets:
        if target not in {*STATIC, *ALL}:
            raise Failure(f'{failing}: -capture takes {", ".join(ALL)}, not "{target}"')
    return version


def _index(version: str, duration: float, interval: float, targets: list[str]) -> bytes:
    facts = {
        "Version": INDEX_VERSION,
        "AgentVersion": version,
        "Interval": durations.format(interval),
        "Duration": durations.format(duration),
        "Targets": targets,
    }
    return to_json(facts, indent="\t").encode()


def _capture_static(agent: HTTPClient, directory: Path, targets: list[str]) -> None:
    for target in targets:
        if target in STATIC:
            path, _, query = STATIC[target].partition("?")
            wan = {"wan": "1"} if query else {}
            _capture(agent, path, directory / f"{target}.json", wan)


def _capture_once(agent: HTTPClient, path: Path, targets: list[str]) -> None:
    if METRICS in targets:
        _capture(agent, "/v1/agent/metrics", path / "metrics.json")
    if PROFILES in targets:
        for profile in PROFILED:
            _capture(agent, f"/debug/pprof/{profile}", path / f"{profile}.prof")


def _capture_periodically(
    agent: HTTPClient, directory: Path, targets: list[str], *, duration: float, interval: float
) -> None:
    echo(f"==> Sampling began at {_now():%Y-%m-%d %H:%M:%S} UTC")
    for count in range(1, int(duration // interval) + 1):
        path = directory / str(int(_now().timestamp()))
        path.mkdir(mode=0o700, exist_ok=True)
        with (
            _following_log(agent, path / "consul.log", enabled=LOGS in targets),
            _sampling(agent, path, interval, enabled=PROFILES in targets),
        ):
            _capture_once(agent, path, targets)
            echo(f"==> Sample {count} was taken at {_now():%Y-%m-%d %H:%M:%S} UTC")
            pause(interval)


@contextmanager
def _sampling(agent: HTTPClient, path: Path, interval: float, *, enabled: bool) -> Iterator[None]:
    """Sample the CPU profile during the block, which lasts ``interval`` seconds."""

    def take(profile: str, name: str) -> None:
        try:
            _capture(agent, f"/debug/pprof/{profile}", path / name, {"seconds": f"{interval:.0f}"})
        except Failure as failure:
            echo(failure.message, err=True)

    threads = [
        threading.Thread(target=take, args=named, daemon=True)
        for named in (SAMPLED.items() if enabled else ())
    ]
    for thread in threads:
        thread.start()
    yield
    for thread in threads:
        thread.join()


def _capture(agent: HTTPClient, path: str, destination: Path, query: Query | None = None) -> None:
    """Save one response. An error status is reported, and the capture continues."""
    try:
        body = agent.get(path, query).body
    except Refused as refused:
        echo_error(f"==> Capture of {destination.name} failed: {refused}")
        return
    except AgentError as error:
        raise Failure(f"==> Capture failed: {error}") from error
    if destination.suffix == ".json":
        with error_prefix(f"==> Capture of {destination.name} failed"):
            body = to_json(decode(body, object), indent="\t").encode()
    _write(destination, body)


@contextmanager
def _following_log(agent: HTTPClient, path: Path, *, enabled: bool) -> Iterator[None]:
    """Copy the agent's log to ``path`` while the block runs."""
    ended = threading.Event()
    writing = threading.Lock()

    def follow() -> None:
        query = {"loglevel": "DEBUG"}
        try:
            with agent.open("GET", "/v1/agent/monitor", query, timeout=None) as log:
                while chunk := log.read1(CHUNK_BYTES):
                    with writing:
                        if ended.is_set():
                            return
                        _write(path, chunk)
        except AgentError as error:
            echo_error(f"==> Capture of the log failed: {error}")

    if enabled:
        threading.Thread(target=follow, daemon=True).start()
    try:
        yield
    finally:
        # No write happens after this, so the directory can be packed.
        with writing:
            ended.set()


def _write(path: Path, content: bytes) -> None:
    """Append to a file that only its owner may read."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    with open(descriptor, "ab") as file:  # noqa: PTH123  (a descriptor has no path)
        file.write(content)


def _pack(directory: Path, packed: Path) -> None:
    with (
        saving(packed, replace=False) as file,
        tarfile.open(packed.name, fileobj=file, mode="w:gz") as archive,
    ):
        archive.add(directory, arcname=directory.name)
    shutil.rmtree(directory)


def _now() -> datetime:
    return datetime.now(UTC)


def pause(duration: float) -> None:
    """Sleep for ``duration`` seconds."""
    threading.Event().wait(duration)
