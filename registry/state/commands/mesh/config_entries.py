"""Config entry writes, validated so that every discovery chain still compiles."""

from __future__ import annotations

from functools import cache, partial
from typing import Final

from msgspec import json
from msgspec.structs import replace

from lictor.connect.discovery.compiler import NoSubset
from lictor.connect.discovery.config_entries import (
    INTENTIONS,
    KIND_OF,
    WILDCARD,
    IngressGateway,
    ProxyDefaults,
    ServiceDefaults,
    links,
)
from lictor.connect.discovery.gateway_entries import API_GATEWAY
from lictor.registry.config_entries.as_written import bare
from lictor.registry.config_entries.verbatim import verbatim_of, without_verbatim
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.format_version import Since
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions, SourceIntention
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.mesh_config import INGRESS, TERMINATING, chain_of
from lictor.registry.state.permissions.entries import require_entry_write
from lictor.registry.state.permissions.in_flight import Claim, InFlight
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.view import View

from . import jwt_providers, virtual_ips
from .intentions import intention_claims
from .route_age import put_as_youngest, put_with_age

ROUTED = frozenset(
    {"proxy-defaults", "service-defaults", "service-resolver", "service-router", "service-splitter"}
)
"""The kinds that affect discovery chains."""
GATEWAYS = (API_GATEWAY, INGRESS, TERMINATING)
"""The kinds that must not share a name."""

LOCAL = "dc1"
"""The datacenter in which chains are validated; the choice does not affect validity."""


CHAIN: Final = 8
"""Changes that take as long as checking one discovery chain."""


def _named(write: SetConfigEntry | DeleteConfigEntry) -> tuple[str, str]:
    """The kind and name of the entry."""
    if isinstance(write, SetConfigEntry):
        return KIND_OF[type(write.entry)], write.entry.name
    return write.kind, write.name


def _claims(_state: State, _: InFlight, write: SetConfigEntry | DeleteConfigEntry) -> list[Claim]:
    kind, name = _named(write)
    entry = write.entry if isinstance(write, SetConfigEntry) else None
    return [(("entry", (kind, name.lower())), entry)]


def _weight(state: State, write: SetConfigEntry | DeleteConfigEntry) -> int:
    (kind, name), entries = _named(write), state.config_entries
    if kind == "proxy-defaults":
        chains = max(len(entries.rows), len(entries.entries("link")))
        return CHAIN * chains + len(state.services.rows)
    checked = list(entries.by("link", name.lower()))
    if isinstance(write, SetConfigEntry) and kind == INGRESS:
        checked.append(write.entry)
    chains = sum(len(links(row)) if isinstance(row, IngressGateway) else 1 for row in checked)
    wildcard = len(state.services.rows) if kind == TERMINATING else 0  # virtual IPs
    return CHAIN * chains + wildcard


_entry_write: Final = partial(
    command,
    acl=require_entry_write,
    consul_owns=consul_owned.CONFIG_ENTRIES,
    claims=_claims,
    weight=_weight,
    audit=Audit(former_targets=lambda write: ["/".join(("config-entries", *_named(write)))]),
)


@_entry_write(timing="entry-set", growth=growth.of_config_entry)
def set_entry(tx: Transaction, command: SetConfigEntry) -> bool:
    """Write an entry; return whether the CAS index matched.

    Raises:
        Refused: a discovery chain or a gateway would become invalid.
    """
    entry = command.entry
    key = (KIND_OF[type(entry)], entry.name.lower())
    old = tx.state.config_entries.rows.get(key)
    if not _cas_matches(tx.state, old, command):
        return False
    if (
        isinstance(entry, ServiceDefaults)
        and isinstance(old, ServiceDefaults)
        and not command.restores
    ):
        entry = with_same_protocol(entry, old)
    if not command.as_written:
        entry = _as_before(entry, old)
    if old is not None and verbatim_of(old) and not command.exact:  # as an old log compares
        same = _with_indexes(old, entry)
        entry = same if without_verbatim(same) == entry else entry
    check_name(tx, key[0], entry.name)
    jwt_providers.check_references(tx, entry)
    if command.exact and _is_printed_differently(entry, old):
        tx.put(tx.state.config_entries, entry, anew=True)
    else:
        (put_with_age if command.restores else put_as_youngest)(tx, tx.state.config_entries, entry)
    _check(tx, key, entry)
    virtual_ips.follow_entry(tx, old, entry)
    return True


def with_same_protocol(entry: ServiceDefaults, old: ServiceDefaults) -> ServiceDefaults:
    """If both omit the protocol, it keeps its meaning: writing an entry again changes nothing."""
    if entry.protocol or old.protocol:
        return entry
    return replace(entry, inherits_protocol=old.inherits_protocol)


def _is_printed_differently(entry: AnyConfigEntry, old: AnyConfigEntry | None) -> bool:
    """Equal defaults can differ: 1 equals ``true``, and an empty block equals an absent one."""
    if old is None or not isinstance(entry, ServiceDefaults | ProxyDefaults):
        return False
    return json.encode(entry, order="sorted") != json.encode(
        _with_indexes(old, entry), order="sorted"
    )


def _with_indexes[E: AnyConfigEntry](old: E, entry: E) -> E:
    """``old`` with the indexes of ``entry``, for comparing the two."""
    return replace(old, create_index=entry.create_index, modify_index=entry.modify_index)


def _as_before[E: AnyConfigEntry](entry: E, old: E | None) -> E:
    """``old``, if a server without the parts that mean nothing finds ``entry`` unchanged."""
    if old is None:
        return entry
    same = _with_indexes(old, entry)
    return same if same == entry or bare(same) == entry else entry


@_entry_write(timing="entry-delete", growth=None)
def delete_entry(tx: Transaction, command: DeleteConfigEntry) -> bool:
    """Delete an entry; return whether the CAS index matched.

    Raises:
        Refused: a discovery chain or a gateway would become invalid.
    """
    if command.kind == INTENTIONS:
        if not _cas_matches(tx.state, tx.state.intentions.rows.get(command.name.lower()), command):
            return False
        tx.delete(tx.state.intentions, command.name.lower())
        return True
    key = (command.kind, command.name.lower())
    old = tx.state.config_entries.rows.get(key)
    if not _cas_matches(tx.state, old, command):
        return False
    if old is not None:
        if command.kind == jwt_providers.KIND:
            jwt_providers.check_unused(tx, old.name)
        tx.delete(tx.state.config_entries, key)
        _check(tx, key, old)
        virtual_ips.follow_entry(tx, old, None)
    return True


@command(
    acl=lambda acl, write: acl.require_intentions(write.entry.name, write.entry.ns),
    growth=growth.of_intentions,
    consul_owns=consul_owned.INTENTIONS,
    timing="intention",
    claims=lambda _state, _, write: intention_claims(
        write.entry.name, write.entry.ns, write.entry.sources
    ),
    audit=Audit(former_targets=lambda write: [f"intentions/{write.entry.name}"]),
)
def set_intentions(tx: Transaction, command: SetServiceIntentions) -> bool:
    """Replace all intentions of one destination; return whether the CAS index matched.

    An intention for an existing source keeps its ID and other legacy fields, unless a past
    revision is restored.

    Raises:
        Refused: a restored ID has since moved to another destination.
    """
    entry = command.entry
    old = tx.state.intentions.rows.get(entry.name.lower())
    if not _cas_matches(tx.state, old, command):
        return False
    jwt_providers.check_references(tx, entry)
    if command.restores:
        _check_ids(tx.state, entry, old)
    else:
        known = {(rule.ns.lower(), rule.name.lower()): rule for rule in old.sources} if old else {}
        now = tx.state.time if recorded_format(tx.state) >= Since.INTENTION_TIMES else 0
        sources = tuple(
            _succeed(known.get((rule.ns.lower(), rule.name.lower())), rule, now)
            for rule in entry.sources
        )
        entry = replace(entry, sources=sources)
    tx.put(tx.state.intentions, entry if command.as_written else _as_before(entry, old))
    return True


def _check_ids(state: State, entry: ServiceIntentions, old: ServiceIntentions | None) -> None:
    for rule in metered(entry.sources):
        if any(other is not old for other in state.intentions.by("id", rule.legacy_id)):
            raise Refused(
                f"the intention {rule.legacy_id} has another destination; move or delete it"
            )


def _succeed(old: SourceIntention | None, rule: SourceIntention, now: int) -> SourceIntention:
    """``rule`` with the legacy fields of ``old``, which it replaces.

    ``now`` is the time of a creation or a change, in nanoseconds; 0 if none is to be stored.
    """
    if old is None:
        return replace(rule, legacy_create_time=now, legacy_update_time=now) if now else rule
    rule = replace(
        rule,
        legacy_id=old.legacy_id,
        legacy_meta=old.legacy_meta,
        legacy_create_time=old.legacy_create_time,
        legacy_update_time=old.legacy_update_time,
    )
    is_same = replace(rule, namespace=old.namespace, partition=old.partition) == old
    return rule if is_same or not now else replace(rule, legacy_update_time=now)


def _cas_matches(
    state: State,
    old: AnyConfigEntry | None,
    write: SetConfigEntry | DeleteConfigEntry | SetServiceIntentions,
) -> bool:
    if write.unchanged_since:
        return old is not None and max(old.modify_index, state.restored_at) <= write.unchanged_since
    return write.cas is None or (old.modify_index if old else 0) == write.cas


def check_name(tx: Transaction, kind: str, name: str) -> None:
    """Refuse a gateway with the name of one of another kind: services are linked by name."""
    for other in GATEWAYS if kind in GATEWAYS else ():
        if other != kind and (other, name.lower()) in tx.state.config_entries.rows:
            raise Refused(f"{other}/{name} exists; give the {kind} another Name")


def _check(tx: Transaction, key: tuple[str, str], entry: AnyConfigEntry) -> None:
    """Refuse the change if it would break something that depends on ``entry``."""
    kind, name = key
    view = View(tx.state)
    if kind not in ROUTED:
        if isinstance(entry, IngressGateway):
            check_gateway(view, tx.state.config_entries.rows.get(key))
        return
    table = tx.state.config_entries
    if isinstance(entry, ProxyDefaults):
        affected = {link.lower(): link for row in table.rows.values() for link in links(row)}
    else:
        affected = _dependents(tx, entry.name)
    affected.pop(WILDCARD, None)
    for service in sorted(affected, key=lambda service: (service != name, service)):
        _check_chain(view, affected[service], changed=key)
    gateways = {
        row.name: row
        for service in affected
        for row in table.by("link", service.lower())
        if isinstance(row, IngressGateway)
    }
    for _, row in sorted(gateways.items()):
        check_gateway(view, row, service_changed=True)


def _check_chain(view: View, service: str, *, changed: tuple[str, str]) -> None:
    """Refuse a chain that does not compile since the entry ``changed`` was written or deleted."""
    try:
        chain_of(view, service, datacenter=LOCAL)
    except Refused as error:
        cause = error.__cause__
        if isinstance(cause, NoSubset) and changed == ("service-resolver", cause.service.lower()):
            raise Refused(
                f'{cause.used_by} uses the subset "{cause.subset}" of "{cause.service}", which '
                "would no longer exist; change or delete that entry first"
            ) from cause
        raise


def _dependents(tx: Transaction, name: str) -> dict[str, str]:
    """``name`` and every service whose chain may include it, by lower-cased name."""
    table = tx.state.config_entries
    found: dict[str, str] = {}
    waiting = [name]
    while waiting:
        service = waiting.pop()
        key = service.lower()
        if key in found:
            continue
        found[key] = service
        waiting += [row.name for row in table.by("link", key) if KIND_OF[type(row)] in ROUTED]
    return found


def check_gateway(
    view: View, entry: AnyConfigEntry | None, *, service_changed: bool = False
) -> None:
    """Refuse a listener whose protocol differs from that of a service behind it.

    With ``service_changed``, a service behind a TCP listener may have any protocol.
    """
    if not isinstance(entry, IngressGateway):
        return
    protocol_of = cache(lambda name: chain_of(view, name, datacenter=LOCAL).protocol)
    for listener in entry.listeners or ():
        if service_changed and listener.protocol == "tcp":
            continue
        for service in listener.services or ():
            if service.name == WILDCARD:
                continue
            protocol = protocol_of(service.name)
            if protocol != listener.protocol:
                raise Refused(
                    f"the listener on port {listener.port} has the Protocol "
                    f'"{listener.protocol}", but its service "{service.name}" has "{protocol}"; '
                    "change the listener or the service-defaults"
                )
