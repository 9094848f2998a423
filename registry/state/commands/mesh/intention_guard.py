"""Refuses a user's write of intentions that would look right and match nothing, or be too many.

The leader checks before the log, so an old log still gives the old state. An intention that is
already stored may be written back as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final

from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD
from lictor.registry.errors import Refused
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.mesh import (
    ReplaceIntention,
    SetIntention,
    SetServiceIntentions,
)
from lictor.registry.model.records import ServiceIntentions, SourceIntention, destination_key
from lictor.registry.state.store import State

INTENTION_WRITES: Final = frozenset({SetIntention, ReplaceIntention, SetServiceIntentions})


def check_intention_write(state: State, command: object) -> None:
    """Check ``command``, if it writes intentions.

    Raises:
        Refused: a name is misspelled.
        TooLarge: the destination would have too many sources.
    """
    if isinstance(command, SetServiceIntentions):
        _check_names(state, command.entry.name, command.entry.ns, command.entry.sources)
    elif isinstance(command, SetIntention | ReplaceIntention) and command.source is not None:
        namespace = command.destination_ns if isinstance(command, ReplaceIntention) else DEFAULT_NS
        _check_names(state, command.destination, namespace, [command.source])
        stored = state.intentions.rows.get(destination_key(command.destination, namespace))
        if stored is not None:
            _check_room(stored, command.source)


def _check_room(stored: ServiceIntentions, added: SourceIntention) -> None:
    if len(stored.sources) < input_limits.SOURCES.maximum:
        return
    ends = (added.name.lower(), added.ns.lower())
    for source in stored.sources:
        is_renamed = bool(added.legacy_id) and source.legacy_id == added.legacy_id
        if is_renamed or (source.name.lower(), source.ns.lower()) == ends:
            return
    input_limits.SOURCES.check(len(stored.sources) + 1, stored.name)


def _check_names(
    state: State, destination: str, namespace: str, sources: Sequence[SourceIntention]
) -> None:
    stored = state.intentions.rows.get(destination_key(destination, namespace))
    before = {(each.name, each.ns): each for each in stored.sources} if stored else {}
    changed = [each for each in sources if not _is_same(each, before.get((each.name, each.ns)))]
    if not changed:
        return

    @cache
    def seen() -> set[str]:
        """The names in the flows: a caller need not be registered."""
        return {name for flow in state.flows.rows.values() for name in flow.pair}

    _check_characters(state, "destination", destination, seen)
    _check_namespace("destination", namespace.lower())
    for source in changed:
        _check_characters(state, "source", source.name, seen)
        _check_namespace("source", source.ns)
        _check_case(state, source.name, seen)


def _is_same(source: SourceIntention, stored: SourceIntention | None) -> bool:
    return stored is not None and (
        (source.action, source.permissions) == (stored.action, stored.permissions)
    )


def _check_characters(state: State, end: str, name: str, seen: Callable[[], set[str]]) -> None:
    if name == name.strip() and name.isprintable():
        return
    if name not in _registered_as(state, name) and name not in seen():
        raise Refused(
            f"the {end} {name!a} has white space or an invisible character, so it matches no "
            "service; remove that character"
        )


def _check_namespace(end: str, namespace: str) -> None:
    if namespace not in {DEFAULT_NS, WILDCARD}:
        raise Refused(
            f'the {end} namespace {namespace!a} matches no service; write "{DEFAULT_NS}" or "*"'
        )


def _check_case(state: State, source: str, seen: Callable[[], set[str]]) -> None:
    """Only a source needs this: a destination matches in any letter case."""
    registered = ""
    for registered in _registered_as(state, source):
        if registered == source:
            return
    if registered and source not in seen():
        raise Refused(
            f'the source "{source}" does not match the service "{registered}", because letter case '
            f'counts; write "{registered}"'
        )


def _registered_as(state: State, name: str) -> Iterator[str]:
    """The spellings of ``name`` in the catalog, one for each instance and each proxy."""
    for index in ("name", "connect"):
        for instance in state.services.entry(index, name.lower()).values():
            is_proxy = index == "connect" and instance.service.kind == "connect-proxy"
            yield (
                instance.service.proxy.destination_service_name
                if is_proxy
                else instance.service.name
            )
