"""Import of config entries. Each is validated as a write is, alone and with the others.

An entry that does not validate may have restricted something, so its loss could widen access.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgpack
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import (
    INTENTIONS,
    TYPE_OF,
    AnyEntry,
    IngressGateway,
    MeshSettings,
    links,
)
from lictor.connect.discovery.gateway_entries import API_GATEWAY
from lictor.registry.compat import unsupported
from lictor.registry.compat.url import quoted
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.mesh.config_entries import LOCAL, check_gateway
from lictor.registry.state.mesh_config import INGRESS, chain_of
from lictor.registry.state.store import State
from lictor.registry.state.view import View

from .deviations import Closure
from .fields import Fields, Raw, fit, incomplete, left_out, one_line, scope_problems, text, texts

_BOOKKEEPING: Final = frozenset({"Hash", "CreateIndex", "ModifyIndex"})

_DERIVED_KINDS: Final = frozenset({"bound-api-gateway"})
"""Lictor binds routes to gateways when they are read."""

_RATE_LIMIT: Final = ("a rate limit is set with limits.request_limits in the servers' files", True)
_NOT_BUILT: Final = {
    "sameness-group": (unsupported.SAMENESS_GROUPS.reason, False),
    "control-plane-request-limit": _RATE_LIMIT,
    "global-rate-limit": _RATE_LIMIT,
    "rate-limit": _RATE_LIMIT,
}
"""By kind: why it is left out, and whether that could widen access."""

_SETTINGS: Final = frozenset({"mesh", "proxy-defaults", "service-defaults"})
"""Kinds with independent settings. One that is invalid does not take the others with it."""

_CHAIN: Final = ("service-router", "service-splitter", "service-resolver")
"""The kinds of a discovery chain; each may depend on those after it."""

_KEPT_WITH_UNKNOWN_FIELDS: Final = frozenset({*_SETTINGS, *_CHAIN})
"""Any other kind lets traffic in or out, and an unknown field may be its condition."""


def closure_of(kind: str) -> Closure | None:
    """What makes up for a lost restriction of an entry; ``None`` if its loss admits nobody."""
    if kind in _CHAIN:
        return Closure.NO_INSTANCES
    if kind == "service-defaults":
        return Closure.STOP_PROXIES
    if kind in _NOT_BUILT or (kind in TYPE_OF and kind not in _KEPT_WITH_UNKNOWN_FIELDS):
        return None
    return Closure.STOP_MESH


class _StoredMesh(MeshSettings, frozen=True, kw_only=True):
    name: str = ""
    meta: dict[str, str] | None = None


class ConfigEntryImporter:
    """Imports config entries, and hands those with intentions to ``intentions``."""

    def __init__(self, state: State, losses: list[Loss], intentions: Callable[[Raw], None]) -> None:
        self._state = state
        self._losses = losses
        self._intentions = intentions
        self._entries: dict[tuple[str, str], AnyEntry] = {}
        self._unsafe_gateways: dict[str, str] = {}
        """By lower-cased name: a route of the gateway that is left out."""

    def entry(self, raw: bytes) -> None:
        """A config entry, which is encoded separately as its kind and the original request."""
        named, request = _unpacked(raw, 2)
        kind, content = text(named), request[b"Entry"]
        if isinstance(content, bytes):  # proxy-defaults are encoded twice
            (content,) = _unpacked(content, 1)
        self.content(kind, content)

    def content(self, kind: str, content: Raw) -> None:
        """A config entry that is unpacked already."""
        if kind == INTENTIONS:
            self._intentions(content)
        elif kind in TYPE_OF:
            self._known(kind, texts(content))
        elif kind not in _DERIVED_KINDS:
            problem, widens = _NOT_BUILT.get(kind, ("its kind is unknown", True))
            self._lose(kind, texts(content.get(b"Name", b"")), left_out([problem]), widens=widens)

    def _known(self, kind: str, stored: Fields) -> None:
        name = stored.get("Name") or kind
        if elsewhere := scope_problems(stored):
            self._lose(kind, name, left_out(elsewhere), widens=kind == "mesh")
            self._note_gateways(kind, stored, is_elsewhere=True)
            return
        struct = _StoredMesh if kind == "mesh" else TYPE_OF[kind]
        fields, foreign, removed, unknown = fit(
            _as_body(kind, stored), struct, ignored=_BOOKKEEPING
        )
        if removed:
            _remove_emptied(fields)
        entry, problems = None, foreign + unknown
        if kind in _SETTINGS:
            entry, invalid = _valid_settings(kind, fields)
            problems += invalid
        elif not foreign and (not unknown or kind in _KEPT_WITH_UNKNOWN_FIELDS):
            try:
                entry = read_entry(kind, fields)
            except RegistryError as error:
                problems.append(one_line(error))
        if entry is None:
            self._lose(kind, name, left_out(problems + removed), widens=True)
            self._note_gateways(kind, stored)
            return
        if problems or removed:
            self._lose(kind, name, incomplete(problems + removed), widens=bool(problems))
        assert not isinstance(entry, ServiceIntentions)
        key = (kind, entry.name.lower())
        if key in self._entries:
            raise ValueError(f"the snapshot has the config entry {quoted(f'{kind}/{name}')} twice")
        self._entries[key] = replace(
            entry, create_index=stored["CreateIndex"], modify_index=stored["ModifyIndex"]
        )

    def _note_gateways(self, kind: str, route: Fields, *, is_elsewhere: bool = False) -> None:
        """Without ``route``, its requests would match other routes, which may require less."""
        if kind not in KINDS or not KINDS[kind].is_route:
            return
        for parent in route.get("Parents") or ():
            is_default = parent.get("Namespace") == "default" or not is_elsewhere
            if is_default and not scope_problems(parent):
                self._unsafe_gateways[parent["Name"].lower()] = route["Name"]

    def finish(self) -> None:
        """Store the entries that are valid together."""
        for gateway, route in self._unsafe_gateways.items():
            problem = f"other routes would take the requests of the route {quoted(route)}"
            self._remove((API_GATEWAY, gateway), problem)
        while conflicts := list(_conflicts(self._entries)):
            for key, problem in conflicts:
                self._remove(key, problem)
        self._state.config_entries.extend(list(self._entries.values()))

    def _remove(self, key: tuple[str, str], problem: str) -> None:
        if (entry := self._entries.pop(key, None)) is not None:
            self._lose(key[0], entry.name, left_out([problem]), widens=True)

    def _lose(self, kind: str, name: str, reason: str, *, widens: bool) -> None:
        self._losses.append(Loss("config entry", f"{kind}/{name}", reason, widens))


def _unpacked(raw: bytes, count: int) -> list[Any]:
    """The first ``count`` MessagePack values in ``raw``."""
    unpacker = msgpack.Unpacker(
        raw=True, strict_map_key=False, max_buffer_size=len(raw), object_pairs_hook=_map
    )
    unpacker.feed(raw)
    try:
        return [unpacker.unpack() for _ in range(count)]
    except msgpack.OutOfData as error:
        raise ValueError("a config entry ends early") from error


def _map(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """A Go map, whose keys may be structs."""
    return {key if isinstance(key, bytes) else repr(key).encode(): value for key, value in pairs}


def _as_body(kind: str, stored: Fields) -> Fields:
    """``stored`` without what Consul derives, and in the form of a write where that differs."""
    derived = {"Kind", "Status", *(["Protocol"] if kind == "proxy-defaults" else [])}
    body = {name: value for name, value in stored.items() if name not in derived}
    if kind == "jwt-provider":
        trusted = body
        for name in ("JSONWebKeySet", "Remote", "JWKSCluster", "TLSCertificates", "TrustedCA"):
            trusted = trusted.get(name) or {}
        if trusted.get("InlineBytes"):
            trusted["InlineBytes"] = b64encode(trusted["InlineBytes"].encode()).decode()
    for listener in (body.get("Listeners") or ()) if kind == INGRESS else ():
        for service in listener.get("Services") or ():
            for name in ("RequestHeaders", "ResponseHeaders"):  # Nomad sends them empty for TCP
                if not any((service.get(name) or {}).values()):
                    service.pop(name, None)
    return body


def _remove_emptied(fields: Fields) -> None:
    """Remove the failovers and listeners that have lost their last target or service."""
    if fields.get("Failover"):
        failovers = fields["Failover"].items()
        targets = ("Targets", "Service", "ServiceSubset", "Datacenters")
        fields["Failover"] = {name: each for name, each in failovers if any(map(each.get, targets))}
    if fields.get("Listeners"):
        fields["Listeners"] = [each for each in fields["Listeners"] if each.get("Services") != []]


def _valid_settings(kind: str, fields: Fields) -> tuple[AnyConfigEntry | None, list[str]]:
    """The entry with those of its settings that are valid, and the errors of the others."""
    with suppress(RegistryError):
        return read_entry(kind, fields), []
    entry, retained, problems = None, {"Name": fields.get("Name")}, []
    for name, value in fields.items():
        try:
            entry = read_entry(kind, {**retained, name: value})
        except RegistryError as error:
            problems.append(f"{name} is removed: {one_line(error)}")
        else:
            retained[name] = value
    return entry, problems


def _conflicts(entries: dict[tuple[str, str], AnyEntry]) -> Iterator[tuple[tuple[str, str], str]]:
    """The entries to remove next so that the chains compile and the gateways match them."""
    state = State()
    state.config_entries.extend(list(entries.values()))
    broken: dict[str, tuple[tuple[str, str], str]] = {}
    for service in dict.fromkeys(name for kind, name in entries if kind in _CHAIN):
        first = next((kind, service) for kind in _CHAIN if (kind, service) in entries)
        try:
            chain_of(View(state), entries[first].name, datacenter=LOCAL)
        except Refused as error:
            broken[service] = (first, one_line(error))

    def is_cause(service: str) -> bool:
        own = (entries[kind, service] for kind in _CHAIN if (kind, service) in entries)
        others = {name.lower() for entry in own for name in links(entry)} - {service}
        return others.isdisjoint(broken)

    # a chain that only leads into a broken one may compile once that is removed
    yield from (broken[service] for service in [*filter(is_cause, broken)] or broken)
    for key, entry in () if broken else entries.items():
        if isinstance(entry, IngressGateway):
            try:
                check_gateway(View(state), entry, service_changed=True)
            except Refused as error:
                yield key, one_line(error)
