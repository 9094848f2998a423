"""Watch types: the request that each makes, and the JSON that its handlers receive.

Source: Consul 1.8.7, which decodes and re-encodes each response: fields are in the order of its API
package, and a check's definition has all of its fields.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import msgspec

from lictor.client.http.messages import Query
from lictor.process.errors import Failure
from lictor.runtime.decoding import compiled

Parameters: TypeAlias = Mapping[str, Any]

SERVICE: Final[tuple[str, ...]] = (
    *("Kind", "ID", "Service", "Tags", "Meta", "Port", "Address", "TaggedAddresses", "Weights"),
    *("EnableTagOverride", "CreateIndex", "ModifyIndex", "ContentHash", "Proxy", "Connect"),
    "Locality",
)
"""The fields of a service instance, in order."""
UPSTREAM: Final = frozenset(
    {"DestinationType", "DestinationNamespace", "Datacenter", "LocalBindAddress", "Config"}
)
"""Upstream fields that are omitted when empty."""
DEFINITION: Final = {
    "Interval": "0s",
    "Timeout": "0s",
    "DeregisterCriticalServiceAfter": "0s",
    "HTTP": "",
    "Header": None,
    "Method": "",
    "Body": "",
    "TLSSkipVerify": False,
    "TCP": "",
}
"""The defaults of a check's definition."""


class Entry(msgspec.Struct, frozen=True, rename="pascal"):
    """A key, with its fields in the order that Consul's handlers receive."""

    key: str
    create_index: int = 0
    modify_index: int = 0
    lock_index: int = 0
    flags: int = 0
    value: str | None = None
    session: str = ""


@dataclass(frozen=True)
class View:
    """The target of a watch."""

    kind: str
    path: str
    query: Query
    shape: Callable[[bytes], Any]
    """Converts a response body for handlers; raises msgspec.DecodeError if it is malformed."""
    by_hash: bool = False
    """Whether the endpoint blocks on a content hash instead of an index."""


@dataclass(frozen=True)
class Plan:
    """The definition of a watch type."""

    takes: frozenset[str]
    """The accepted parameters."""
    ask: Callable[[Parameters], tuple[str, Query]]
    """Path and query from the parameters."""
    shape: Callable[[bytes], Any] = msgspec.json.decode
    needs: str = ""
    """The required parameter, if any."""


def view_of(kind: str, parameters: Parameters) -> View:
    """The target of a watch of type ``kind`` with ``parameters``.

    Raises:
        Failure: the type is unknown, or the parameters are invalid for it.
    """
    plan = PLANS.get(kind)
    if plan is None:
        raise Failure(f'there is no watch of the type "{kind}"; `lictor watch -h` lists the types')
    if plan.needs and not parameters.get(plan.needs):
        raise Failure(f'a watch of the type {kind} needs "{plan.needs}"')
    if extra := [name for name in parameters if name not in plan.takes]:
        raise Failure(f"a watch of the type {kind} does not take: {', '.join(extra)}")
    path, query = plan.ask(parameters)
    if expression := parameters.get("filter"):
        query = {**query, "filter": expression}
    return View(kind, path, query, plan.shape, by_hash=kind == AGENT_SERVICE)


def _entries(body: bytes) -> Any:
    return [
        msgspec.to_builtins(one) for one in msgspec.json.decode(body, type=compiled(list[Entry]))
    ]


def _entry(body: bytes) -> Any:
    return _entries(body)[0]


class _Event(msgspec.Struct):
    """What a watch needs of an event."""

    id: str = msgspec.field(name="ID")


def _events(body: bytes) -> Any:
    msgspec.json.decode(body, type=compiled(list[_Event]))  # refuses any other answer
    return msgspec.json.decode(body)


def _checks(body: bytes) -> Any:
    return [_check(one) for one in msgspec.json.decode(body, type=list[dict[str, Any]])]


def _check(check: dict[str, Any]) -> dict[str, Any]:
    return {**check, "Definition": {**DEFINITION, **(check.get("Definition") or {})}}


def _health(body: bytes) -> Any:
    found = msgspec.json.decode(body, type=list[dict[str, Any]])
    return [
        {
            **one,
            "Service": _service(one.get("Service") or {}),
            "Checks": [_check(check) for check in one.get("Checks") or ()],
        }
        for one in found
    ]


def _local(body: bytes) -> Any:
    return _service(msgspec.json.decode(body, type=dict[str, Any]))


def _service(service: dict[str, Any]) -> dict[str, Any]:
    ordered = {name: service[name] for name in SERVICE if name in service}
    proxy = service.get("Proxy") or {}
    if upstreams := proxy.get("Upstreams"):
        shown = [
            {name: value for name, value in each.items() if value or name not in UPSTREAM}
            for each in upstreams
        ]
        ordered["Proxy"] = {**proxy, "Upstreams": shown}
    return ordered | {name: value for name, value in service.items() if name not in ordered}


def _ask_checks(parameters: Parameters) -> tuple[str, Query]:
    service, state = parameters.get("service"), parameters.get("state")
    if service and state:
        raise Failure('a watch of checks takes "service" or "state"; remove one of the two')
    if service:
        return f"/v1/health/checks/{service}", {}
    return f"/v1/health/state/{state or 'any'}", {}


def _ask_service(parameters: Parameters) -> tuple[str, Query]:
    passing = "1" if parameters.get("passingonly") else None
    return f"/v1/health/service/{parameters['service']}", {
        "tag": parameters.get("tag"),
        "passing": passing,
    }


AGENT_SERVICE: Final = "agent_service"
EVENT: Final = "event"
PLANS: Final = {
    "key": Plan(
        frozenset({"key"}), lambda p: (f"/v1/kv/{p['key'].removeprefix('/')}", {}), _entry, "key"
    ),
    "keyprefix": Plan(
        frozenset({"prefix"}),
        lambda p: (f"/v1/kv/{p['prefix'].removeprefix('/')}", {"recurse": ""}),
        _entries,
        "prefix",
    ),
    "services": Plan(frozenset({"filter"}), lambda _: ("/v1/catalog/services", {})),
    "nodes": Plan(frozenset({"filter"}), lambda _: ("/v1/catalog/nodes", {})),
    "service": Plan(
        frozenset({"service", "tag", "passingonly", "filter"}),
        _ask_service,
        _health,
        needs="service",
    ),
    "checks": Plan(frozenset({"service", "state", "filter"}), _ask_checks, _checks),
    EVENT: Plan(
        frozenset({"name"}), lambda p: ("/v1/event/list", {"name": p.get("name")}), _events
    ),
    AGENT_SERVICE: Plan(
        frozenset({"service_id"}),
        lambda p: (f"/v1/agent/service/{p.get('service_id', '')}", {}),
        _local,
    ),
}
