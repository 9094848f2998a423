"""``/v1/operator``: Raft peers, autopilot and catalog usage."""

from __future__ import annotations

from contextlib import suppress
from typing import TypedDict

from msgspec.structs import asdict

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.cluster.autopilot import DEFAULTS
from lictor.registry.compat import durations
from lictor.registry.compat.encoding import encode_json
from lictor.registry.compat.json_decode import ReadableDuration, Uint
from lictor.registry.compat.url import BadNumber
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Empty, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING,
    RPC,
    VALIDATES_OPTIONS,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.cluster import SetAutopilot
from lictor.registry.model.operator.cluster import (
    AdmitServer,
    HealthReport,
    ListPeers,
    Peer,
    Peers,
    ReadHealth,
    ReadState,
    RemovePeer,
    StateReport,
    TransferLeader,
)
from lictor.registry.model.questions.catalog import ReadUsage
from lictor.registry.model.questions.cluster import ReadAutopilot
from lictor.registry.model.records import AutopilotSettings, Record
from lictor.registry.model.responses import AutopilotConfiguration, Usage
from lictor.registry.queries.answer import Answer

route = RouteTable(
    "operator",
    {
        "id": ("string", "A server's node ID."),
        "address": ("string", "A server's address, `host:port`."),
        "global": ("flag", "Include every datacenter."),
    },
    namespaced=False,
    forward="all",
    quirks=RPC,
)


class AutopilotBody(Record, frozen=True, kw_only=True):
    """The body of ``PUT /v1/operator/autopilot/configuration``; omitted fields become zero."""

    cleanup_dead_servers: bool = False
    """Remove failed servers from Raft automatically."""
    last_contact_threshold: ReadableDuration = ReadableDuration(0)
    """A server is unhealthy after this long without contact with the leader."""
    max_trailing_logs: Uint = Uint(0)
    """A server is unhealthy if it is more than this many log entries behind."""
    min_quorum: Uint = Uint(0)
    """Cleanup leaves at least this many voters. With 0 it follows ``bootstrap_expect``."""
    server_stabilization_time: ReadableDuration = ReadableDuration(0)
    """How long a new server must be healthy before it gets a vote."""
    redundancy_zone_tag: str = ""
    """Stored without effect."""
    disable_upgrade_migration: bool = False
    """Stored without effect."""
    upgrade_version_tag: str = ""
    """Stored without effect."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class RaftServer(Peer, frozen=True, kw_only=True):
    """A member of Raft's configuration, with its progress."""

    last_index: int
    """The index of its last log entry; 0 if that is not known, as with ``?stale``."""


class RaftConfiguration(Record, frozen=True, kw_only=True):
    """Raft's configuration, with the progress of each server."""

    servers: tuple[RaftServer, ...]
    """The servers that replicate the log."""
    index: int
    """Unused."""


@route(
    "GET",
    "/v1/operator/raft/configuration",
    acl="operator:read",
    reads=VALIDATES_OPTIONS,
    rate_limited=False,
)
async def read_raft_configuration(request: Request) -> Reply[RaftConfiguration]:
    """Read the Raft configuration from the leader, or with ``?stale`` from this server."""
    stale = request.read_options.mode == "stale"
    check_datacenter(request.query, request.config.datacenter)
    peers: Peers = await request.server.operate(ListPeers(stale=stale))
    indexes: dict[str, int] = {}
    if not stale:  # only the leader knows them
        with suppress(RegistryError):  # the configuration is needed most when a cluster is unwell
            health: HealthReport = await request.server.operate(ReadHealth())
            indexes = {server.id: server.last_index for server in health.servers or ()}
    servers = tuple(
        RaftServer(**asdict(peer), last_index=indexes.get(peer.id, 0)) for peer in peers.servers
    )
    return Reply.of(RaftConfiguration(servers=servers, index=peers.index))


@route(
    "DELETE",
    "/v1/operator/raft/peer",
    acl="operator:write",
    query=("id", "address"),
    rate_limited=False,
)
async def remove_raft_peer(request: Request) -> Reply[Empty]:
    """Remove a Raft peer by ``?id`` or ``?address``."""
    query = request.query
    given = {name: query.get(name) for name in ("id", "address") if name in query}
    if not given:
        raise bad_request("name the server to remove, by ?id=ID or ?address=HOST:PORT")
    if len(given) > 1:
        raise bad_request("?id and ?address exclude each other; keep one")
    check_datacenter(query, request.config.datacenter)
    await request.server.operate(RemovePeer(**given))
    return Reply()


@route(
    "PUT",
    "/v1/lictor/operator/raft/admit/{name}",
    acl="acl:write",
    since="lictor",
    rate_limited=False,
)
async def admit_server(request: Request) -> Reply[Empty]:
    """Admit a server that proves no token, or by its name in the WAN pool its datacenter."""
    name = request.required("name the server to admit")
    input_limits.NAME.check(len(name), "name")
    check_datacenter(request.query, request.config.datacenter)
    await request.server.operate(AdmitServer(name))
    return Reply()


class Success(Record, frozen=True, kw_only=True):
    """The response to a leadership transfer."""

    success: bool
    """Always true. A transfer that fails returns an error."""


@route(
    "POST",
    "/v1/operator/raft/transfer-leader",
    acl="operator:write",
    since="1.15",
    query=("id",),
    rate_limited=False,
)
async def transfer_leader(request: Request) -> Reply[Success]:
    """Transfer leadership to the server ``?id``, or to the most up-to-date one."""
    check_datacenter(request.query, request.config.datacenter)
    await request.server.operate(TransferLeader(request.query.get("id") or ""))
    return Reply.of(Success(success=True))


@route(
    "PUT",
    "/v1/operator/raft/transfer-leader",
    acl="operator:write",
    since="1.15",
    query=("id",),
    rate_limited=False,
)
async def put_transfer_leader(request: Request) -> Reply[Success]:
    """Transfer leadership, for clients that use PUT."""
    return await transfer_leader(request)


@route("GET", "/v1/operator/autopilot/configuration", acl="operator:read", reads=VALIDATES_OPTIONS)
async def read_autopilot_configuration(request: Request) -> Reply[AutopilotConfiguration]:
    """Read the autopilot configuration."""
    check_datacenter(request.query, request.config.datacenter)
    answer = await request.server.read(ReadAutopilot(), mode=request.read_options.mode)
    found: AutopilotSettings = answer.value or DEFAULTS
    return Reply.of(
        AutopilotConfiguration(
            cleanup_dead_servers=found.cleanup_dead_servers,
            last_contact_threshold=durations.format_ns(found.last_contact_threshold),
            max_trailing_logs=found.max_trailing_logs,
            min_quorum=found.min_quorum,
            server_stabilization_time=durations.format_ns(found.server_stabilization_time),
            redundancy_zone_tag=found.redundancy_zone_tag,
            disable_upgrade_migration=found.disable_upgrade_migration,
            upgrade_version_tag=found.upgrade_version_tag,
            create_index=found.create_index,
            modify_index=found.modify_index,
        )
    )


@route(
    "PUT",
    "/v1/operator/autopilot/configuration",
    acl="operator:write",
    audit=AUDIT_DENIED,
    query=("cas",),
    body=AutopilotBody,
)
def set_autopilot_configuration(request: Request) -> Propose[bool]:
    """Update the autopilot configuration; with ``?cas``, only if its modify index matches."""
    body = request.decode(AutopilotBody)
    index = None
    if "cas" in request.query:
        try:
            index = request.number("cas")
        except BadNumber as error:
            raise bad_request(str(error)) from error
    check_datacenter(request.query, request.config.datacenter)
    settings = AutopilotSettings(
        cleanup_dead_servers=body.cleanup_dead_servers,
        last_contact_threshold=body.last_contact_threshold,
        max_trailing_logs=body.max_trailing_logs,
        min_quorum=body.min_quorum,
        server_stabilization_time=body.server_stabilization_time,
        redundancy_zone_tag=body.redundancy_zone_tag,
        disable_upgrade_migration=body.disable_upgrade_migration,
        upgrade_version_tag=body.upgrade_version_tag,
        create_index=0,
        modify_index=0,
    )
    return Propose(SetAutopilot(settings, index))


@route(
    "GET",
    "/v1/operator/autopilot/health",
    acl="operator:read",
    reads=VALIDATES_OPTIONS,
    rate_limited=False,
)
async def read_autopilot_health(request: Request) -> Reply[HealthReport]:
    """Read the servers' health; 429 if any is unhealthy."""
    check_datacenter(request.query, request.config.datacenter)
    report = await request.server.operate(ReadHealth())
    if report.healthy:
        return Reply.of(report)
    return Reply(
        429, encode_json(report), code=ErrorCode.UNHEALTHY
    )  # without a JSON content type, as in Consul


@route(
    "GET",
    "/v1/operator/autopilot/state",
    acl="operator:read",
    reads=VALIDATES_OPTIONS,
    since="1.9",
    rate_limited=False,
)
async def read_autopilot_state(request: Request) -> Reply[StateReport]:
    """Read the servers' health in the format of later Consul versions; always 200."""
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(ReadState()))


class UsageReport(TypedDict):
    """The usage counts, by datacenter."""

    Index: int
    """The index at which the state was read."""
    KnownLeader: bool
    """Whether the cluster had a leader."""
    Usage: dict[str, Usage]
    """The counts, by datacenter."""


@route(
    "GET",
    "/v1/operator/usage",
    acl="operator:read",
    reads=BLOCKING,
    since="1.15",
    query=("global",),
)
async def read_usage(request: Request) -> Ask[UsageReport]:
    """Count nodes, services and instances; with ``?global``, in every datacenter."""
    here, server = request.config.datacenter, request.server
    others = {}
    for area in await server.areas() if "global" in request.query else ():
        if area.datacenter != here:
            there = server.for_datacenter(area.datacenter)
            if there is None:
                raise Refused(phrases.NO_PATH, code=ErrorCode.DATACENTER_UNREACHABLE)
            others[area.datacenter] = (await there.read(ReadUsage())).value

    def present(answer: Answer) -> Reply[UsageReport]:
        usage = {here: answer.value, **others}
        return Reply.of({"Usage": usage, "Index": answer.index, "KnownLeader": server.known_leader})

    return Ask(ReadUsage(), present, cacheable=False)
