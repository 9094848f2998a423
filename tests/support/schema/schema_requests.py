"""Requests that schemathesis makes up from the API's own description, bent towards the state.

As they come, nearly all name a datacenter or a record that is not there, and are refused at the
start. So a part of them gets real names, and is mixed with a body that makes sense.

Invariants
    I1  No request makes an agent reach beyond loopback; scripts are not enabled in it.
    I2  No request waits for longer than a second.
"""

from __future__ import annotations

import copy
import json
import random
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from unittest import SkipTest
from urllib.parse import quote, unquote, urlencode

import hypothesis
import schemathesis
from hypothesis.errors import Unsatisfiable
from schemathesis import GenerationMode

from support.schema.schema_state import ACCESSOR, MANAGEMENT, NODE, SECRET, samples

LEAVE = "PUT /v1/agent/leave"
CLOSED = "127.0.0.1:1"

REACHED = {
    **dict.fromkeys(("tcp", "udp", "grpc", "h2ping"), CLOSED),
    **dict.fromkeys(("http", "jwksurl", "oidcdiscoveryurl", "host"), f"http://{CLOSED}/"),
}
"""Members whose text an agent connects to, and what they say instead (I1)."""

_SERVICES = ("web", "db", "web-sidecar-proxy", "gate", "consul", "*")
_DURATIONS = ("10s", "1h", "0s", "-1s", "1ns", "2562047h")
# fmt: off
NAMES: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(("service", "servicename", "serviceid", "source", "destination", "sourcename",
                     "destinationname", "destinationservicename", "target"), _SERVICES),
    **dict.fromkeys(("ttl", "interval", "timeout", "lockdelay", "expirationttl", "since",
                     "maxtokenttl", "deregistercriticalserviceafter"), _DURATIONS),
    **dict.fromkeys(("dc", "compile-dc", "datacenter"), ("dc1",)),
    **dict.fromkeys(("check", "checkid"), ("beat", "service:web", "db-alive", "serfHealth")),
    **dict.fromkeys(("state", "status"), ("passing", "warning", "critical", "any")),
    **dict.fromkeys(("node", "near"), (NODE, "far", "_agent")),
    **dict.fromkeys(("wan", "passing", "enable"), ("true", "false")),
    "name": ("web", "db", "reader", "readers", "signed", "builtin/service", "db.service.consul"),
    "accessor": (ACCESSOR,), "authmethod": ("signed",), "gateway": ("gate", "exit"),
    "key": ("app/a", "app/", "app/new"), "separator": ("/",), "tag": ("v1",),
    "entry": ("service-defaults", "service-defaults/web", "proxy-defaults/global",
              "service-resolver/db", "ingress-gateway/gate", "service-intentions/db"),
    "kind": ("default", "agent", "replication", "connect-proxy", "mesh-gateway"),
    "profile": ("heap", "goroutine", "cmdline", "profile", "trace"),
    "filter": ('Node == "far"', "Name is empty", '"v1" in Service.Tags', 'ID matches "("'),
    "by": ("source", "destination"), "action": ("allow", "deny"), "node-meta": ("a:b",),
    "format": ("text", "prometheus"), "loglevel": ("debug",), "resource": ("service", "key"),
    "access": ("read", "write"), "type": ("A", "SRV", "client", "jwt"), "transport": ("tcp",),
}
"""What is there or makes sense, by the name of a parameter or member in lower case."""
# fmt: on


@dataclass(frozen=True)
class GeneratedRequest:
    """One request."""

    method: str
    path: str
    query: tuple[tuple[str, str], ...]
    body: bytes | None
    token: str

    @property
    def target(self) -> str:
        return f"{self.path}?{urlencode(self.query, errors='surrogatepass')}".removesuffix("?")

    def __str__(self) -> str:
        token = "" if self.token == MANAGEMENT else f" as {self.token}"
        return f"{self.method} {self.target[:500]} {(self.body or b'')[:1500]!r}{token}"


def operations(document: dict[str, Any]) -> list[Any]:
    """Every operation of an OpenAPI document; the one that ends the agent is the last."""
    schema = schemathesis.openapi.from_dict({**document, "security": []})  # tokens are ours
    found = [result.ok() for result in schema.get_all_operations()]
    return sorted(found, key=lambda operation: operation.label == LEAVE)


def cases(operation: Any, mode: GenerationMode, *, seed: int, examples: int) -> list[Any]:
    """So many cases at most; none that break the description where it allows everything."""
    found = []

    @hypothesis.seed(f"{seed} {operation.label}")
    @hypothesis.settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(case=operation.as_strategy(generation_mode=mode))
    def collect(case: Any) -> None:
        found.append(case)

    with suppress(SkipTest, Unsatisfiable):
        collect()
    return found


class RequestBuilder:
    """Turns the cases of one operation into requests."""

    def __init__(self, operation: Any, rng: random.Random) -> None:
        self._method, self._path = operation.label.split()
        self._samples = samples(operation.label)
        self._rng = rng
        self._names = NAMES

    def request(self, case: Any, ids: Mapping[str, str]) -> GeneratedRequest:
        """``case`` for an agent that has chosen these ``ids``; one in five stays as it is."""
        own = [made for kind, made in ids.items() if f"/{kind}/" in self._path]
        self._names = {
            **NAMES,
            **dict.fromkeys(("session", "acquire", "release"), (ids["session"],)),
            **{kind: (ids[kind],) for kind in ("policy", "role")},
            "query": (ids["query"], "find-web"),
            "id": tuple(own or (ids["policy"],)),
        }
        bent = self._rng.random() < 0.8
        token = self._rng.choice([*[MANAGEMENT] * 18, SECRET, "unknown"]) if bent else MANAGEMENT
        path, query = self._path_of(case, bent=bent), self._query_of(case, bent=bent)
        return GeneratedRequest(self._method, path, query, self._body_of(case, bent=bent), token)

    def _path_of(self, case: Any, *, bent: bool) -> str:
        def filled(match: re.Match[str]) -> str:
            name = match[1]
            if name == "address":  # I1
                return self._rng.choice([CLOSED, "127.0.0.1:99999", "127.0.0.1:x", "[::1]:1"])
            made_up = unquote(str((case.path_parameters or {}).get(name, "")))
            text = self._real(name, made_up, chance=0.7 * bent)
            return quote(text, errors="surrogatepass")

        return re.sub(r"{(\w+)}", filled, self._path)

    def _query_of(self, case: Any, *, bent: bool) -> tuple[tuple[str, str], ...]:
        given = case.query if isinstance(case.query, Mapping) else {}
        query = [
            (name, self._real(name, _text(one), chance=0.7 * bent))
            for name, value in given.items()
            if not bent or self._rng.random() < (0.3 if name in {"dc", "filter", "stale"} else 0.7)
            for one in (value if isinstance(value, list) else [value])
        ]
        # I2: what has no digit is no duration, and may stay to be refused
        query = [pair for pair in query if pair[0] != "wait" or re.fullmatch(r"\D+", pair[1])]
        if {"index", "hash", "wait"} & given.keys():
            query.append(("wait", "2ms"))
        if self._path.startswith("/debug/"):
            query.insert(0, ("seconds", "1"))
        return tuple(query)

    def _body_of(self, case: Any, *, bent: bool) -> bytes | None:
        body = case.body
        if isinstance(body, bytes):
            return body
        if not isinstance(body, dict | list | str | int | float | None):
            if not (bent and self._samples):
                return None
            body = {}
        if bent:
            body = self._with_names(body)
            if self._samples and self._rng.random() < 0.8:
                body = self._mixed(copy.deepcopy(self._rng.choice(self._samples)), body)
        text = json.dumps(_on_loopback(body), default=_text).encode()
        return text[:-1] if bent and self._rng.random() < 0.03 else text

    def _real(self, name: str, made_up: str, *, chance: float) -> str:
        known = self._names.get(name.lower())
        return self._rng.choice(known) if known and self._rng.random() < chance else made_up

    def _with_names(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            return {key: self._with_names(inner, str(key)) for key, inner in value.items()}
        if isinstance(value, list):
            return [self._with_names(inner, name) for inner in value]
        return self._real(name, value, chance=0.6) if isinstance(value, str) else value

    def _mixed(self, sample: Any, made_up: Any) -> Any:
        """``sample`` as it is, with some members of ``made_up``, or a piece of that anywhere."""
        if isinstance(sample, dict) and "Kind" not in sample and self._rng.random() < 0.5:
            for name in sorted(sample.keys() & {"Name", "SourceName"}):  # or it is taken
                sample[name] += str(self._rng.randrange(1000))
        if self._rng.random() < 0.15:
            return sample
        chunks = [holder[key] for holder, key in _locations([made_up])]
        if isinstance(sample, dict) and isinstance(made_up, dict) and self._rng.random() < 0.6:
            chosen = self._rng.sample(list(made_up), min(len(made_up), self._rng.randint(1, 3)))
            return sample | {key: made_up[key] for key in chosen}
        holder, key = self._rng.choice(list(_locations(sample)))
        holder[key] = self._rng.choice(chunks)
        return sample


def _locations(value: Any) -> Iterator[tuple[Any, Any]]:
    """Every list or object in ``value``, with each of its keys."""
    if isinstance(value, dict | list):
        for key in list(value) if isinstance(value, dict) else range(len(value)):
            yield value, key
            yield from _locations(value[key])


def _on_loopback(body: Any) -> Any:
    body = copy.deepcopy(body)
    for holder, key in _locations(body):
        if str(key).lower() in REACHED and isinstance(holder[key], str) and holder[key]:
            holder[key] = REACHED[key.lower()]  # I1
    return body


def _text(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode("latin-1")
    return value if isinstance(value, str) else json.dumps(value, default=str)
