"""What the servers refuse while Consul owns the records, during a migration.

Callers first test ``state.migration.rows``, so that other clusters make no call here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.apply import KV
from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    InitializeACL,
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.ca import (
    InstallIntermediate,
    PruneRoot,
    SetAuthority,
    SetTrustDomains,
    TrustRoots,
)
from lictor.registry.model.commands.federation import (
    ApplyChanges,
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    ImportRecords,
    InitializeIdentity,
    PrepareACLs,
    SetPrimary,
    StopReplication,
)
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.hosts import AdoptHosts
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteKeys,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetServiceIntentions,
)
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.migration.record import WITHDRAWN
from lictor.registry.model.operator.federation import JoinPrimary, Promote, SignIntermediate
from lictor.registry.model.operator.mesh import RetireMeshRoots, RotateMeshRoot
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.history import (
    ListKeyEvents,
    ListRevisions,
    PlanRollback,
    ReadChanges,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey, SearchKeys
from lictor.registry.model.questions.sessions import ListSessions, NodeSessions, ReadSession
from lictor.registry.model.questions.txn import FindClaims, ReadOperations
from lictor.registry.model.questions.wrappers import plain_question

from .store import ONLY, State
from .table import Topic
from .view import View

CLOSURE: Final[Topic] = ("migration", "closure")
"""Touched when a migration fails closed, or opens again."""
TOO_STALE: Final = "the migration has not copied Consul's ACLs and intentions within -max-stale"

KEYS: Final = "the keys"
SESSIONS: Final = "the sessions"
CA: Final = "the mesh CA"

_REQUESTS: Final[dict[str, tuple[type, ...]]] = {
    KEYS: (
        SetKey, CompareAndSetKey, LockKey, UnlockKey, DeleteKey, CompareAndDeleteKey,
        DeleteTree, DeleteKeys, RollBackKeys,
        ReadKey, ListKeys, NameKeys, SearchKeys, ListKeyEvents, PlanRollback,
        FindClaims,
    ),
    SESSIONS: (CreateSession, DestroySession, ReadSession, NodeSessions, ListSessions),
    "the ACLs": (
        InitializeACL, BootstrapACL, SetToken, DeleteToken, SetPolicy, DeletePolicy,
        SetRole, DeleteRole, SetAuthMethod, DeleteAuthMethod, SetBindingRule,
        DeleteBindingRule, AdoptHosts,
        BootstrapToken, LogIn, LogOut,
    ),
    "the intentions": (
        SetIntention, DeleteIntention, ReplaceIntention, SetServiceIntentions,
    ),
    "the config entries": (SetConfigEntry, DeleteConfigEntry),
    "the prepared queries": (SetQuery, DeleteQuery),
    CA: (
        SetAuthority, TrustRoots, InstallIntermediate, SetTrustDomains, PruneRoot,
        RotateMeshRoot, RetireMeshRoots, SignIntermediate,
    ),
    "the records that federated datacenters share": (
        InitializeIdentity, ImportRecords, PrepareACLs, SetPrimary, ApplyChanges,
        StopReplication, CopyPolicies, CopyRoles, CopyTokens,
        JoinPrimary, Promote,
    ),
}  # fmt: skip

OWNED: Final = {kind: records for records, kinds in _REQUESTS.items() for kind in kinds}
"""The commands, questions and operator requests that are always refused, and for which records."""


def consul_owns(state: State) -> bool:
    """Whether a migration has begun, and was not finished."""
    migration = state.migration.rows.get(ONLY)
    return migration is not None and migration.consul_owns


def refuse_owned(state: State, request: object) -> None:
    """Raise ``Refused`` for a command, question or operator request that needs Consul's records."""
    if not consul_owns(state):
        return
    if isinstance(request, Question):
        request = plain_question(request)
    if type(request) in OWNED:
        raise refusal(state, OWNED[type(request)])
    if isinstance(request, ApplyOperations | ReadOperations):
        _refuse_operations(state, request.operations)
    elif _reads_key_history(request):
        raise refusal(state, KEYS)


def is_closed(view: View) -> bool:
    """Whether the copies of Consul's records are too old to grant access."""
    migration = view.state.migration.rows[ONLY]
    view.topics.add(CLOSURE)
    view.raise_index(migration.closure_index)
    return migration.closed


def refuse_signing_when_stale(state: State) -> None:
    """Raise ``Refused`` if Consul's mesh trusts this CA, but Consul's revocations have ceased."""
    for migration in state.migration.rows.values():
        if migration.phase == "aborted" or migration.halted == WITHDRAWN:
            raise Refused("no certificate is signed: the migration from Consul has stopped")
        if migration.closed:
            raise Refused(f"no certificate is signed: {TOO_STALE}")


def refusal(state: State, records: str) -> Refused:
    """The error that makes an agent forward its request, if it can."""
    if state.migration.rows[ONLY].phase == "aborted":
        message = f"Consul owns {records}, because the migration was aborted; use Consul's agents"
    else:
        message = f"Consul owns {records} until `lictor migrate finish`"
    return Refused(message, code=ErrorCode.OWNED_BY_CONSUL)


def _reads_key_history(request: object) -> bool:
    if isinstance(request, ListRevisions):
        return request.kind == KV
    return isinstance(request, ReadChanges) and bool(request.prefixes)


def _refuse_operations(state: State, operations: Collection[object]) -> None:
    kinds = set(map(type, operations))
    if kinds == {KeyOperation}:
        raise refusal(state, KEYS)
    if KeyOperation in kinds:  # neither side could apply it atomically
        raise Refused(f"{refusal(state, KEYS)}, so no transaction can use keys and the catalog")
