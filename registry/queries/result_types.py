"""The type of each question's answer, which RPC needs to decode it."""

from __future__ import annotations

from typing import Any, Final

from lictor.connect.discovery.chain import Chain
from lictor.connect.intentions.flows import Flow
from lictor.registry.model import questions as q
from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, AuthMethod, BindingRule
from lictor.registry.model.audit import AuditPage
from lictor.registry.model.history import (
    ChangePage,
    HistoryStatus,
    Revision,
    RollbackPlan,
    StatusChange,
)
from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryMatch,
)
from lictor.registry.model.records import (
    AnyConfigEntry,
    AutopilotSettings,
    CAConfiguration,
    CheckServiceNode,
    HealthCheck,
    KVEntry,
    Node,
    NodeCoordinate,
    ServiceIntentions,
    Session,
)
from lictor.registry.model.responses import (
    CARoots,
    CatalogService,
    KeySearch,
    NodeDump,
    NodeServiceList,
    NodeWithServices,
    Settled,
    Topology,
    Usage,
)
from lictor.registry.state import mesh_config

from .token_resolver import Granted

RESULTS: Final[dict[type[q.Question], Any]] = {
    q.ReadKey: KVEntry | None,
    q.ListKeys: list[KVEntry],
    q.NameKeys: list[str],
    q.SearchKeys: KeySearch,
    q.NameServices: dict[str, list[str]],
    q.ServiceInstances: list[CatalogService],
    q.ServiceHealth: list[CheckServiceNode],
    q.ListNodes: list[Node],
    q.ReadNode: Node | None,
    q.ReadUsage: Usage,
    q.ReadVirtualAddress: str,
    q.NodeServices: NodeWithServices | None,
    q.ListNodeServices: NodeServiceList,
    q.NodeChecks: list[HealthCheck],
    q.ServiceChecks: list[HealthCheck],
    q.ChecksInState: list[HealthCheck],
    q.ReadSession: list[Session],
    q.NodeSessions: list[Session],
    q.ListSessions: list[Session],
    q.ListIntentions: list[ServiceIntentions],
    q.ReadIntention: list[ServiceIntentions],
    q.ListQueries: list[PreparedQuery],
    q.ReadQuery: list[PreparedQuery],
    q.ExplainQuery: PreparedQuery | None,
    q.ExecuteQuery: QueryMatch | None,
    q.DumpNodes: list[NodeDump],
    q.DumpNode: NodeDump | None,
    q.DumpServices: list[CheckServiceNode],
    q.KindInstances: list[CheckServiceNode],
    q.ReadAutopilot: AutopilotSettings | None,
    q.MatchIntentions: list[ServiceIntentions],
    q.ReadConfigEntry: AnyConfigEntry | None,
    q.ListConfigEntries: list[AnyConfigEntry],
    q.CompileChain: Chain,
    q.ListGatewayServices: list[mesh_config.GatewayService],
    q.DumpGateway: list[mesh_config.LinkedInstances],
    q.GatewayIntentions: list[ServiceIntentions],
    q.ReadTopology: Topology,
    q.NameExported: list[str],
    q.ReadCARoots: CARoots,
    q.ReadCAConfiguration: CAConfiguration | None,
    q.ReadOperations: Settled,
    q.FindAddress: q.AddressOwner | None,
    q.FindInstances: list[CheckServiceNode],
    q.ListCoordinates: list[NodeCoordinate],
    q.ReadCoordinates: list[NodeCoordinate],
    q.ListFlows: list[Flow],
    q.ReadToken: ACLToken | None,
    q.ReadOwnToken: ACLToken | None,
    q.ListTokens: list[ACLToken],
    q.ReadPolicy: ACLPolicy | None,
    q.ListPolicies: list[ACLPolicy],
    q.ReadRole: ACLRole | None,
    q.ListRoles: list[ACLRole],
    q.ReadAuthMethod: AuthMethod | None,
    q.ListAuthMethods: list[AuthMethod],
    q.ReadBindingRule: BindingRule | None,
    q.ListBindingRules: list[BindingRule],
    q.ReadRights: Granted,
    q.ReadHistoryStatus: HistoryStatus,
    q.ListRevisions: list[Revision],
    q.ReadTimeline: list[StatusChange],
    q.PlanRollback: RollbackPlan,
    q.ReadAudit: AuditPage,
    q.ReadChanges: ChangePage,
}
"""The type of each answer, for decoding over RPC. :class:`Filtered`, :class:`Near` and
:class:`WithToken` have the type of the question that they wrap.
"""
