"""Asks the servers who else manages an item, and whether the writes of a plan would succeed."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from lictor import shell
from lictor.cli.api.entry_review import DRY_RUN, OLD_AGENT
from lictor.cli.api.federation import CLAIMS, Claims, probe_federation, read_federation
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.connect.intentions.plan import Plan
from lictor.process.errors import Failure, error_prefix
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.errors import RegistryError
from lictor.registry.limits import input_limits
from lictor.registry.model.apply import (
    ACL_KINDS,
    KV,
    DryRun,
    NewDeadEnd,
    entry_write,
)
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions
from lictor.remarks import Remark

from .changes import Change, Item, entry_ids
from .live_state import in_datacenter, list_entries
from .ownership import Claim

CHUNK: Final = 1000
"""Keys in one request."""


class Preview(DryRun, frozen=True, kw_only=True):
    """The response of the dry run. That of an earlier release has no remarks."""

    max_txn_bytes: int = input_limits.TXN_BODY.maximum
    remarks: tuple[Remark, ...] | None = None
    dead_ends: tuple[NewDeadEnd, ...] = ()
    traffic: Plan | None = None


class Servers:
    """The checks of one plan. ``warn`` is told what could not be checked."""

    def __init__(self, agent: HTTPClient, warn: Callable[[str], None]) -> None:
        self._agent = agent
        self._warn = warn
        self.max_txn_bytes = input_limits.TXN_BODY.maximum
        with error_prefix("Error reading the inventories"):
            here = probe_federation(agent)
        if here is None:
            raise Failure("Error: plan and apply need an agent of Lictor, and this one is not")
        self._here = here

    def claims(
        self, ids: Collection[str], live: Mapping[str, Item], own: str, *, deleted: Collection[str]
    ) -> tuple[dict[str, list[Claim]], set[str]]:
        """The claims of other inventories on ``ids``, and the IDs that the token may not read.

        Raises:
            Failure: a datacenter does not answer, and may manage an entry that is to be deleted.
        """
        claims: dict[str, list[Claim]] = {}
        with error_prefix("Error reading the inventories"):
            answers = [("", each) for each in _claims_in(self._agent, sorted(ids), own)]
        hidden = {id_ for _, each in answers for id_ in each.hidden}
        if self._here.federation and (entries := entry_ids(sorted(live.keys() & ids))):
            answers += self._elsewhere(entries, is_needed=bool(entry_ids(deleted)))
        for datacenter, answer in answers:
            for claim in answer.claims:
                found = Claim(claim.inventory, claim.created, datacenter)
                claims.setdefault(claim.id, []).append(found)
        return claims, hidden

    def require_primary(self) -> None:
        """Raise Failure in a secondary datacenter, whose copies of policies and roles can lag."""
        if (primary := self._here.primary_datacenter) != self._here.datacenter:
            raise Failure(
                f"Error: policies and roles belong to the primary datacenter, {primary}",
                "Put them into a folder of their own, and apply it with "
                f"-datacenter={shell.quote(primary)}.",
            )

    def _elsewhere(self, entries: list[str], *, is_needed: bool) -> Iterator[tuple[str, Claims]]:
        """The claims in the datacenters that share these entries, but not the inventories."""
        here = self._here
        with error_prefix("Error listing the datacenters"):
            names = self._agent.get("/v1/catalog/datacenters").decode(list[str])
        for name in sorted({*names, here.primary_datacenter} - {here.datacenter}):
            try:
                there = in_datacenter(self._agent, name)
                if read_federation(there).federation != here.federation:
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

    def dry_run(self, changes: Sequence[Change], *, with_all_flows: bool) -> Preview:
        """The order of the entries among ``changes``, what they cause, and every failing write.

        Intentions are checked against the recent flows, or ``with_all_flows``.
        """
        entries = [change for change in changes if change.item.kind not in {KV, *ACL_KINDS}]
        found = self._try_entries(entries, "" if with_all_flows else None) if entries else Preview()
        keys = [
            {"Key": c.item.name, "Size": len(c.new.content) if c.new else 0, "Delete": not c.new}
            for c in changes
            if c.item.kind == KV
        ]
        problems = list(found.problems)
        for start in range(0, len(keys), CHUNK):
            with error_prefix("Error checking the keys"):
                response = self._agent.post(DRY_RUN, body={"Keys": keys[start : start + CHUNK]})
                answer = response.decode(Preview)
            problems += answer.problems
            self.max_txn_bytes = answer.max_txn_bytes
        return msgspec.structs.replace(found, problems=tuple(problems))

    def _try_entries(self, changes: Sequence[Change], since: str | None) -> Preview:
        here, home = self._here, in_datacenter(self._agent, "")
        body = {
            "Entries": [change.new.document for change in changes if change.new],
            "Delete": [f"{c.item.kind}/{c.item.name}" for c in changes if c.new is None],
        }
        with error_prefix(f"Error checking the config entries in {here.primary_datacenter}"):
            at_home = read_federation(home) if self._agent.settings.datacenter else here
            if at_home.primary_datacenter != here.primary_datacenter:
                raise Failure(
                    f"Error: config entries would be written in the agent's datacenter, which does"
                    f" not share them with {here.datacenter}. Use an agent of {here.datacenter}."
                )
            try:
                found = self._agent.post(DRY_RUN, {"since": since}, body=body).decode(Preview)
            except Refused as error:
                if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                    raise
            else:
                if found.remarks is None:
                    self._warn(f"the change was not checked: {OLD_AGENT}")
                return found
        self._warn("the entries are too large for one request, so only their validity is checked")
        ordered = _dry_run_here(home, changes)
        return Preview(steps=ordered.steps, problems=ordered.problems)


def _claims_in(agent: HTTPClient, ids: Sequence[str], own: str) -> Iterator[Claims]:
    for start in range(0, len(ids), CHUNK):
        body = {"Items": ids[start : start + CHUNK], "Inventory": own}
        yield agent.post(CLAIMS, body=body).decode(Claims)


def _dry_run_here(agent: HTTPClient, changes: Sequence[Change]) -> DryRun:
    """Try ``changes`` on a local copy of the entries that the token may read."""
    from lictor.registry.state.commands.mesh.dry_run import dry_run  # the whole state store
    from lictor.registry.state.store import State

    state = State()
    for kind in KINDS:
        for document in list_entries(agent, kind):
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
