"""The dry run of ACL writes: the servers' own commands, applied to a fork of the state. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final, NamedTuple

from lictor import phrases
from lictor.registry.acl.losses import ACLRecord, losses
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import spend
from lictor.registry.model.acl import ANONYMOUS_ID, ACLPolicy, ACLRole, ACLToken, AuthMethod
from lictor.registry.model.commands import acl as commands
from lictor.registry.model.commands.base import Command
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.state.commands.acl.managers import manages
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table
from lictor.remarks import Remark

from .last_manager import ManagerCheck

MAX_NAMED: Final = 20
"""Of what one write removes, and of the tokens and roles that lose one policy or role."""

CHARACTERS_PER_UNIT: Final = 8
"""Of rules, which take about as long to parse as a unit of the work budget."""


class _Target(NamedTuple):
    """The record that a command writes."""

    noun: str
    table: str
    """The attribute of the state."""
    key: str
    is_deleted: bool


_TARGETS: Final[dict[type[Command], tuple[str, str, Callable[[Any], str]]]] = {
    commands.SetToken: ("token", "tokens", attrgetter("token.accessor_id")),
    commands.DeleteToken: ("token", "tokens", attrgetter("accessor")),
    commands.SetPolicy: ("policy", "policies", attrgetter("policy.id")),
    commands.DeletePolicy: ("policy", "policies", attrgetter("id")),
    commands.SetRole: ("role", "roles", attrgetter("role.id")),
    commands.DeleteRole: ("role", "roles", attrgetter("id")),
    commands.SetAuthMethod: ("auth method", "auth_methods", attrgetter("method.name")),
    commands.DeleteAuthMethod: ("auth method", "auth_methods", attrgetter("name")),
    commands.SetBindingRule: ("binding rule", "binding_rules", attrgetter("rule.id")),
    commands.DeleteBindingRule: ("binding rule", "binding_rules", attrgetter("id")),
}
"""For each command: the noun and the table of its record, and how to get the record's key."""


def _target_of(command: commands.ACLWrite) -> _Target:
    noun, table, key_of = _TARGETS[type(command)]
    return _Target(noun, table, key_of(command).lower(), isinstance(command, commands.ACLDeletion))


class Trial(NamedTuple):
    """The circumstances of a dry run."""

    datacenter: str
    accessor: str
    """Of the caller's token."""
    time: int
    """The log time that the writes would have."""
    in_format: Callable[[Command], Command]
    """Gives a command as the log would have it; raises ``Refused`` if it cannot be there yet."""


def dry_run(state: State, writes: Sequence[commands.ACLWrite], trial: Trial) -> list[list[Remark]]:
    """The remarks on each of ``writes``, tried in order. A token's write must be the only one."""
    fork = state.fork()
    try:
        check = ManagerCheck(trial.datacenter)
        return [_remarks(fork, check, write, trial) for write in writes]
    finally:
        fork.release()


def _remarks(
    fork: State, check: ManagerCheck, write: commands.ACLWrite, trial: Trial
) -> list[Remark]:
    try:
        warnings = _apply(fork, check, write, trial)
    except Refused as refusal:
        return [Remark(level="refusal", text=str(refusal))]
    return [Remark(level="warning", text=text) for text in warnings]


def _apply(fork: State, check: ManagerCheck, write: commands.ACLWrite, trial: Trial) -> list[str]:
    """Apply ``write`` to ``fork``, and return the warnings. Raises ``Refused``."""
    target = _target_of(write)
    before = _record(fork, target)
    if target.is_deleted and before is None:
        raise Refused(phrases.NOTHING_TO_DELETE.format(what=target.noun))
    command = trial.in_format(write)
    if isinstance(write, commands.SetPolicy):
        rules = before.rules if isinstance(before, ACLPolicy) else ""
        spend((len(rules) + len(write.policy.rules)) // CHARACTERS_PER_UNIT)
    check.require_manager(fork, command)
    caller = fork.tokens.rows.get(trial.accessor)
    was_manager = caller is not None and manages(fork, caller, trial.datacenter)
    warnings = list(_dependents(fork, before)) if before and target.is_deleted else []
    if target.table == "tokens":
        secret = write.token.secret_id if isinstance(write, commands.SetToken) else ""
        _narrow_tokens(fork, [caller, stored_token(fork, secret), fork.tokens.rows.get(target.key)])
    tx = Transaction(fork)
    tx.time = trial.time
    COMMANDS[type(command)].apply(tx, command)
    if (after := _record(fork, target)) is not None:
        warnings += _removed(fork, before, after) if before else ()
        warnings += _emptiness(after)
    if was_manager:
        caller = fork.tokens.rows.get(trial.accessor)
        if caller is None:
            warnings.append("your own token is deleted with it")
        elif not manages(fork, caller, trial.datacenter):
            warnings.append("your own token loses acl:write, so you cannot undo this with it")
    return warnings


def _record(state: State, target: _Target) -> ACLRecord | None:
    table: Table[Any] = getattr(state, target.table)
    return table.rows.get(target.key)


def _narrow_tokens(fork: State, tokens: Sequence[ACLToken | None]) -> None:
    """Leave only ``tokens`` in ``fork``, so that a write need not copy all the others."""
    fork.tokens.release()
    fork.tokens = State().tokens
    for token in filter(None, tokens):
        fork.tokens.put(token, index=token.modify_index)


def _removed(state: State, before: ACLRecord, after: ACLRecord) -> list[str]:
    def name_of(noun: str, id_: str) -> str:
        linked = state.policies.rows.get(id_) if noun == "policy" else state.roles.rows.get(id_)
        return "" if linked is None else linked.name

    lost = list(losses(before, after, name_of))
    if len(lost) > MAX_NAMED + 1:
        lost[MAX_NAMED:] = [f"{len(lost) - MAX_NAMED} more"]
    return [f"the update removes {each}" for each in lost]


def _emptiness(record: ACLRecord) -> Iterator[str]:
    if isinstance(record, ACLPolicy) and not record.rules.strip():
        yield "the policy has no rules"
    if not isinstance(record, ACLToken | ACLRole):
        return
    identities = record.service_identities or record.node_identities or record.templated_policies
    if record.policies or identities:
        return
    if isinstance(record, ACLRole):
        yield "the role has no policy or identity, so it grants nothing"
    elif not record.roles and record.accessor_id != ANONYMOUS_ID:
        yield "the token has no policy, role or identity, so it grants nothing"


def _dependents(state: State, record: ACLRecord) -> Iterator[str]:
    """What the deletion of ``record`` does to other records."""
    if isinstance(record, AuthMethod):
        rules = state.binding_rules.count("method", record.name.lower())
        tokens = state.tokens.count("method", record.name)
        if rules or tokens:
            yield f"its binding rules ({rules}) and tokens ({tokens}) are deleted with it"
    elif isinstance(record, ACLPolicy | ACLRole):
        noun = "policy" if isinstance(record, ACLPolicy) else "role"
        roles = state.roles.entry("policy", record.id) if noun == "policy" else {}
        accessors = state.tokens.entry(noun, record.id)
        names = chain(
            (f'the role "{role.name}"' for role in roles.values()),
            (f"the token {accessor}" for accessor in accessors),
        )
        if named := ", ".join(islice(names, MAX_NAMED)):
            more = len(roles) + len(accessors) - MAX_NAMED
            rest = f" and {more} more" if more > 0 else ""
            yield f'deleting the {noun} "{record.name}" takes it from {named}{rest}'
