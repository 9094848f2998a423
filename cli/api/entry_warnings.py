"""Reads from an agent what the warnings about a written config entry need."""

from __future__ import annotations

from contextlib import suppress
from types import GenericAlias
from typing import Any, Final

import msgspec

from lictor.cli.api.protocols import read_traffic
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery import support
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import ProxyDefaults, ServiceDefaults
from lictor.connect.proxycfg.agent_responses import (
    ChainResponse,
    ProxyDefaultsEntry,
    ServiceDefaultsEntry,
)
from lictor.connect.traffic.telemetry import Edge, ProxyStatus
from lictor.connect.xds.bootstrap import config_warnings
from lictor.process.errors import Failure, error_prefix
from lictor.registry.config_entries.warnings import (
    Read,
    Reading,
    after_write,
    before_write,
    permissions_on_tcp,
)
from lictor.registry.model.records import ServiceIntentions


class _Source(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    permissions: list[object] | None = None


class _Intentions(msgspec.Struct, frozen=True, rename="pascal"):
    """What the warnings need of an entry, whose times are not printed as they are stored."""

    name: str
    sources: tuple[_Source, ...] = ()


_LENIENT: Final[dict[type[Any], type[Any]]] = {
    ServiceDefaults: ServiceDefaultsEntry,
    ProxyDefaults: ProxyDefaultsEntry,
    ServiceIntentions: _Intentions,
}


def _read[T](agent: HTTPClient, path: str, shape: type[T]) -> T | None:
    """``None`` if there is no such entry, or the token may not read it."""
    with suppress(Failure), error_prefix("Error reading a config entry"):
        return agent.get(f"/v1/config/{path}", {"durations": "text"}).decode(shape)
    return None


def chain_of(agent: HTTPClient, service: str) -> Chain | None:
    """``None`` if the token may not read it, or the mesh is disabled."""
    with suppress(Failure), error_prefix("Error reading the discovery chain"):
        answer = agent.get(f"/v1/discovery-chain/{service}", {"durations": "text"})
        return answer.decode(ChainResponse).chain
    return None


def silent_callers(agent: HTTPClient, service: str, protocol: str = "") -> list[str]:
    """The warning for a new deny for ``service``, if the token sees an Envoy in front of it."""
    with suppress(Failure), error_prefix("Error listing the proxies"):
        if _has_envoy(agent, service):
            return support.surviving_streams(service, protocol)
    return []


def _has_envoy(agent: HTTPClient, service: str) -> bool:
    proxies = agent.get("/v1/lictor/proxies").decode(list[ProxyStatus])
    envoys = {each.service for each in proxies if each.data_plane == "envoy"}
    if not envoys or service in {"*", *envoys}:
        return bool(envoys)
    # a terminating gateway reports under its own name
    in_front = agent.get(f"/v1/catalog/connect/{service}").decode(list[dict[str, Any]])
    return any(each["ServiceName"] in envoys for each in in_front)


def read_before(agent: HTTPClient, kind: str, name: str) -> Any:
    """What the warnings need to know of the time before a change of this entry."""
    read = before_write(kind, name)
    return read and _response(agent, read)


def of_entry(agent: HTTPClient, entry: object, before: object) -> list[str]:
    """The warnings for ``entry``. ``before`` is from :func:`read_before`."""
    found = _evaluate(agent, after_write(entry, before))
    if isinstance(entry, ProxyDefaults):
        found += config_warnings(entry.config or {})
    return found


def of_permissions(agent: HTTPClient, kind: str, name: str) -> list[str]:
    """The warnings about HTTP permissions, after this entry was written or deleted."""
    return _evaluate(agent, permissions_on_tcp(kind, name))


def _evaluate(agent: HTTPClient, reading: Reading[list[str]]) -> list[str]:
    response = None
    while True:
        try:
            read = reading.send(response)
        except StopIteration as stop:
            return list(stop.value)
        response = _response(agent, read)


def _response(agent: HTTPClient, read: Read) -> Any:
    if read.kind in {ProxyStatus, Edge}:
        with suppress(Failure), error_prefix("Error reading the reports of the proxies"):
            if read.kind is Edge:
                return read_traffic(agent, read.name).edges
            return agent.get("/v1/lictor/proxies").decode(list[ProxyStatus])
        return None
    if read.kind is Chain:
        return chain_of(agent, read.name)
    if read.name:
        return _read(agent, f"{read.kind_name}/{read.name}", _LENIENT.get(read.kind, read.kind))
    shape: Any = GenericAlias(list, _LENIENT.get(read.kind, read.kind))
    return _read(agent, read.kind_name, shape)
