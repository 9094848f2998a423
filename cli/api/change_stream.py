"""Reads the change stream, and resumes it after a broken connection."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from lictor.client.core.response import decode
from lictor.client.errors import AgentError, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure

STREAM: Final = "/v1/lictor/stream"
SILENCE_TIMEOUT: Final = 30.0
"""Seconds. The agent sends a heartbeat every few."""
RETRY_INTERVAL: Final = 1.0


def follow_changes(
    agent: HTTPClient, selector: Mapping[str, str], after: str, *, on_error: Callable[[str], None]
) -> Iterator[tuple[str, Any]]:
    """Each event with its index, without end.

    A new token may read other things, so it gets a snapshot, after the changes up to that index.

    Raises:
        Failure: the first request failed, or the stream cannot go on without a gap.
    """
    was_connected = False
    read_with = agent.credentials.token()
    while True:
        query = {**selector, "after": after or None}
        token = agent.credentials.token()
        try:
            snapshot = _snapshot(agent, selector) if after and token != read_with else None
            with agent.open("GET", STREAM, query, timeout=SILENCE_TIMEOUT) as response:
                was_connected = True
                for event in _events(iter(response.readline, b"")):
                    if agent.credentials.token() != token:
                        break  # resume with the new token: the old one may have lost permissions
                    index, data = _parse(event)
                    if snapshot and _is_past(index, snapshot[0], is_heartbeat=data is None):
                        yield snapshot
                        snapshot, read_with = None, token
                    after = index
                    if data is not None:
                        yield index, data
        except AgentError as error:
            if not was_connected or (isinstance(error, Refused) and _is_final(error.status)):
                raise Failure(f"Error reading the change stream: {error}") from error
            on_error(str(error))
        if agent.credentials.token() == token:
            time.sleep(RETRY_INTERVAL)


def _snapshot(agent: HTTPClient, selector: Mapping[str, str]) -> tuple[str, Any]:
    """The first event of a new stream. Raises AgentError."""
    with agent.open("GET", STREAM, dict(selector), timeout=SILENCE_TIMEOUT) as response:
        for event in _events(iter(response.readline, b"")):
            return _parse(event)
    raise AgentError("the change stream ended before its snapshot")


def _parse(event: Mapping[bytes, bytes]) -> tuple[str, Any]:
    """The index and the data, which a heartbeat lacks. Raises Refused for an error event."""
    data = decode(event[b"data"], dict[str, Any]) if b"data" in event else None
    if data is not None and event.get(b"event") == b"error":
        raise Refused(data.get("Status", 0), data.get("Error", ""))
    return event.get(b"id", b"").decode(errors="replace"), data


def _is_past(index: str, other: str, *, is_heartbeat: bool) -> bool:
    """Whether all changes up to ``other`` came before the event at ``index``."""
    with parsing_response():
        return int(index) > int(other) or (is_heartbeat and index == other)


def _is_final(status: int) -> bool:
    return status < 500 and status != 429


def _events(lines: Iterator[bytes]) -> Iterator[dict[bytes, bytes]]:
    """The fields of each complete server-sent event that has data or an ID."""
    fields: dict[bytes, bytes] = {}
    for line in lines:
        if line != b"\n":
            name, _, value = line.rstrip(b"\n").partition(b": ")
            fields[name] = value
            continue
        if b"data" in fields or b"id" in fields:
            yield fields
        fields = {}
