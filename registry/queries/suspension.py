"""Whether access is suspended. This is where the read path learns of a migration from Consul.

Reads of keys and sessions are suspended for as long as Consul owns them. All access is suspended
while the copies of Consul's ACLs and intentions are too old to be trusted.
"""

from __future__ import annotations

from typing import Final

from lictor.registry.acl.authorizer import Authorizer, Grant
from lictor.registry.model.apply import KV
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.history import (
    ListKeyDeletes,
    ListKeyEvents,
    ListRevisions,
    PlanRollback,
    PlanUndelete,
    ReadChanges,
    ReadKeyCoverage,
)
from lictor.registry.model.questions.kv import ListKeys, ListLocks, NameKeys, ReadKey, SearchKeys
from lictor.registry.model.questions.sessions import ListSessions, NodeSessions, ReadSession
from lictor.registry.model.questions.txn import FindClaims, ReadOperations
from lictor.registry.model.questions.wrappers import plain_question
from lictor.registry.state import consul_owned
from lictor.registry.state.store import ONLY, State
from lictor.registry.state.view import View

REASON: Final = consul_owned.TOO_STALE

OPERATOR_GRANT: Final = Grant("closed migration", 'operator = "read"')
"""What is left of ``acl:write`` while access is suspended. The migration's own steps accept it."""

_KEY_READS: Final = (
    ReadKey,
    ListKeys,
    ListLocks,
    NameKeys,
    SearchKeys,
    ListKeyEvents,
    ListKeyDeletes,
    PlanRollback,
    PlanUndelete,
    ReadKeyCoverage,
    FindClaims,
)
_SESSION_READS: Final = (ReadSession, NodeSessions, ListSessions)


def is_suspended(view: View) -> bool:
    """Whether tokens and intentions must grant nothing. ``view`` then depends on the answer."""
    migration = view.state.migration.rows.get(ONLY)
    if migration is None:
        return False
    view.topics.add(consul_owned.CLOSURE)
    view.raise_index(migration.closure_index)
    return migration.closed


def is_migration_operator(authorizer: Authorizer) -> bool:
    """Whether it has only :data:`OPERATOR_GRANT`. No stored policy has a space in its name."""
    return authorizer.decide("operator", "", "read").policy == OPERATOR_GRANT.policy


def refuse_suspended(state: State, question: Question) -> None:
    """Raise ``Refused`` if ``question`` reads keys or sessions while Consul owns them.

    Callers first test ``state.migration.rows``, which saves other clusters a call on every read.
    """
    if not consul_owned.consul_owns(state):
        return
    plain = plain_question(question)
    if isinstance(plain, _KEY_READS) or _reads_key_history(plain):
        raise consul_owned.refusal(state, consul_owned.KEYS)
    if isinstance(plain, _SESSION_READS):
        raise consul_owned.refusal(state, consul_owned.SESSIONS)
    if isinstance(plain, ReadOperations):
        consul_owned.refuse_key_operations(state, plain.operations)


def _reads_key_history(question: Question) -> bool:
    if isinstance(question, ListRevisions):
        return question.kind == KV
    return isinstance(question, ReadChanges) and bool(question.prefixes)
