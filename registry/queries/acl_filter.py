"""ACL filtering of answers, with one filter per question type.

Lists omit what the token cannot read, and the view notes that they did. A read by name is denied
wherever Consul denies it, whether or not the record exists.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sized
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from lictor.connect.discovery.config_entries import WILDCARD
from lictor.registry.acl.authorizer import Access, Authorizer, Resource
from lictor.registry.acl.permissions import denial, require, require_any
from lictor.registry.acl.txn import denied, require_reading, visible_records
from lictor.registry.config_entries.kinds import may_read_entry, require_entry_read
from lictor.registry.limits.budget import metered
from lictor.registry.model import questions as q
from lictor.registry.model.acl import ANONYMOUS_ID, ACLToken
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.history import (
    ChangeEvent,
    ChangePage,
    KeyDelta,
    RollbackPlan,
    ServiceDelta,
    StatusChange,
)
from lictor.registry.model.prepared_query import PreparedQuery, QueryMatch, is_named
from lictor.registry.model.records import (
    AnyConfigEntry,
    CheckServiceNode,
    HealthCheck,
    KVEntry,
    Node,
    NodeService,
    ServiceIntentions,
    Session,
)
from lictor.registry.model.responses import (
    Neighbour,
    NodeDump,
    NodeServiceList,
    NodeWithServices,
    Settled,
    Topology,
)
from lictor.registry.state.view import View

from .token_resolver import Granted, resolve

HIDDEN: Final = "<hidden>"
"""Replaces a secret that the caller may not see. Source: Consul."""


class Caller:
    """The caller with the token ``secret``, resolved against ``view``.

    Resolution is lazy, so public data is returned even for an unknown token.
    """

    def __init__(self, view: View, secret: str, settings: ACLSettings) -> None:
        self.view = view
        self.settings = settings
        self._secret = secret
        # not cached_property, whose lock costs more than a resolution
        self._granted: Granted | None = None
        self._authorizer: Authorizer | None = None

    @property
    def granted(self) -> Granted:
        """The token's grants.

        Raises:
            NoToken: the token does not exist.
        """
        if self._granted is None:
            self._granted = resolve(self.view, self._secret, self.settings)
        return self._granted

    @property
    def authorizer(self) -> Authorizer:
        """The token's authorizer."""
        if self._authorizer is None:
            self._authorizer = self.granted.authorizer
        return self._authorizer

    def require(self, resource: Resource, name: str, access: Access) -> None:
        """Require ``access`` to the resource ``name``.

        Raises:
            PermissionDenied: the token does not allow it.
        """
        require(self.authorizer, resource, name, access)

    def note_filtered(self) -> None:
        """Note that a result was omitted. As in Consul, an anonymous caller is not told."""
        if self.granted.accessor not in {"", ANONYMOUS_ID}:
            self.view.filtered = True

    def instance(self, node: str, service: str) -> bool:
        """Whether an instance of ``service`` on ``node`` is readable."""
        allows = self.authorizer.allows
        return allows("node", node, "read") and allows("service", service, "read")


ACLFilter: TypeAlias = Callable[[Caller, Any, Any], object]
"""Takes the caller, the question and its answer; returns the filtered answer."""


def _open(caller: Caller, question: q.Question, value: object) -> object:
    """No filtering."""
    del caller, question
    return value


def _rows(may_see: Callable[[Caller, Any], bool]) -> ACLFilter:
    """A filter that keeps the rows for which ``may_see`` is true."""

    def apply(caller: Caller, _: q.Question, value: Iterable[Any]) -> object:
        caller.granted  # noqa: B018 - rejects an unknown token even if there are no rows
        return [row for row in metered(value) if may_see(caller, row)]

    return apply


def _given(resource: Resource, name: Callable[[Any], str], access: Access = "read") -> ACLFilter:
    """A filter that requires access to the resource that the question names."""

    def apply(caller: Caller, question: Any, value: object) -> object:
        caller.require(resource, name(question), access)
        return value

    return apply


def _unnamed(_: q.Question) -> str:
    return ""


# -- catalog --------------------------------------------------------------------------------------


def _node(caller: Caller, node: Node) -> bool:
    return caller.authorizer.allows("node", node.name, "read")


def _check(caller: Caller, check: HealthCheck) -> bool:
    allows = caller.authorizer.allows
    return allows("node", check.node, "read") and (
        not check.service_name or allows("service", check.service_name, "read")
    )


def _healthy(caller: Caller, found: CheckServiceNode) -> bool:
    return caller.instance(found.node.name, found.service.name)


def _owner(caller: Caller, _: q.FindAddress, owner: q.AddressOwner | None) -> q.AddressOwner | None:
    if owner is None or not caller.authorizer.allows("node", owner.node, "read"):
        return None
    is_seen = not owner.service or caller.authorizer.allows("service", owner.service, "read")
    return owner if is_seen else None


def _services(caller: Caller, services: Iterable[NodeService]) -> tuple[NodeService, ...]:
    return tuple(
        each for each in services if caller.authorizer.allows("service", each.name, "read")
    )


def _names(caller: Caller, _: q.NameServices, value: dict[str, list[str]]) -> object:
    allows = caller.authorizer.allows
    return {name: tags for name, tags in value.items() if allows("service", name, "read")}


def _read_node(caller: Caller, _: q.ReadNode, node: Node | None) -> Node | None:
    return node if caller.authorizer.allows("node", node.name if node else "", "read") else None


def _virtual_address(caller: Caller, question: q.ReadVirtualAddress, address: str) -> str:
    return address if caller.authorizer.allows("service", question.service.lower(), "read") else ""


def _node_services(
    caller: Caller, _: q.NodeServices, value: NodeWithServices | None
) -> NodeWithServices | None:
    allows = caller.authorizer.allows
    if value is None or not _node(caller, value.node):
        return None
    kept = {
        id_: each for id_, each in value.services.items() if allows("service", each.name, "read")
    }
    return NodeWithServices(node=value.node, services=kept)


def _node_list(caller: Caller, _: q.ListNodeServices, value: NodeServiceList) -> NodeServiceList:
    authorizer = caller.authorizer
    if value.node is None or not authorizer.allows("node", value.node.name, "read"):
        return NodeServiceList(node=None, services=None)
    return NodeServiceList(
        node=value.node,
        services=None if value.services is None else _services(caller, value.services),
    )


def _dumped(caller: Caller, dump: NodeDump) -> NodeDump | None:
    allows = caller.authorizer.allows
    if not allows("node", dump.node, "read"):
        return None
    return msgspec.structs.replace(
        dump,
        services=_services(caller, dump.services),
        checks=tuple(check for check in dump.checks if _check(caller, check)),
    )


def _dump_node(caller: Caller, _: q.DumpNode, value: NodeDump | None) -> NodeDump | None:
    caller.granted  # noqa: B018 - as in _rows
    return None if value is None else _dumped(caller, value)


def _dump_nodes(caller: Caller, _: q.DumpNodes, value: list[NodeDump]) -> list[NodeDump]:
    return [shown for dump in metered(value) if (shown := _dumped(caller, dump)) is not None]


# -- keys -----------------------------------------------------------------------------------------


def key_filter(caller: Caller, prefix: str) -> Callable[[str], bool]:
    """A predicate for the readable keys below ``prefix``.

    Raises:
        PermissionDenied: the caller may not list the prefix.
    """
    if caller.settings.lists_keys:
        caller.require("key", prefix, "list")
    allows = caller.authorizer.allows

    def sees(key: str) -> bool:
        if allows("key", key, "read"):
            return True
        caller.note_filtered()
        return False

    return sees


def may_read_below(caller: Caller, prefix: str) -> bool:
    """Whether the rules allow reading some key that starts with ``prefix``."""
    return caller.authorizer.allows_any("key", "read", prefix=prefix)


def _list_keys(caller: Caller, question: q.ListKeys, value: list[KVEntry]) -> list[KVEntry]:
    sees = key_filter(caller, question.prefix)
    return [entry for entry in metered(value) if sees(entry.key)]


def _name_keys(caller: Caller, question: q.NameKeys, value: list[str]) -> list[str]:
    return list(filter(key_filter(caller, question.prefix), metered(value)))


def denied_operations(caller: Caller, question: q.ReadOperations) -> Settled | None:
    """The failed result of a read-only transaction if ``caller`` is denied any operation."""
    return denied(question.operations, partial(require_reading, caller.authorizer))


def _settled(caller: Caller, _: q.ReadOperations, value: Settled) -> Settled:
    authorizer = caller.authorizer
    if value.results is None:
        return value
    return Settled(results=visible_records(authorizer, value.results), errors=None)


# -- sessions and queries -------------------------------------------------------------------------


def _session(caller: Caller, session: Session) -> bool:
    return caller.authorizer.allows("session", session.node, "read")


def _may_see_query(caller: Caller, query: PreparedQuery) -> bool:
    """Whether a query is readable: by ACL rule if it is named, otherwise by knowing its ID."""
    return not is_named(query) or caller.authorizer.allows("query", query.name, "read")


def _without_token(caller: Caller, query: PreparedQuery) -> PreparedQuery:
    if not query.token or caller.authorizer.allows("acl", "", "write"):
        return query
    return msgspec.structs.replace(query, token=HIDDEN)


def _queries(caller: Caller, _: q.ListQueries, value: list[PreparedQuery]) -> list[PreparedQuery]:
    sees_all = caller.authorizer.allows("acl", "", "write")
    return [
        _without_token(caller, query)
        for query in value
        if sees_all or (is_named(query) and _may_see_query(caller, query))
    ]


def _query(caller: Caller, _: q.ReadQuery, value: list[PreparedQuery]) -> list[PreparedQuery]:
    for query in value:
        if not _may_see_query(caller, query):
            raise denial(caller.authorizer, "read", "query")
    return [_without_token(caller, query) for query in value]


def _explained(
    caller: Caller, _: q.ExplainQuery, query: PreparedQuery | None
) -> PreparedQuery | None:
    if query is None:
        return None
    if not _may_see_query(caller, query):
        raise denial(caller.authorizer, "read", "query")
    return _without_token(caller, query)


def _executed(caller: Caller, _: q.ExecuteQuery, match: QueryMatch | None) -> QueryMatch | None:
    """Filter by the query's own token if it has one, otherwise by the caller's."""
    if match is None:
        return None
    if match.query.token:
        caller = Caller(caller.view, match.query.token, caller.settings)
    caller.granted  # noqa: B018 - as in _rows
    kept = [place for place, found in enumerate(match.nodes) if _healthy(caller, found)]
    return QueryMatch(
        query=msgspec.structs.replace(match.query, token=""),
        nodes=tuple(match.nodes[place] for place in kept),
        distances=tuple(match.distances[place] for place in kept) if match.distances else (),
    )


# -- tokens ---------------------------------------------------------------------------------------


def _read_token(caller: Caller, _: q.ReadToken, token: ACLToken | None) -> ACLToken | None:
    caller.require("acl", "", "read")
    return None if token is None else _without_secret(caller, token)


def _list_tokens(caller: Caller, _: q.ListTokens, value: list[ACLToken]) -> list[ACLToken]:
    caller.require("acl", "", "read")
    return [_without_secret(caller, token) for token in metered(value)]


def _without_secret(caller: Caller, token: ACLToken) -> ACLToken:
    """``token`` with its secret redacted, unless the caller has ``acl:write``."""
    if caller.authorizer.allows("acl", "", "write"):
        return token
    return msgspec.structs.replace(token, secret_id=HIDDEN)


# -- the mesh -------------------------------------------------------------------------------------


def _intentions(
    caller: Caller, _: q.ListIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """The intentions whose source or destination is readable."""
    return [shown for entry in value if (shown := visible(caller.authorizer, entry)) is not None]


def _intention(
    caller: Caller, _: q.ReadIntention, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    require_any(caller.authorizer, "read", "intentions")
    if any(visible(caller.authorizer, entry) is None for entry in value):
        raise denial(caller.authorizer, "read", "intentions")
    return value


def visible(authorizer: Authorizer, entry: ServiceIntentions) -> ServiceIntentions | None:
    """The readable intentions of one destination."""
    if authorizer.allows("intentions", entry.name, "read"):
        return entry
    kept = tuple(
        source for source in entry.sources if authorizer.allows("intentions", source.name, "read")
    )
    return msgspec.structs.replace(entry, sources=kept) if kept else None


def _matching_intentions(
    caller: Caller, question: q.MatchIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """A destination's intentions, for callers who may read them or authorize connections."""
    if not caller.authorizer.allows("service", question.destination, "read"):
        caller.require("intentions", question.destination, "read")
    return value


def _entry(
    caller: Caller, question: q.ReadConfigEntry, value: AnyConfigEntry | None
) -> AnyConfigEntry | None:
    require_entry_read(caller.authorizer, question.kind, question.name)
    return value


def _linked(caller: Caller, question: q.ListGatewayServices, value: list[Any]) -> list[Any]:
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    return [row for row in value if allows("service", row.service.name, "read")]


def _dump_gateway(caller: Caller, question: q.DumpGateway, value: list[Any]) -> list[Any]:
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    return [
        msgspec.structs.replace(row, instances=seen)
        for row in value
        if allows("service", row.link.service.name, "read")
        and ((seen := tuple(filter(partial(_healthy, caller), row.instances))) or not row.instances)
    ]


def _gateway_intentions(
    caller: Caller, question: q.GatewayIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """Omits unreadable services, whose intentions would reveal that they are linked."""
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    seen = [each for each in value if each.name == WILDCARD or allows("service", each.name, "read")]
    return _intentions(caller, q.ListIntentions(), seen)


def _topology(caller: Caller, question: q.ReadTopology, value: Topology) -> Topology:
    caller.require("service", question.service, "read")
    caller.require("service", value.service, "read")  # the lookup ignores case
    seen = msgspec.structs.replace(
        value,
        upstreams=_neighbours(caller, value.upstreams),
        downstreams=_neighbours(caller, value.downstreams),
    )
    return msgspec.structs.replace(seen, filtered=seen != value)


def _neighbours(caller: Caller, found: Iterable[Neighbour]) -> tuple[Neighbour, ...]:
    return tuple(
        msgspec.structs.replace(row, instances=seen)
        for row in found
        if caller.authorizer.allows("service", row.name, "read")
        and ((seen := tuple(filter(partial(_healthy, caller), row.instances))) or not row.instances)
    )


# -- history --------------------------------------------------------------------------------------


def _revisions(caller: Caller, question: q.ListRevisions, value: object) -> object:
    if question.kind == "kv":
        caller.require("key", question.name, "read")
    else:
        require_entry_read(caller.authorizer, question.kind, question.name)
    return value


def _timeline(caller: Caller, question: q.ReadTimeline, value: list[StatusChange]) -> object:
    caller.require("service", question.service, "read")
    return [row for row in value if caller.authorizer.allows("node", row.node, "read")]


def _rollback(caller: Caller, question: q.PlanRollback, plan: RollbackPlan) -> RollbackPlan:
    if not question.recurse:
        caller.require("key", question.key, "read")
        return plan
    sees = key_filter(caller, question.key)
    return RollbackPlan(to=plan.to, changes=tuple(c for c in metered(plan.changes) if sees(c.key)))


def _changes(caller: Caller, question: q.ReadChanges, page: ChangePage) -> ChangePage:
    allows = caller.authorizer.allows
    for prefix in question.prefixes if caller.settings.lists_keys else ():
        caller.require("key", prefix, "list")

    def shown(event: ChangeEvent) -> ChangeEvent:
        keys, services = event.kv, event.services
        return msgspec.structs.replace(
            event,
            kv=KeyDelta(
                added=[e for e in metered(keys.added) if allows("key", e.key, "read")],
                changed=[e for e in metered(keys.changed) if allows("key", e.key, "read")],
                deleted=[key for key in metered(keys.deleted) if allows("key", key, "read")],
                purged=[key for key in metered(keys.purged) if allows("key", key, "read")],
            ),
            services=ServiceDelta(
                added=[row for row in metered(services.added) if _healthy(caller, row)],
                changed=[row for row in metered(services.changed) if _healthy(caller, row)],
                deleted=[i for i in services.deleted if caller.instance(i.node, i.service_name)],
            ),
        )

    return ChangePage(page.through, [e for e in map(shown, page.events) if not e.is_empty])


def _audit(caller: Caller, _: q.ReadAudit, value: object) -> object:
    """The records name keys, services and accessors of all kinds."""
    caller.require("acl", "", "read")
    caller.require("operator", "", "read")
    return value


_acl: Final = _given("acl", _unnamed)

ACL_FILTERS: Final[dict[type[q.Question], ACLFilter]] = {
    q.ReadKey: _given("key", lambda question: question.key),
    q.ListKeys: _list_keys,
    q.NameKeys: _name_keys,
    q.NameServices: _names,
    q.ServiceInstances: _rows(lambda caller, row: caller.instance(row.node, row.service_name)),
    q.ServiceHealth: _rows(_healthy),
    q.ListNodes: _rows(_node),
    q.ReadNode: _read_node,
    q.ReadUsage: _given("operator", _unnamed),
    q.ReadVirtualAddress: _virtual_address,
    q.NodeServices: _node_services,
    q.ListNodeServices: _node_list,
    q.NodeChecks: _rows(_check),
    q.ServiceChecks: _rows(_check),
    q.ChecksInState: _rows(_check),
    q.ReadSession: _rows(_session),
    q.NodeSessions: _rows(_session),
    q.ListSessions: _rows(_session),
    q.ListIntentions: _intentions,
    q.ReadIntention: _intention,
    q.ListQueries: _queries,
    q.ReadQuery: _query,
    q.ExplainQuery: _explained,
    q.ExecuteQuery: _executed,
    q.DumpNodes: _dump_nodes,
    q.DumpNode: _dump_node,
    q.DumpServices: _rows(_healthy),
    q.KindInstances: _rows(_healthy),
    q.ReadAutopilot: _given("operator", _unnamed),
    q.MatchIntentions: _matching_intentions,
    q.ReadConfigEntry: _entry,
    q.ListConfigEntries: _rows(lambda caller, entry: may_read_entry(caller.authorizer, entry)),
    q.CompileChain: _given("service", lambda question: question.service),
    q.ListGatewayServices: _linked,
    q.DumpGateway: _dump_gateway,
    q.GatewayIntentions: _gateway_intentions,
    q.ReadTopology: _topology,
    q.NameExported: _rows(lambda caller, name: caller.authorizer.allows("service", name, "read")),
    q.ReadHistoryStatus: _open,
    q.ListRevisions: _revisions,
    q.ReadTimeline: _timeline,
    q.PlanRollback: _rollback,
    q.ReadChanges: _changes,
    q.ReadAudit: _audit,
    q.ReadCARoots: _open,
    q.ReadToken: _read_token,
    q.ReadOwnToken: _open,
    q.ListTokens: _list_tokens,
    q.ReadPolicy: _acl,
    q.ListPolicies: _acl,
    q.ReadRole: _acl,
    q.ListRoles: _acl,
    q.ReadAuthMethod: _acl,
    q.ListAuthMethods: _acl,
    q.ReadBindingRule: _acl,
    q.ListBindingRules: _acl,
    q.ReadCAConfiguration: _given("operator", _unnamed, "write"),
    q.ReadOperations: _settled,
    q.FindAddress: _owner,
    q.FindInstances: _rows(_healthy),
    q.ListCoordinates: _rows(
        lambda caller, row: caller.authorizer.allows("node", row.node, "read")
    ),
    q.ReadCoordinates: _given("node", lambda question: question.node),
    q.ListFlows: _rows(
        lambda caller, flow: (
            caller.authorizer.allows("intentions", flow.source, "read")
            or caller.authorizer.allows("intentions", flow.destination, "read")
        )
    ),
}
"""One filter per question type; a test checks that none is missing."""


def filter_answer(caller: Caller, question: q.Question, value: object) -> object:
    """Filter ``value``, the answer to the plain ``question``, for ``caller``.

    Raises:
        PermissionDenied: the caller may not ask the question.
    """
    return ACL_FILTERS[type(question)](caller, question, value)


_NESTED_LISTS: Final = (
    q.NodeServices, q.ListNodeServices, q.DumpNode, q.DumpNodes, q.DumpGateway, q.ListIntentions,
)  # fmt: skip


def is_filtered(question: q.Question, value: object, shown: object) -> bool:
    """Whether ``shown``, the result of :func:`filter_answer`, lacks an item of ``value``."""
    if isinstance(value, NodeServiceList) and value.node is None:
        return False
    if isinstance(value, QueryMatch) and isinstance(shown, QueryMatch):
        return len(shown.nodes) < len(value.nodes)
    if isinstance(question, _NESTED_LISTS):
        return shown != value
    return isinstance(value, list | dict) and isinstance(shown, Sized) and len(shown) < len(value)
