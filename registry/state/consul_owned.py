"""What the servers refuse while Consul owns the records, during a migration.

Callers first test ``state.migration.rows``, so that other clusters make no call here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model import commands as c
from lictor.registry.model import operator as o
from lictor.registry.model import questions as q
from lictor.registry.model.apply import KV
from lictor.registry.model.migration.record import WITHDRAWN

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
        c.SetKey, c.CompareAndSetKey, c.LockKey, c.UnlockKey, c.DeleteKey, c.CompareAndDeleteKey,
        c.DeleteTree, c.DeleteKeys, c.RollBackKeys,
        q.ReadKey, q.ListKeys, q.NameKeys, q.SearchKeys, q.ListKeyEvents, q.PlanRollback,
        q.FindClaims,
    ),
    SESSIONS: (c.CreateSession, c.DestroySession, q.ReadSession, q.NodeSessions, q.ListSessions),
    "the ACLs": (
        c.InitializeACL, c.BootstrapACL, c.SetToken, c.DeleteToken, c.SetPolicy, c.DeletePolicy,
        c.SetRole, c.DeleteRole, c.SetAuthMethod, c.DeleteAuthMethod, c.SetBindingRule,
        c.DeleteBindingRule, c.AdoptHosts,
        o.BootstrapToken, o.LogIn, o.LogOut,
    ),
    "the intentions": (
        c.SetIntention, c.DeleteIntention, c.ReplaceIntention, c.SetServiceIntentions,
    ),
    "the config entries": (c.SetConfigEntry, c.DeleteConfigEntry),
    "the prepared queries": (c.SetQuery, c.DeleteQuery),
    CA: (
        c.SetAuthority, c.TrustRoots, c.InstallIntermediate, c.SetTrustDomains, c.PruneRoot,
        o.RotateMeshRoot, o.RetireMeshRoots, o.SignIntermediate,
    ),
    "the records that federated datacenters share": (
        c.InitializeIdentity, c.ImportRecords, c.PrepareACLs, c.SetPrimary, c.ApplyChanges,
        c.StopReplication, c.CopyPolicies, c.CopyRoles, c.CopyTokens,
        o.JoinPrimary, o.Promote,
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
    if isinstance(request, q.Question):
        request = q.plain_question(request)
    if type(request) in OWNED:
        raise refusal(state, OWNED[type(request)])
    if isinstance(request, c.ApplyOperations | q.ReadOperations):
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
    if isinstance(request, q.ListRevisions):
        return request.kind == KV
    return isinstance(request, q.ReadChanges) and bool(request.prefixes)


def _refuse_operations(state: State, operations: Collection[object]) -> None:
    kinds = set(map(type, operations))
    if kinds == {c.KeyOperation}:
        raise refusal(state, KEYS)
    if c.KeyOperation in kinds:  # neither side could apply it atomically
        raise Refused(f"{refusal(state, KEYS)}, so no transaction can use keys and the catalog")
