"""Which ACL tokens anti-entropy tries for which part of a catalog write. Pure.

The agent has authorized every change before it gets here, so a change must not depend on one token
that may since have been deleted. Each part gets a list of tokens; the first that the servers accept
is used.

The agent token is tried for the node, for node checks and for removals, never to register a
service: that would let a caller write with the agent's permissions. ``denied_failures.py`` uses it
to fail a service's check.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from lictor.registry.agent.local_state import LocalCheck, LocalState
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.records import PASSING, HealthCheck

from .removals import Entity, Kind, Removal


class SyncBatch(msgspec.Struct, frozen=True):
    """A command, and the tokens to try for it."""

    command: AnyCommand
    tokens: tuple[str | None, ...]
    """In order; empty is the default token, ``None`` the agent token."""


class _Registration(NamedTuple):
    token: str
    service_id: str


class Tokens:
    """The tokens that registered each service and check, and those of their last callers."""

    def __init__(self, local: LocalState) -> None:
        self._local = local
        self._registrations: dict[Entity, _Registration] = {}
        self._callers: dict[str, str] = {}
        """The last authorized caller's token, by service id; the node's is under ``""``."""
        self._proxies: dict[str, str] = {}
        """The token of each instance's running proxy, which is tried after the caller's."""

    def authorized(self, service_id: str, token: str, *, is_proxy: bool = False) -> bool:
        """Record that ``token`` may write an instance, or the node; return whether that is new."""
        tokens = self._proxies if is_proxy else self._callers
        is_new = tokens.get(service_id) != token
        tokens[service_id] = token
        return is_new

    def registered(self, kind: Kind, id_: str) -> None:
        """Record the token of a service or check that was just registered."""
        if kind == "service":
            self._registrations[kind, id_] = _Registration(self._local.services[id_].token, id_)
        else:
            check = self._local.checks[id_]
            self._registrations[kind, id_] = _Registration(check.token, check.record.service_id)

    def removed(self, kind: Kind, id_: str) -> Removal:
        """The removal of a service or check that was just deregistered; checks come first."""
        token, service_id = self._registrations.pop((kind, id_))
        tokens = (*self._caller(service_id), None, token, *self._service_token(service_id))
        if kind == "service":
            self._callers.pop(id_, None)
            self._proxies.pop(id_, None)
        return Removal(kind=kind, id=id_, service_id=service_id, tokens=tokens)

    def caller_of(self, service_id: str, removal: Removal | None) -> str:
        """The token in whose turn a change of an instance, or its ``removal``, is written."""
        own = (*self._caller(service_id), *self._service_token(service_id))
        tokens = own if removal is None else removal.tokens
        return next((token for token in tokens if token is not None), "")

    def of_check(self, check: LocalCheck) -> tuple[str, ...]:
        """The tokens that are tried for a service's check."""
        owner = check.record.service_id
        return check.token, *self._caller(owner), *self._service_token(owner)

    def batches(self, command: AnyCommand) -> Iterator[SyncBatch]:
        """``command`` in parts, without what was deregistered since it was planned.

        Each part has all the failing checks, so that none makes the instance look healthy.
        """
        if not isinstance(command, RegisterEntity):
            yield SyncBatch(command, (None,))
            return
        node, service = command.node, command.service
        if not command.skip_node_update:
            yield SyncBatch(RegisterEntity(node), (None,))
        checks = self._by_token(command.checks)
        failing = [it for some in checks.values() for it in some if it.status != PASSING]

        def with_failing(own: list[HealthCheck]) -> tuple[HealthCheck, ...]:
            return tuple({it.check_id: it for it in (*own, *failing)}.values())

        if service is not None and service.id in self._local.services:
            token = self._local.services[service.id].token
            own = with_failing(checks.pop(token, []))
            part = RegisterEntity(node, service, own, skip_node_update=True)
            yield SyncBatch(part, (token, *self._caller(service.id)))
        for token, others in checks.items():
            owner = others[0].service_id  # a command has the checks of one instance, or the node's
            last = self._service_token(owner) if owner else (None,)
            part = RegisterEntity(node, None, with_failing(others), skip_node_update=True)
            yield SyncBatch(part, (token, *self._caller(owner), *last))

    def _caller(self, service_id: str) -> tuple[str, ...]:
        return tuple(it[service_id] for it in (self._callers, self._proxies) if service_id in it)

    def _service_token(self, service_id: str) -> tuple[str, ...]:
        found = self._registrations.get(("service", service_id))
        return () if found is None else (found.token,)

    def _by_token(self, checks: tuple[HealthCheck, ...]) -> dict[str, list[HealthCheck]]:
        found: dict[str, list[HealthCheck]] = {}
        for check in checks:
            if (local := self._local.checks.get(check.check_id)) is not None:
                found.setdefault(local.token, []).append(check)
        return found
