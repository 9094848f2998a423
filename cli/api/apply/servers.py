"""Asks the servers who else manages an item, and whether the writes of a plan would succeed.

An older release has neither route. The same checks then run here, on what the token may read.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from lictor import shell
from lictor.cli.api.federation import CLAIMS, Claims, probe_federation
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.errors import RegistryError
from lictor.registry.limits import input_limits
from lictor.registry.model.apply import (
    ACL_KINDS,
    ADOPTED,
    KV,
    DryRun,
    WriteProblem,
    entry_write,
    is_claimed,
)
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions

from .changes import Change, Item, acl_ids, entry_ids
from .live_state import in_datacenter, list_entries, readable_inventories
from .ownership import Claim

DRY_RUN: Final = "/v1/lictor/apply/dry-run"
CHUNK: Final = 1000
"""Keys in one request."""


class _DryRun(DryRun, frozen=True, kw_only=True):
    max_txn_bytes: int


class _Settings(msgspec.Struct, frozen=True):
    max_value: int = msgspec.field(name="KVMaxValueSize")


class _Self(msgspec.Struct, frozen=True, rename="pascal"):
    debug_config: _Settings


class Servers:
    """The checks of one plan. ``warn`` is told what could not be checked."""

    def __init__(self, agent: HTTPClient, warn: Callable[[str], None]) -> None:
        self._agent = agent
        self._warn = warn
        self.max_txn_bytes = input_limits.TXN_BODY.maximum
        with error_prefix("Error reading the inventories"):
            self._here = probe_federation(agent)
        if self._here is None:
            warn(
                "the agent or a server is of an older release, so permissions, some limits, other"
                " datacenters and whatever this token may not read are not checked"
            )

    def claims(
        self, ids: Collection[str], live: Mapping[str, Item], own: str, *, deleted: Collection[str]
    ) -> tuple[dict[str, list[Claim]], set[str]]:
        """The claims of other inventories on ``ids``, and the IDs that the token may not read.

        Raises:
            Failure: a datacenter does not answer, and may manage an entry that is to be deleted.
        """
        if self._here is None:
            return self._readable_claims(ids, live, own), set()
        claims: dict[str, list[Claim]] = {}
        with error_prefix("Error reading the inventories"):
            answers = [("", each) for each in _claims_in(self._agent, sorted(ids), own)]
        hidden = {id_ for _, each in answers for id_ in each.hidden}
        if self._here.federation and (entries := entry_ids(sorted(live.keys() & ids))):
            answers += self._elsewhere(self._here, entries, is_needed=bool(entry_ids(deleted)))
        for datacenter, answer in answers:
            for claim in answer.claims:
                found = Claim(claim.inventory, claim.created, datacenter)
                claims.setdefault(claim.id, []).append(found)
        access = acl_ids(ids)  # older servers take these for unknown entries
        return self._readable_claims(access, live, own) | claims, hidden - access

    def _readable_claims(
        self, ids: Collection[str], live: Mapping[str, Item], own: str
    ) -> dict[str, list[Claim]]:
        claims: dict[str, list[Claim]] = {}
        for each in readable_inventories(self._agent) if ids else ():
            for id_ in each.items.keys() & ids & live.keys() if each.name != own else ():
                if is_claimed(recorded := each.items[id_], live[id_].create_index):
                    claims.setdefault(id_, []).append(Claim(each.name, recorded != ADOPTED))
        return claims

    def require_primary(self) -> None:
        """Raise Failure in a secondary datacenter, whose copies of policies and roles can lag."""
        if self._here and (primary := self._here.primary_datacenter) != self._here.datacenter:
            raise Failure(
                f"Error: policies and roles belong to the primary datacenter, {primary}",
                "Put them into a folder of their own, and apply it with "
                f"-datacenter={shell.quote(primary)}.",
            )

    def _elsewhere(
        self, here: Claims, entries: list[str], *, is_needed: bool
    ) -> Iterator[tuple[str, Claims]]:
        """The claims in the datacenters that share these entries, but not the inventories."""
        with error_prefix("Error listing the datacenters"):
            names = self._agent.get("/v1/catalog/datacenters").decode(list[str])
        for name in sorted({*names, here.primary_datacenter} - {here.datacenter}):
            try:
                there = in_datacenter(self._agent, name)
                probe = probe_federation(there)  # an older release does not replicate entries
                if probe is None or probe.federation != here.federation:
                    continue
                for answer in _claims_in(there, entries, ""):
                    if answer.hidden:
                        raise AgentError(f"the token may not read {answer.hidden[0]} there")
                    yield name, answer
            except AgentError as error:
                problem = f"cannot tell which entries are managed in {name}: {error}"
                if is_needed:
                    remedy = "Pruning entries needs every datacenter, and a global token."
                    raise Failure(f"Error: {problem}", remedy) from error
                self._warn(problem)

    def dry_run(self, changes: Sequence[Change]) -> DryRun:
        """The order of the entries among ``changes``, and every write that would fail."""
        entries = [change for change in changes if change.item.kind not in {KV, *ACL_KINDS}]
        found = self._try_entries(entries) if entries else DryRun()
        keys = [
            {"Key": c.item.name, "Size": len(c.new.content) if c.new else 0, "Delete": not c.new}
            for c in changes
            if c.item.kind == KV and self._here
        ]
        problems = list(found.problems)
        if self._here is None:
            problems += self._oversized([c.new for c in changes if c.new and c.new.kind == KV])
        for start in range(0, len(keys), CHUNK):
            with error_prefix("Error checking the keys"):
                response = self._agent.post(DRY_RUN, body={"Keys": keys[start : start + CHUNK]})
                answer = response.decode(_DryRun)
            problems += answer.problems
            self.max_txn_bytes = answer.max_txn_bytes
        return DryRun(steps=found.steps, problems=tuple(problems))

    def _oversized(self, keys: Sequence[Item]) -> Iterator[WriteProblem]:
        """The values that an older agent would refuse, if the token may read its settings."""
        try:
            settings = self._agent.get("/v1/agent/self").decode(_Self).debug_config
        except AgentError:
            for key in keys:
                if len(key.content) > input_limits.KV_VALUE.maximum:
                    self._warn(f"{key.id} is larger than the default of limits.kv_max_value_size")
            return
        for key in keys:
            if (size := len(key.content)) > settings.max_value:
                error = f"it has {size} bytes; limits.kv_max_value_size is {settings.max_value}"
                yield WriteProblem(id=key.id, error=error)

    def _try_entries(self, changes: Sequence[Change]) -> DryRun:
        here, home = self._here, in_datacenter(self._agent, "")
        if here is None:
            return _dry_run_here(home, changes)
        body = {
            "Entries": [change.new.document for change in changes if change.new],
            "Delete": [f"{c.item.kind}/{c.item.name}" for c in changes if c.new is None],
        }
        with error_prefix(f"Error checking the config entries in {here.primary_datacenter}"):
            own = probe_federation(home) if self._agent.settings.datacenter else here
            if own is None or own.primary_datacenter != here.primary_datacenter:
                raise Failure(
                    f"Error: config entries would be written in the agent's datacenter, which does"
                    f" not share them with {here.datacenter}. Use an agent of {here.datacenter}."
                )
            primary = in_datacenter(self._agent, here.primary_datacenter)
            try:
                return primary.post(DRY_RUN, body=body).decode(_DryRun)
            except Refused as error:
                if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                    raise
        self._warn("the entries are too large for one request, so permissions are not checked")
        return _dry_run_here(home, changes)


def _claims_in(agent: HTTPClient, ids: Sequence[str], own: str) -> Iterator[Claims]:
    for start in range(0, len(ids), CHUNK):
        body = {"Items": ids[start : start + CHUNK], "Inventory": own}
        yield agent.post(CLAIMS, body=body).decode(Claims)


def _dry_run_here(agent: HTTPClient, changes: Sequence[Change]) -> DryRun:
    from lictor.registry.state.commands.mesh.dry_run import dry_run  # the whole state store
    from lictor.registry.state.store import State

    state = State()
    for kind in KINDS:
        try:
            documents = list_entries(agent, kind)
        except Failure as failure:
            cause = failure.__cause__
            if isinstance(cause, Refused) and cause.code is ErrorCode.UNKNOWN_ENTRY_KIND:
                continue  # the kind is newer than the agent
            raise
        for document in documents:
            with suppress(RegistryError):  # written by other rules
                entry = _entry(document)
                if isinstance(entry, ServiceIntentions):
                    state.intentions.put(entry, index=1)
                else:
                    state.config_entries.put(entry, index=1)
    writes = [
        entry_write(_entry(c.new.document))
        if c.new
        else DeleteConfigEntry(c.item.kind, c.item.name)
        for c in changes
    ]
    return dry_run(state, writes)


def _entry(document: object) -> AnyConfigEntry:
    return read_entry(*kind_of(msgspec.convert(document, dict[str, object])))
