"""Changes imported mesh records so that they allow no more than they do in Consul. Pure.

The changes are ordinary settings, so every data plane enforces them, also after the finish.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, assert_never

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import (
    GLOBAL,
    INTENTIONS,
    WILDCARD,
    EnvoyExtension,
)
from lictor.connect.discovery.gateway_entries import HTTPRule
from lictor.connect.intentions.jwt_config import ClaimVerification, ProviderReference
from lictor.connect.intentions.match import DEFAULT_NS, precedence
from lictor.registry.config_entries.intentions import CONSUL
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import RegistryError
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import ServiceIntentions, SourceIntention, destination_key
from lictor.registry.snapshots.consul.acl import DENY_ALL
from lictor.registry.snapshots.consul.deviations import Closure, Path, Widening
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

MARK: Final = DENY_ALL.name
"""The name of all that is added to a record."""

_NO_INSTANCE: Final = {"Filter": f'Service.ID == "{MARK}" and Service.ID != "{MARK}"'}
_GATEWAYS: Final = ("api", "ingress", "mesh", "terminating")
_GUARDS: Final = tuple(
    EnvoyExtension(name=MARK, required=True, arguments=arguments)
    for arguments in (
        None,
        {"Listener": "outbound"},
        *({"ProxyType": f"{each}-gateway"} for each in _GATEWAYS),
    )
)
"""A proxy denies the traffic for which it cannot run a required extension."""


def close(imported: State, losses: Iterable[Loss]) -> None:
    """Apply the closure of each of ``losses`` that has one."""
    widenings = (each for each in metered(losses) if isinstance(each, Widening))
    # inner parts first, because a closure may remove them
    for each in sorted(widenings, key=lambda each: -len(each.path)):
        try:
            _close(imported, each)
        except RegistryError:  # no entry can have its name; a failure would keep the old copies
            _guard(imported, "proxy-defaults", GLOBAL)


def _close(state: State, found: Widening) -> None:
    name = found.name.partition("/")[2]
    match found.closure:
        case Closure.STRICT:
            _edit(state, found, lambda entry: replace(entry, mutual_tls_mode="strict"))
        case Closure.REQUIRE_EXTENSION:
            _edit(state, found, lambda extension: replace(extension, required=True))
        case Closure.REFUSE_CLAIM:
            _edit(state, found, _unsatisfiable)
        case Closure.EMPTY_RULE:
            _edit(state, found, lambda rule: HTTPRule(matches=rule.matches))
        case Closure.NO_INSTANCES:
            _resolve_to_nothing(state, name)
        case Closure.STOP_PROXIES:
            _guard(state, "service-defaults", name)
        case Closure.STOP_MESH:
            _guard(state, "proxy-defaults", GLOBAL)
        case Closure.DENY_TOKENS | Closure.DENY_CALLERS:
            raise AssertionError("it is applied while the records are imported")
        case _:
            assert_never(found.closure)


def _edit(state: State, found: Widening, change: Callable[[Any], object]) -> None:
    """Change the part of a record that ``found`` names."""
    kind, _, name = found.name.partition("/")
    table: Any = state.intentions if kind == INTENTIONS else state.config_entries
    key = destination_key(name, found.namespace) if kind == INTENTIONS else (kind, name.lower())
    table.put(_changed(table.rows[key], found.path, change), index=state.index)


def _changed(value: Any, path: Path, change: Callable[[Any], object]) -> Any:
    if not path:
        return change(value)
    step, rest = path[0], path[1:]
    if isinstance(step, int):
        return (*value[:step], _changed(value[step], rest, change), *value[step + 1 :])
    return replace(value, **{step: _changed(getattr(value, step), rest, change)})


def _unsatisfiable(provider: ProviderReference) -> ProviderReference:
    """No claim is both a text and an object."""
    both = (ClaimVerification(path=path, value=MARK) for path in ((MARK,), (MARK, MARK)))
    return replace(provider, verify_claims=tuple(dict.fromkeys((*provider.verify_claims, *both))))


def deny_callers(state: State, entry: ServiceIntentions) -> None:
    """Deny the callers that ``entry`` does not list. The import has denied the others."""
    entry = state.intentions.rows.get(destination_key(entry.name, entry.ns), entry)
    if any(each.name == WILDCARD and each.ns in {DEFAULT_NS, WILDCARD} for each in entry.sources):
        return
    rank = precedence(WILDCARD, entry.name, source_ns=DEFAULT_NS, destination_ns=entry.ns)
    deny = SourceIntention(
        name=WILDCARD, action="deny", precedence=rank, type=CONSUL, description=MARK
    )
    state.intentions.put(replace(entry, sources=(*entry.sources, deny)), index=state.index)


def _resolve_to_nothing(state: State, name: str) -> None:
    """Callers do the routing, and Lictor's intentions do not stop their calls to unmoved hosts."""
    table, key = state.config_entries, name.lower()
    for kind in ("service-router", "service-splitter"):
        table.delete((kind, key), index=state.index)
    named = getattr(table.rows.get(("service-resolver", key)), "subsets", None) or ()
    subsets = dict.fromkeys([*named, MARK], _NO_INSTANCE)  # other chains may name them
    fields = {"Name": name, "DefaultSubset": MARK, "Subsets": subsets}
    resolver: Any = read_entry("service-resolver", fields)
    table.put(resolver, index=state.index)
    defaults: Any = table.rows.get(("service-defaults", key))
    if defaults is not None:  # an external service cannot have subsets
        table.put(replace(defaults, external_sni=""), index=state.index)


def _guard(state: State, kind: str, name: str) -> None:
    table = state.config_entries
    entry: Any = table.rows.get((kind, name.lower())) or read_entry(kind, {"Name": name})
    missing = tuple(each for each in _GUARDS if each not in entry.envoy_extensions)
    table.put(replace(entry, envoy_extensions=entry.envoy_extensions + missing), index=state.index)
