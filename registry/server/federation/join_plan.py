"""The plan of a join, from the records of both datacenters and the operator's choices. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.connect.intentions.match import WILDCARD
from lictor.plurals import counted
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ANONYMOUS_ID, ACLToken, BindingRule
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.federation import PrepareACLs
from lictor.registry.model.join import JoinChoices, JoinPlan, Site
from lictor.registry.model.replication import Changes, Stream
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.queries.token_resolver import resolve_accessor
from lictor.registry.state.commands.federation.join import prepare_acls
from lictor.registry.state.commands.federation.replicated_changes import Row, changes_of
from lictor.registry.state.commands.federation.replication import TABLES
from lictor.registry.state.commands.mesh.route_age import age_of
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.view import View

from .join_acl import merge_acls
from .join_effects import Effects
from .join_merge import Merge, put
from .join_mesh import merge_mesh

COMMAND_BYTES: Final = 512 * 1024
"""Bytes after which the records for the primary go on in another log entry."""
COMMAND_TOKENS: Final = 10_000
"""Tokens that one log entry makes local."""

NAMES: Final = ("policies", "roles", "tokens", "config_entries", "intentions")
"""The tables, in an order in which a record follows those that it refers to."""

_encode: Final = msgspec.msgpack.Encoder(order="deterministic").encode


@dataclass(frozen=True, kw_only=True, repr=False)  # it has secrets
class Facts:
    """What a plan is made from."""

    here: Site
    primary: Site
    others: tuple[Site, ...] = ()
    """The other datacenters that follow the primary."""
    streams: tuple[Stream, ...]
    """Those to join."""
    ours: Changes
    """The records of those streams, and the local tokens."""
    theirs: Changes
    was_replicated: bool = False
    """Whether our ACLs came from an earlier primary."""
    replicates_tokens: bool = False
    replication_token: str | None = None
    """Its secret, if the primary does not accept it today."""
    authority: tuple[str, ...] = ()
    """What happens to the CA; empty if nothing does."""
    warnings: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()


@dataclass(frozen=True)
class Steps:
    """A plan, and how it is carried out."""

    plan: JoinPlan
    acl_imports: list[Changes]
    preparations: list[PrepareACLs]
    mesh_imports: list[Changes]
    crosses: bool
    """Whether traffic would be sent to another datacenter, which needs one trust domain first."""


def plan_join(facts: Facts, choices: JoinChoices) -> Steps:
    """Compare the datacenters, and decide what a join does."""
    here, theirs = facts.here, _state(facts.theirs)
    ours = _state(facts.ours, here.binding_rules)
    merge = Merge(ours, theirs, _state(facts.theirs), here.name, choices)
    prepare = None
    if "acl" in facts.streams:
        keeps_global = choices.tokens == "global" or (facts.was_replicated and not choices.tokens)
        prepare = merge_acls(merge, keeps_global=keeps_global)
    if "mesh" in facts.streams:
        merge_mesh(merge)
    effects = Effects()
    effects.add(here, ours, _afterwards(facts, merge.merged, prepare), callers=here.services)
    federated = (facts.primary, *facts.others)
    callers = {service for site in federated for service in site.services}
    for site in federated if merge.written else ():
        effects.add(site, theirs, merge.merged, callers=callers)
    problems = (*facts.problems, *_bad_choices(merge, facts), *_bad_token(facts, merge.merged))
    plan = JoinPlan(
        datacenter=here.name,
        primary_datacenter=facts.primary.name,
        streams=(*facts.streams, *(("ca",) if facts.authority else ())),
        differences=tuple(merge.differences),
        effects=tuple(effects.listed),
        effect_count=effects.count,
        authority=facts.authority,
        warnings=(*facts.warnings, *_warnings(merge, facts)),
        problems=(*problems, *merge.problems),
        replaced_local=changes_of(merge.replaced_local),
        replaced_primary=changes_of(merge.replaced_primary),
        digest="",
    )
    written = sorted(merge.written, key=_write_order)
    return Steps(
        replace(plan, digest=_digest(plan, facts, written)),
        list(_portions(row for row in written if row[0] in TABLES["acl"])),
        list(_preparations(prepare)) if prepare else [],
        list(_portions(row for row in written if row[0] in TABLES["mesh"])),
        effects.crosses,
    )


def obstacle(plan: JoinPlan, digest: str, *, accepts_changes: bool) -> str:
    """Why ``plan`` must not be carried out for an operator who has seen ``digest``, if so."""
    if digest != plan.digest:
        return "a datacenter or the choices have changed since the differences were shown"
    if plan.problems:
        return "; ".join(plan.problems)
    if undecided := [it.id for it in plan.differences if it.action == "undecided"]:
        more = f" and {len(undecided) - 1} more" if len(undecided) > 1 else ""
        return f"a conflict is undecided: {undecided[0]}{more}"
    if plan.effect_count and not accepts_changes:
        return f"{counted(plan.effect_count, 'change')} of behavior must be accepted first"
    return ""


def _state(records: Changes, binding_rules: Iterable[BindingRule] = ()) -> State:
    state = State()
    for name in NAMES:
        for record in metered(getattr(records, name)):
            put(state, name, record)
    for rule in binding_rules:
        put(state, "binding_rules", rule)
    return state


def _afterwards(facts: Facts, merged: State, prepare: PrepareACLs | None) -> State:
    """The secondary once it has joined: its local records, and the primary's."""
    acls = replace(facts.ours, intentions=(), config_entries=())
    prepared = _state(acls, facts.here.binding_rules)
    if prepare is not None:
        prepare_acls(Transaction(prepared), prepare)
    records = {name: tuple(getattr(merged, name).rows.values()) for name in NAMES}
    records["tokens"] += tuple(it for it in prepared.tokens.rows.values() if it.local)
    return _state(Changes(**records), prepared.binding_rules.rows.values())


def _bad_choices(merge: Merge, facts: Facts) -> Iterator[str]:
    choices = merge.choices
    local, primary = ({*map(str.lower, it)} for it in (choices.keep_local, choices.keep_primary))
    for id_ in sorted(local & primary):
        yield f"both versions of {id_} are chosen"
    only_here = {it.id.lower() for it in merge.differences if it.where == "local"}
    for id_ in sorted(local | primary):
        is_acl = id_.partition("/")[0] in {"policy", "role", "token"}
        if ("acl" if is_acl else "mesh") not in facts.streams:
            continue  # an interrupted join has got that far
        if id_ not in merge.seen:
            yield f"a choice names {id_}, which is not a record of this datacenter"
        elif is_acl and id_ in primary & only_here:
            yield f"only this datacenter has {id_}; to be without it, delete it here"


def _bad_token(facts: Facts, merged: State) -> Iterator[str]:
    """A join must not end in a datacenter that cannot replicate."""
    if facts.replication_token is None:
        return
    token = stored_token(merged, facts.replication_token)
    settings = ACLSettings(facts.primary.name, "deny")
    granted = token and resolve_accessor(View(merged), token.accessor_id, settings)
    if not (granted and granted.authorizer.allows("acl", "", "write")):
        yield (
            f'the replication token must be a token of {facts.primary.name} with acl = "write";'
            " set one on each server with `lictor acl set-agent-token replication`, or copy the"
            " tokens of this datacenter there with -tokens=global"
        )


def _warnings(merge: Merge, facts: Facts) -> Iterator[str]:
    actions = Counter(it.action for it in merge.differences if it.id.startswith("token/"))
    if actions["make-local"]:
        yield (
            "other datacenters treat local tokens as anonymous, so these cannot find services"
            " there, nor write intentions, config entries or ACLs; -tokens=global avoids that"
        )
    if "acl" in facts.streams:
        yield f"the global tokens of {facts.primary.name} are valid in {facts.here.name} afterwards"
    if actions["copy"]:
        yield "the tokens that are copied become valid in every datacenter"
    own = (it for it in facts.ours.tokens if not it.local and it.accessor_id != ANONYMOUS_ID)
    if not facts.replicates_tokens and (count := len([*own]) - actions["make-local"]):
        yield (
            f"tokens that stay global ({count}) will be resolved in the primary, and follow"
            " acl.down_policy while it is away; acl.enable_token_replication keeps a copy here"
        )


def _write_order(row: Row) -> tuple[int, ...]:
    """Should it take several log entries, each connection still has its old verdict or its new."""
    name, _, record = row
    if name == "config_entries":
        return NAMES.index(name), KINDS[KIND_OF[type(record)]].write_order, age_of(record)
    wildcards = (record.name, record.ns).count(WILDCARD) if name == "intentions" else 0
    return NAMES.index(name), wildcards


def _portions(rows: Iterable[Row]) -> Iterator[Changes]:
    portion: list[Row] = []
    size = 0
    for row in rows:
        length = len(_encode(row[2]))
        if portion and size + length > COMMAND_BYTES:
            yield changes_of(portion)
            portion, size = [], 0
        portion.append(row)
        size += length
    if portion:
        yield changes_of(portion)


def _preparations(whole: PrepareACLs) -> Iterator[PrepareACLs]:
    tokens = whole.local_tokens
    if whole.policies or whole.roles or tokens:
        yield replace(whole, local_tokens=tokens[:COMMAND_TOKENS])
    for at in range(COMMAND_TOKENS, len(tokens), COMMAND_TOKENS):
        yield PrepareACLs(0, whole.datacenter, local_tokens=tokens[at : at + COMMAND_TOKENS])


def _digest(plan: JoinPlan, facts: Facts, written: list[Row]) -> str:
    """It leaves out the tokens that the join does not touch, because logins never stop."""

    def hashes(records: Iterable[Any]) -> list[bytes]:
        return sorted(sha256(_encode(record)).digest() for record in metered(records))

    sides = [
        hashes(it for name in NAMES for it in getattr(side, name) if not isinstance(it, ACLToken))
        for side in (facts.ours, facts.theirs)
    ]
    own = hashes(token for token in facts.ours.tokens if not token.local)
    return sha256(_encode([plan, sides, own, hashes(row[2] for row in written)])).hexdigest()[:20]
