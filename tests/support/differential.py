"""The same requests to two agents; the answers must be the same but for what differs by nature.

A story is a list of steps played to both agents in order. What an agent makes up (ids, indexes,
instants, hashes) is numbered in order of appearance, for each agent by itself: two answers are
equal when they use equal things in equal places. Of an error, only the phrases that clients match
are compared. Where ``todays_consul.py`` lists a case, its answer replaces that of 1.8.7.

This module knows nothing of either agent but its base URL; stories are data.
"""

from __future__ import annotations

import difflib
import gzip
import json
import re
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from support.error_wording import gist, without_wording
from support.todays_consul import NEWER_HEADERS, Answer, as_in_1_8, expected

UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}", re.IGNORECASE)
INSTANT = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
INDEX_NAMES = {"CreateIndex", "ModifyIndex", "PrimaryModifyIndex", "Index"}
OPAQUE_NAMES = {
    "Hash", "RootCert", "IntermediateCerts", "SigningKeyID",
    "CertPEM", "PrivateKeyPEM", "SerialNumber",
}  # fmt: skip
FINGERPRINT = re.compile(r"([0-9a-f]{2}:){19}[0-9a-f]{2}")
OWN_NODE = "n1"
"""What the agents that are compared call themselves."""

UNORDERED = {"Date", "Content-Length", "Transfer-Encoding", "Connection"}
"""Headers that are not compared, because framing may differ."""

TOKEN_HEADERS = {"X-Consul-Token", "Authorization"}

TIMEOUT = 20.0


@dataclass(frozen=True)
class Step:
    """One request. ``{name}`` in path, body and headers stands for what an earlier step kept."""

    method: str
    path: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    keep: str = ""
    """Name under which the JSON member ``ID`` of the answer is kept for later steps; after an
    ``@`` it is the answer's index that is kept."""
    differs: str = ""
    """Why the bodies may differ; status and headers are still compared."""

    def __str__(self) -> str:
        shown = f" {self.body[:120]!r}" if self.body else ""
        extra = f" {dict(self.headers)}" if self.headers else ""
        return f"{self.method} {self.path}{shown}{extra}"


@dataclass(frozen=True)
class Story:
    """Steps that belong together."""

    name: str
    steps: tuple[Step, ...]
    free_indexes: str = ""
    """Why records may have other indexes than theirs; empty when they may not."""


@dataclass(frozen=True)
class Received:
    """A response as it came."""

    status: int
    """0 when the connection ended without an answer."""
    headers: tuple[tuple[str, str], ...]
    body: bytes


def ask(base_url: str, step: Step) -> Received:
    """Send ``step`` as it stands, byte for byte, on a connection of its own."""
    parts = urlsplit(base_url)
    lines = [f"{step.method} {step.path} HTTP/1.1", "Host: agent", "Connection: close"]
    lines += [f"{name}: {value}" for name, value in step.headers.items()]
    if step.body is not None and "Transfer-Encoding" not in step.headers:
        lines.append(f"Content-Length: {len(step.body)}")
    message = ("\r\n".join(lines) + "\r\n\r\n").encode() + (step.body or b"")
    with socket.create_connection((parts.hostname, parts.port), timeout=TIMEOUT) as connection:
        with suppress(ConnectionError):  # refused before it was all sent; an answer may be there
            connection.sendall(message)
        return _parsed(b"".join(_received(connection)))


def _received(connection: socket.socket) -> Iterator[bytes]:
    """What comes until the end, be it orderly or not."""
    try:
        yield from iter(lambda: connection.recv(65536), b"")
    except ConnectionResetError:
        return


def _parsed(data: bytes) -> Received:
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode().split("\r\n")
    headers = tuple((name, value) for name, _, value in (line.partition(": ") for line in lines))
    if ("Transfer-Encoding", "chunked") in headers:
        body = _dechunked(body)
    if ("Content-Encoding", "gzip") in headers:
        body = gzip.decompress(body)
    status = int(first.split()[1]) if first else 0
    return Received(status, headers, body)


def _dechunked(body: bytes) -> bytes:
    parts = []
    while body:
        size, _, body = body.partition(b"\r\n")
        length = int(size, 16)
        parts.append(body[:length])
        body = body[length + 2 :]
    return b"".join(parts)


class Masks:
    """Numbers the values that one agent generated."""

    def __init__(self, *, free_indexes: bool) -> None:
        self.kept: dict[str, str] = {}
        self.free_indexes = free_indexes
        self._seen: dict[str, dict[str, str]] = {}

    def name(self, kind: str, value: str) -> str:
        """``value`` by its order of appearance among its kind."""
        names = self._seen.setdefault(kind, {})
        return names.setdefault(value.lower(), f"<{kind} {len(names) + 1}>")

    def text(self, text: str) -> str:
        """``text`` without the values that its agent generated."""
        text = UUID.sub(lambda found: self.name("id", found.group()), text)
        text = FINGERPRINT.sub(lambda found: self.name("fingerprint", found.group()), text)
        text = INSTANT.sub("<instant>", text)
        return ADDRESS.sub("<address>", text)

    def value(self, value: Any, name: str = "") -> Any:
        """A JSON value without what its agent generated; members stay in their order."""
        if isinstance(value, dict):
            if value.get("Node") == OWN_NODE and "TaggedAddresses" in value:
                # written once or twice while it starts
                value = {key: part for key, part in value.items() if key not in INDEX_NAMES}
            value = _without_probe_output(_without_server_port(value))
            if "ProtocolCur" in value:  # a member, whose ports are its own
                tags = {key: part for key, part in value["Tags"].items() if "port" not in key}
                value = {**value, "Port": 0, "Tags": tags}
            if all(map(_is_texts, value.values())):
                # services with their tags, which Consul prints in the order of a Go map
                value = {key: sorted(part) for key, part in value.items()}
            return {self.text(key): self.value(part, key) for key, part in value.items()}
        if isinstance(value, list):
            return [self.value(part, name) for part in _in_order(value)]
        if isinstance(value, str):
            return "<opaque>" if name in OPAQUE_NAMES else self.text(value)
        if name in OPAQUE_NAMES and value:
            return "<opaque>"
        if name in INDEX_NAMES and isinstance(value, int) and value:
            if self.free_indexes:
                return "<index>"
            return self.name("index", str(value))
        return value


def _without_server_port(value: dict[str, Any]) -> dict[str, Any]:
    for name, port in (("Service", "Port"), ("ServiceName", "ServicePort")):
        if value.get(name) == "consul" and port in value:
            return {**value, port: 0}
    return value


def _without_probe_output(value: dict[str, Any]) -> dict[str, Any]:
    """A failing TCP check has no output until its first run, which is at a random time."""
    if value.get("Type") == "tcp" and value.get("Status") == "critical" and value.get("Output"):
        return {**value, "Output": ""}
    return value


def _in_order(value: list[Any]) -> list[Any]:
    """Coordinates and members sorted, as Consul writes both in the order of a Go map."""
    if all(isinstance(part, dict) and "Coord" in part for part in value):
        return sorted(value, key=lambda part: (part["Node"], part["Segment"]))
    if all(isinstance(part, dict) and "AccessorID" in part for part in value):
        return sorted(value, key=lambda part: part["Description"])  # Consul's: by their secrets
    if all(isinstance(part, dict) and "ProtocolCur" in part for part in value):
        return sorted(value, key=lambda part: part["Name"])
    return value


def _is_texts(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(part, str) for part in value)


def shown(received: Received, masks: Masks, *, with_body: bool) -> list[str]:
    """``received`` as comparable lines."""
    lines = [f"status {received.status}"]
    # later versions explain an unknown path; the answer to HEAD has only the type of that text
    explained = received.status == 404 and (
        received.body.startswith((b"Invalid URL path: ", b"no such endpoint", b"no endpoint at"))
        or not (received.body or "Vary" in dict(received.headers))
    )
    with_body = with_body and not explained
    for name, value in received.headers:
        if name in UNORDERED or name in NEWER_HEADERS or (explained and name == "Content-Type"):
            continue
        if name == "X-Consul-Index":
            value = "<index>"
        elif name in {"X-Consul-Lastcontact", "Age"}:
            value = "<opaque>"
        elif received.status >= 400 and value == "application/octet-stream":
            value = "text/plain; charset=utf-8"  # Consul quotes control characters unescaped
        lines.append(f"{name}: {masks.text(value)}")
    if with_body:
        lines += _body_lines(received, masks)
    return lines


def _body_lines(received: Received, masks: Masks) -> list[str]:
    try:
        value = without_wording(as_in_1_8(json.loads(received.body)))
    except ValueError:
        text = received.body.decode("utf-8", "backslashreplace")
        return (gist(text) if received.status >= 400 else masks.text(text)).splitlines(True)
    compact = not received.body.endswith(b"\n")
    return [
        "compact json" if compact else "indented json",
        *json.dumps(masks.value(value), indent=1).splitlines(),
    ]


class StoryRun:
    """One telling of one story to one agent."""

    def __init__(self, base_url: str, story: Story) -> None:
        self.base_url = base_url
        self._masks = Masks(free_indexes=bool(story.free_indexes))
        self.listed: Answer | None = None
        """The answer that the table of differences has for the last step of :meth:`expect`."""

    def expect(self, step: Step) -> list[str]:
        """Play ``step`` to Consul 1.8.7, and return today's Consul's comparable answer."""
        sent = self._filled(step)

        def send(method: str, path: str, body: bytes | None) -> Received:
            if (method, path) == (sent.method, sent.path):
                return ask(self.base_url, sent)
            tokens = {name: text for name, text in sent.headers.items() if name in TOKEN_HEADERS}
            return ask(self.base_url, Step(method, path, body, tokens))

        answer = expected(sent.method, sent.path, sent.body, send)
        self.listed = answer if isinstance(answer, Answer) else None
        if isinstance(answer, Answer):
            self._keep(step, Received(answer.status, (), b""))
            return _listed_lines(answer)
        self._keep(step, answer)
        return shown(answer, self._masks, with_body=not step.differs)

    def step(self, step: Step, listed: Answer | None = None) -> list[str]:
        """Play ``step``, and return the comparable answer, which may be the ``listed`` one."""
        received = ask(self.base_url, self._filled(step))
        self._keep(step, received)
        if listed and listed.matches(received):
            return _listed_lines(listed)
        return shown(received, self._masks, with_body=not step.differs)

    def _filled(self, step: Step) -> Step:
        path, body, headers = step.path, step.body, step.headers
        for name, value in self._masks.kept.items():
            path = path.replace(f"{{{name}}}", value)
            headers = {key: text.replace(f"{{{name}}}", value) for key, text in headers.items()}
            body = body.replace(f"{{{name}}}".encode(), value.encode()) if body else body
        return Step(step.method, path, body, headers)

    def _keep(self, step: Step, received: Received) -> None:
        kept = self._masks.kept
        if step.keep.startswith("@"):
            kept[step.keep[1:]] = dict(received.headers).get("X-Consul-Index", "none")
        elif step.keep:
            try:
                kept[step.keep] = json.loads(received.body)["ID"]
            except ValueError, KeyError, TypeError:
                kept[step.keep] = "nothing-was-kept"


def _listed_lines(answer: Answer) -> list[str]:
    return [f"status {answer.status}", f"as listed for today's Consul: {answer.pattern}"]


def differences(story: Story, ours: str, theirs: str) -> list[str]:
    """What ``ours`` answers otherwise than ``theirs``, as a diff a step; empty when nothing."""
    left, right = StoryRun(theirs, story), StoryRun(ours, story)
    found: list[str] = []
    has_fired = False
    for step in story.steps:
        if has_fired and step.path.startswith("/v1/event/list"):
            time.sleep(0.5)  # Consul delivers an event after its response, or never if filtered
        has_fired = step.path.startswith("/v1/event/fire/")
        wanted, got = left.expect(step), right.step(step, left.listed)
        if wanted != got:
            found.append(f"--- {step}")
            found += difflib.unified_diff(wanted, got, "theirs", "ours", n=1, lineterm="")
    return found
