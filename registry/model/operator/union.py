"""The union of all operator requests, and their result types."""

from __future__ import annotations

from typing import Any, Final, TypeAlias, get_args

from .agents import ListAgents, ReadCallers, ReadServers, ReportAgent
from .audit import ReportAudit
from .base import OperatorRequest
from .cluster import (
    AdmitServer,
    ChangeFormat,
    ChangeKeyrings,
    CheckRestore,
    ListKeyrings,
    ListPeers,
    ReadFormat,
    ReadHealth,
    ReadQuota,
    ReadState,
    RemovePeer,
    TransferLeader,
)
from .federation import (
    DescribeSite,
    JoinPrimary,
    PlanJoin,
    Promote,
    ReadFederation,
    ReadReplication,
    ReadStanding,
    SignIntermediate,
)
from .hosts import ExpelHost, ExpelVoter, InviteHost, ReadRotation, StartRotation, SurveyHosts
from .mesh import (
    CloseTap,
    FeedTaps,
    ListProxies,
    ReadMeshRotation,
    ReadPathTraffic,
    ReadServiceTraffic,
    ReadTap,
    ReadTraffic,
    ReadTrafficHistory,
    ReadTrafficRows,
    ReportProxy,
    RetireMeshRoots,
    RotateMeshRoot,
)
from .migration import (
    AbortMigration,
    FinishMigration,
    ForwardToConsul,
    ReadMigration,
    RecoverMigration,
    StartMigration,
)
from .tokens import BootstrapToken, LogIn, LogOut, TryACLWrites

AnyOperatorRequest: TypeAlias = (
    ListPeers
    | ReadHealth
    | ReadState
    | RemovePeer
    | AdmitServer
    | ExpelHost
    | ExpelVoter
    | TransferLeader
    | ListKeyrings
    | ChangeKeyrings
    | ReadReplication
    | ReadFederation
    | ReadServers
    | ReportAgent
    | ListAgents
    | SignIntermediate
    | ReadMeshRotation
    | RotateMeshRoot
    | RetireMeshRoots
    | ReadCallers
    | ReadQuota
    | ReadFormat
    | ChangeFormat
    | CheckRestore
    | ReportAudit
    | BootstrapToken
    | LogIn
    | LogOut
    | TryACLWrites
    | InviteHost
    | ReportProxy
    | ListProxies
    | ReadTraffic
    | ReadTrafficRows
    | ReadServiceTraffic
    | ReadTrafficHistory
    | ReadPathTraffic
    | ReadStanding
    | Promote
    | DescribeSite
    | PlanJoin
    | JoinPrimary
    | ForwardToConsul
    | StartMigration
    | ReadMigration
    | FinishMigration
    | AbortMigration
    | RecoverMigration
    | StartRotation
    | ReadRotation
    | SurveyHosts
    | ReadTap
    | CloseTap
    | FeedTaps
)


RESULTS: Final[dict[type[OperatorRequest], Any]] = {
    kind: kind.result for kind in get_args(AnyOperatorRequest)
}
"""The result type of each request."""
