"""Operations on one record, the other records around them, and what is no such operation."""

from functools import cache

from formats.samples import decoded, stored_samples
from msgspec.structs import replace

from lictor.connect.intentions.flows import Flow
from lictor.registry.config_entries.validation import read_entry, read_intentions
from lictor.registry.model.acl import ACLRole, BindingRule, Link
from lictor.registry.model.audit import AuditEvent
from lictor.registry.model.commands.acl import (
    DeleteAuthMethod,
    DeleteBindingRule,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    ExpireTokens,
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.ca import TakeSerial
from lictor.registry.model.commands.catalog import (
    DeregisterEntity,
    RegisterEntity,
    UpdateCoordinates,
)
from lictor.registry.model.commands.federation import (
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    SetTokenVersion,
)
from lictor.registry.model.commands.history import (
    PurgeEntry,
    PurgeHistory,
    RecordAudit,
    RollBackKeys,
)
from lictor.registry.model.commands.hosts import (
    ConfirmHostKey,
    DeleteInvitations,
    RecordAbsences,
    RemoveHost,
    ReplaceHostKey,
    SetHostStatuses,
)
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
from lictor.registry.model.commands.maintenance import (
    EndMaintenance,
    ExpireMaintenance,
    StartMaintenance,
)
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    RecordFlows,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetManualVirtualIPs,
    SetServiceIntentions,
)
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, GetNode, KeyOperation
from lictor.registry.model.hosts import HostStatus
from lictor.registry.model.maintenance.record import Target
from lictor.registry.model.questions.acl import (
    IsBootstrapOpen,
    ListBindingRules,
    ListRoles,
    ListTokens,
    ReadAuthMethod,
    ReadBindingRule,
    ReadOwnToken,
    ReadPolicy,
    ReadRights,
    ReadRole,
    ReadToken,
    ResolveToken,
)
from lictor.registry.model.questions.catalog import (
    DumpNode,
    FindAddress,
    ListMaintenance,
    ListNodeServices,
    NodeChecks,
    NodeServices,
    ReadCoordinates,
    ReadNode,
    ReadVirtualAddress,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.cluster import ReadAutopilot
from lictor.registry.model.questions.history import (
    ListRevisions,
    PlanRollback,
    ReadKeyCoverage,
    ReadTimeline,
)
from lictor.registry.model.questions.kv import ListKeys, ListLocks, NameKeys, ReadKey, SearchKeys
from lictor.registry.model.questions.mesh import (
    CompileChain,
    DumpGateway,
    GatewayIntentions,
    ListGatewayServices,
    MatchIntentions,
    ReadCAConfiguration,
    ReadCARoots,
    ReadConfigEntry,
    ReadIntention,
)
from lictor.registry.model.questions.prepared_queries import (
    ExecuteQuery,
    ExplainQuery,
    FailOverQuery,
    FindInstances,
    ReadQuery,
)
from lictor.registry.model.questions.sessions import NodeSessions, ReadSession
from lictor.registry.model.questions.txn import FindClaims, ReadOperations
from lictor.registry.model.questions.wrappers import At
from lictor.registry.model.replication import TokenVersion
from support import catalog, host_records
from support.catalog import NEW, SECOND, check, node, service, session, source_intention, uid

JWKS = {"Remote": {"URI": "https://127.0.0.1:1/keys"}}
SHARED_POLICY = Link(id="00000000-0000-0000-0000-000000000001")


def entry(kind, name, **fields):
    return SetConfigEntry(read_entry(kind, {"Name": name, **fields}))


class Subject:
    """A record of each kind, all with one name and one ID, and operations on them."""

    def __init__(self, number, prepared_query, auth_method):
        self.name = name = f"app{number}"
        self.id = uid(number)
        self.spare_id = uid(number + 10**6)
        self.secret = uid(number + 10**7)
        self.address = f"10.9.{number // 200}.{number % 200}"
        self.node = node(name, address=self.address)
        self.token = catalog.token(number, secret_id=self.secret, policies=(SHARED_POLICY,))
        self.policy = catalog.policy(number, name=name)
        self.role = ACLRole(id=self.id, name=name, description="", **NEW)
        self.query = replace(prepared_query, id=self.id, name=name)
        self.method = replace(auth_method, name=name)
        self.source = source_intention("web", legacy_id=self.id)

    def creations(self):
        """The commands that write the records. They leave a tombstone and a lock delay too."""
        name, id_ = self.name, self.id
        own = check(name, name, service_id=name)
        proxy = replace(catalog.NO_PROXY, destination_service_name=name, mode="transparent")
        flow = Flow(
            source="web",
            destination=name,
            protocol="tcp",
            allowed=True,
            count=1,
            first_seen=0,
            last_seen=2**40,
        )
        rule = BindingRule(
            id=id_, description="", auth_method=name, selector="", bind_type="service",
            bind_name=name, **NEW,
        )  # fmt: skip
        template = replace(self.query.template, type="name_prefix_match")
        return [
            RegisterEntity(self.node, service(name, address=self.address), (own,)),
            RegisterEntity(self.node, service(f"{name}-p", kind="connect-proxy", proxy=proxy)),
            UpdateCoordinates((catalog.coordinate(name, 1.0),)),
            SetKey(f"{name}/key", b"1"),
            CreateSession(session(id_, name, node_checks=(), ttl="1h")),
            LockKey(f"{name}/lock", b"", id_),
            CreateSession(session(self.spare_id, name, node_checks=(), lock_delay=60 * SECOND)),
            LockKey(f"{name}/lost", b"", self.spare_id),
            DestroySession(self.spare_id),
            DeleteKey(f"{name}/lost"),
            SetIntention(name, self.source),
            SetQuery(self.query),
            SetQuery(replace(self.query, id=self.spare_id, name=f"{name}-", template=template)),
            RecordFlows((flow,), kept=10**6, oldest=0, patterns=10),
            entry("service-defaults", name),
            entry("service-resolver", name),
            entry("api-gateway", name, Listeners=[{"Name": "l", "Port": 1, "Protocol": "tcp"}]),
            entry("tcp-route", name, Parents=[{"Name": name}], Services=[{"Name": name}]),
            SetPolicy(self.policy),
            SetRole(self.role),
            SetToken(self.token, ttl=3600 * SECOND),
            SetAuthMethod(self.method),
            SetBindingRule(rule),
            SetTokenVersion(TokenVersion(accessor=id_, identity="primary", index=1)),
            host_records.invite(name),
            host_records.enroll(name, name),
            SetHostStatuses("dc1", (HostStatus(name=name),)),
        ]

    def questions(self, index):
        name, id_ = self.name, self.id
        by_name = (
            ReadCoordinates, ReadAuthMethod, ListBindingRules, ServiceInstances,
            ServiceHealth, ReadNode, ReadVirtualAddress, NodeServices, ListNodeServices,
            NodeChecks, ServiceChecks, DumpNode, MatchIntentions, ListGatewayServices,
            ListMaintenance,
            DumpGateway, GatewayIntentions, ExplainQuery, ExecuteQuery, NodeSessions,
        )  # fmt: skip
        by_id = (
            ReadToken, ReadPolicy, ReadRole, ReadBindingRule, ReadRights, ReadIntention,
            ReadQuery, ReadSession, ListTokens, ListRoles,
        )  # fmt: skip
        only = (IsBootstrapOpen, ReadAutopilot, ReadCARoots, ReadCAConfiguration)
        kinds = ("service-defaults", "service-intentions", "api-gateway", "tcp-route")
        return [
            *(kind(name) for kind in by_name),
            *(kind(id_) for kind in by_id),
            *(kind() for kind in only),
            *(kind(f"{name}/key") for kind in (ReadKey, ListKeys, NameKeys)),
            *(ReadConfigEntry(kind, name) for kind in kinds),
            At(ReadKey(f"{name}/key"), index, 0),
            ServiceHealth(name, connect=True, merged=True),
            ServiceHealth(name, ingress=True),
            ExplainQuery(f"{name}-by-template"),
            FindInstances(service=name),
            FailOverQuery(name, "dc1"),
            ListRevisions("kv", f"{name}/key", 10),
            ReadTimeline(name, 10),
            ReadKeyCoverage(f"{name}/key", recurse=False),
            PlanRollback(f"{name}/key", recurse=False, index=index, time=0),
            ReadOwnToken(self.secret),
            ResolveToken(self.secret),
            FindClaims((f"kv/{name}/key",)),
            FindAddress(self.address),
            FindAddress("192.0.2.1"),
            SearchKeys(f"{name}/", "1"),
            ListLocks(f"{name}/", node=name),
            CompileChain(name, "dc1"),
            ReadOperations((KeyOperation("get", f"{name}/key"), GetNode("", name))),
        ]

    def changes(self, index):
        """The commands that change the records, and then delete them."""
        name, id_, key = self.name, self.id, f"{self.name}/key"
        rules = read_intentions({"Name": name, "Sources": [{"Name": "api", "Action": "deny"}]})
        return [
            CompareAndSetKey(f"{name}/new", b"2", 0),
            CompareAndDeleteKey(f"{name}/none", 1),
            UnlockKey(f"{name}/lock", b"", id_),
            ApplyOperations((KeyOperation("set", key, b"2"),)),
            RollBackKeys(key, recurse=False, to=index, expected=2**40),
            PurgeHistory(key, recurse=False),
            DeleteKeys(key, key),
            DeleteTree(f"{name}/"),
            ReplaceIntention(f"{name}-moved", source=self.source, old_id=id_),
            DeleteIntention(f"{name}-moved", "web"),
            SetServiceIntentions(rules),
            SetServiceIntentions(replace(rules, sources=(self.source,)), restores=True),
            SetManualVirtualIPs(name, (self.address,)),
            SetManualVirtualIPs(name, ()),  # or else the address would outlast the subject
            entry("jwt-provider", name, JSONWebKeySet=JWKS),
            *(
                DeleteConfigEntry(kind, name)
                for kind in ("jwt-provider", "tcp-route", "api-gateway", "service-resolver")
            ),
            PurgeEntry("service-resolver", name),
            DeleteQuery(id_),
            RecordAudit((AuditEvent("", "", "read", (name,), denied=True),)),
            TakeSerial(id_),
            ExpireTokens(),
            DeleteBindingRule(id_),
            DeleteAuthMethod(name),
            DeleteToken(id_),
            DeleteRole(id_),
            DeletePolicy(id_),
            CopyPolicies((self.policy,)),
            CopyRoles((self.role,)),
            CopyTokens((self.token,)),
            StartMaintenance(Target(name), force=True),
            StartMaintenance(Target(name, name), force=True),
            StartMaintenance(Target(service_name=name), duration=3600 * SECOND),
            ExpireMaintenance(Target(service_name=name)),
            *map(EndMaintenance, (Target(name), Target(name, name), Target(service_name=name))),
            DeregisterEntity(name, check_id=name),
            DeregisterEntity(name, service_id=name),
            DeregisterEntity(name),
            RecordAbsences("dc1", {name: 60}),
            ReplaceHostKey("dc1", name, name, id_, host_records.tokens_for(id_)),
            ConfirmHostKey("dc1", name, id_),
            RemoveHost("dc1", name),
            DeleteInvitations((host_records.invite(name).invitation.id,)),
        ]

    def requests(self, index):
        """As in ``support/api_writes.py``, whose requests are sent too."""
        name, key, ends = self.name, f"{self.name}/key", f"?source=web&destination={self.name}"
        local, caller = f"{name}-local", "spiffe://a.consul/ns/default/dc/dc1/svc/web"
        moved = {"SourceName": "api", "DestinationName": name, "Action": "deny"}
        reads = {
            name: """acl/auth-method/{name} acl/policy/name/{name} acl/role/name/{name}
                coordinate/node/{node} catalog/service/{service} catalog/connect/{service}
                catalog/node/{node} catalog/node-services/{node} catalog/gateway-services/{gateway}
                health/node/{node} health/checks/{service} health/service/{service}
                health/connect/{service} health/ingress/{service} lictor/health/service/{service}
                lictor/health/connect/{service} internal/ui/node/{node} session/node/{node}
                internal/ui/gateway-services-nodes/{gateway} discovery-chain/{service}
                internal/ui/gateway-intentions/{gateway} lictor/history/health/{service}
                agent/connect/ca/leaf/{service} query/{query}/execute query/{query}/explain""",
            self.id: """acl/binding-rule/{id} acl/policy/{id} acl/role/{id} acl/token/{accessor}
                query/{query} connect/intentions/{id} session/info/{session}""",
            key: "kv/{key} lictor/history/kv/{key} lictor/history/coverage/{key}",
            local: """agent/service/{service} agent/health/service/id/{service}
                agent/health/service/name/{service}""",
            ends: "connect/intentions/exact connect/intentions/check lictor/intentions/explain",
            f"?by=destination&name={name}": "connect/intentions/match",
            f"{key}?to={index}": "lictor/rollback/kv/{key}",
            f"service-defaults/{name}": "config/{entry} lictor/history/config/{entry}",
            f"?name={name}.service.consul": "lictor/dns/explain",
            f"?node={name}": "lictor/maintenance",
            "?resource=key&access=read": "lictor/acl/explain",
            "": """acl/token/self connect/ca/roots connect/ca/configuration status/leader
                agent/connect/ca/roots operator/autopilot/configuration""",
        }
        return [
            ("PUT /v1/agent/service/register", "", {"Name": local}),
            *((f"GET /v1/{path}", rest, None) for rest in reads for path in reads[rest].split()),
            ("PUT /v1/lictor/agent/service/{service}", local, {"AddTags": ["t"]}),
            ("PUT /v1/agent/service/deregister/{service}", local, None),
            ("PUT /v1/session/renew/{session}", self.id, None),
            ("PUT /v1/connect/intentions/exact", ends, {"Action": "deny"}),
            ("PUT /v1/connect/intentions/{id}", self.id, moved),
            ("PUT /v1/coordinate/update", "", {"Node": name, "Coord": {"Vec": [0.5] * 8}}),
            ("POST /v1/discovery-chain/{service}", name, {"OverrideConnectTimeout": "1s"}),
            ("POST /v1/agent/connect/authorize", "", {"Target": name, "ClientCertURI": caller}),
            ("POST /v1/internal/acl/authorize", "", [{"Resource": "key", "Access": "read"}]),
            ("POST /v1/lictor/apply/claims", "", {"Items": [f"kv/{key}"]}),
        ]


@cache
def stored_commands():
    """A command of each type, from the fixtures that pin the log's format."""
    entries = (decoded(each) for each in stored_samples() if each["format"] == "log-entry")
    return {type(each.command): each.command for each in entries}


def plain_subject():
    """A subject for a state machine without a cluster."""
    return Subject(1, stored_commands()[SetQuery].query, catalog.auth_method("m"))


REASONS = {
    "lists, searches or sums up a whole table": """
        ListCoordinates ListPolicies ListAuthMethods ListNodes ReadUsage ChecksInState DumpNodes
        DumpServices KindInstances ListIntentions ListConfigEntries NameExported ListFlows
        ListHosts ListInvitations ListMeshAddresses
        ListQueries NameServices ListSessions /v1/health/state/{state} /v1/operator/usage
        /v1/lictor/kv/search /v1/lictor/doctor /v1/lictor/traffic /v1/lictor/quota
        /v1/lictor/traffic/subsets /v1/lictor/traffic/routes
        /v1/lictor/traffic/services /v1/lictor/traffic/history/{service}
        /v1/lictor/traffic/paths/{service} /v1/lictor/kv/locks
    """,
    "reads a range of the history or of the audit log": """
        ReadHistoryStatus ListKeyEvents ReadAudit SearchAudit ReadChanges /v1/lictor/audit
        /v1/lictor/audit/search /v1/lictor/history /v1/lictor/history/folder/{prefix}
        /v1/lictor/history/deleted/{prefix} /v1/lictor/stream ListKeyDeletes PlanUndelete
        /v1/lictor/history/deletes/{prefix} /v1/lictor/undelete/kv/{key}
    """,
    "relates its subject to every service": """
        ReadTopology /v1/internal/ui/service-topology/{service} /v1/lictor/intentions/plan
        /v1/lictor/intentions/suggest
    """,
    "tries a set of writes on a copy of their tables": """
        TryWrites /v1/lictor/apply/dry-run /v1/lictor/acl/dry-run
    """,
    "saves, replaces or goes through the whole state": """
        BeginRestore StageRestore CompleteRestore AbandonRestore ReapTombstones SetRetention
        NarrowWildcards
        SetFairRetention EnableEntryVirtualIPs /v1/snapshot /v1/lictor/snapshot/dry-run
    """,
    "joins or replicates a datacenter": """
        InitializeIdentity StageChanges ApplyChanges StopReplication ImportRecords PrepareACLs
        ReadReplicated /v1/lictor/federation/join /v1/lictor/federation/plan
        SetPrimary /v1/lictor/federation/promote
    """,
    "migrates from Consul": """
        BeginCutover FailCutover StageCutover CompleteCutover UpdateCutover
        /v1/lictor/migration/finish
        MirrorNode SetNodeOwner ReleaseNodes
        RecordHostBaseline ClearHostBaseline /v1/lictor/migration/accept
        /v1/lictor/migration /v1/lictor/migration/plan /v1/lictor/migration/start
        /v1/lictor/migration/abort HaltMigration SetMigrationStale
        SetMigrationPhase SetMigrationAccess
        ApplyConsulChanges
    """,
    "sets up the cluster or its CA, of which there is one": """
        InitializeACL BootstrapACL RecordSeeds SetAutopilot SetAuthority TrustRoots
        AdoptHosts SetHostTrust ReadAgentCA /v1/lictor/hosts/adopt /v1/lictor/hosts/ca
        SetFormat /v1/lictor/operator/format
        InstallIntermediate SetTrustDomains PruneRoot /v1/acl/bootstrap
        /v1/lictor/mesh-root /v1/lictor/mesh-root/rotate /v1/lictor/mesh-root/retire
    """,
    "concerns agents, servers or datacenters, and no record": """
        /v1/lictor/acl/token-users /v1/lictor/host/{name} /v1/lictor/rotation /v1/lictor/releases
        /debug/pprof/{profile} /v1/agent/self /v1/agent/version /v1/agent/host /v1/agent/metrics
        /v1/agent/metrics/stream /v1/agent/monitor /v1/agent/join/{address} /v1/agent/reload
        /v1/agent/force-leave/{node} /v1/agent/leave /v1/lictor/version /v1/lictor/top
        /v1/lictor/ready /v1/lictor/operator/raft/admit/{name}
        /v1/operator/keyring /v1/operator/raft/transfer-leader /v1/operator/raft/peer
        /v1/operator/raft/configuration /v1/operator/autopilot/health /v1/operator/autopilot/state
        /v1/acl/replication /v1/lictor/federation /v1/lictor/datacenters
        /v1/internal/federation-state/{datacenter} /v1/internal/ui/metrics-proxy/{path}
    """,
    "concerns running proxies, which agents keep in memory": """
        /v1/lictor/exposed-checks/{proxy} /v1/lictor/flows /v1/lictor/listeners /v1/lictor/proxies
        /v1/lictor/proxies/taps /v1/lictor/tap/{service} /v1/lictor/xds /v1/lictor/xds/ports
    """,
    "converts a text, or returns a fixed one": """
        /v1/acl/templated-policies
        /v1/acl/templated-policy/name/{name} /v1/acl/templated-policy/preview/{name}
        /v1/lictor/kv/yaml/{key} /v1/lictor/openapi.json
    """,
}
"""Why a command, a question or the routes of a path have no sample."""

EXEMPT = {name for names in REASONS.values() for name in names.split()}
