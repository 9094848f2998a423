"""``lictor operator``: Raft peers, autopilot, federation, usage, the quota and costly callers."""

from __future__ import annotations

from collections import Counter

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, DECIMAL, DURATION, TEXT, VALUE, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.compat import durations
from lictor.registry.model.operator.agents import AgentCallers
from lictor.registry.model.operator.cluster import Peers, ServerState, StateReport
from lictor.registry.model.quota import QuotaStatus, mebibytes
from lictor.registry.model.responses import AutopilotConfiguration, Usage
from lictor.runtime.escaping import escape

from .federation import federation
from .format_hold import cluster_format
from .management_token import management_token
from .mesh_root import mesh_root
from .promote import promote
from .rotate import rotate

operator = Group(
    "operator",
    help="""
    Manages the servers. Use with care: a wrong command can cost the cluster its
    quorum.

    $ lictor operator raft list-peers
    $ lictor operator autopilot get-config
    $ lictor operator top
    """,
)

operator.add_command(federation)
operator.add_command(cluster_format)
operator.add_command(promote)
operator.add_command(rotate)
rotate.add_command(management_token)
rotate.add_command(mesh_root)

raft = Group(
    "raft",
    parent=operator,
    summary="Manage Raft peers",
    help="""
    Lists, admits and removes Raft peers, and transfers leadership.

    $ lictor operator raft list-peers
    $ lictor operator raft remove-peer -id=8f3e2c1a-7a0b-4c9d-9f2e-6b5d4c3b2a19
    """,
)

autopilot = Group(
    "autopilot",
    parent=operator,
    summary="Manage autopilot",
    help="""
    Manages autopilot, which promotes stable servers to voters and removes dead
    ones.

    $ lictor operator autopilot get-config
    $ lictor operator autopilot set-config -cleanup-dead-servers=false
    """,
)

usage = Group(
    "usage",
    parent=operator,
    summary="Show catalog usage",
    help="""
    Counts services and their instances.

    $ lictor operator usage instances
    """,
)


@raft.command("list-peers", http=Http.SERVER, summary="List the servers in Raft's configuration")
@format_flag
def list_peers(agent: HTTPClient, format: str) -> None:
    """Lists the servers in the Raft configuration, and shows which is the leader.

    $ lictor operator raft list-peers

    With -stale any server may respond, which helps when there is no leader:

    $ lictor operator raft list-peers -stale
    """
    as_json = wants_json(format)
    with error_prefix("Error listing the Raft peers"):
        answer = agent.get("/v1/operator/raft/configuration")
        peers = answer.decode(Peers).servers
    if as_json:
        echo_data(to_json(answer.value()))
        return
    progress = {} if agent.settings.stale else _replication_progress(agent)
    rows = [
        [
            one.node,
            one.id,
            one.address,
            "leader" if one.leader else "follower",
            "true" if one.voter else "false",
            one.protocol_version or "<=1",
            *progress.get(one.id, ("-", "-")),
        ]
        for one in peers
    ]
    head = ["Node", "ID", "Address", "State", "Voter", "RaftProtocol"]
    echo_block(columns([[*head, "Commit Index", "Trails Leader By"], *rows]))


def _has_answered(server: ServerState) -> bool:
    """Whether the present leader has ever had the server's term and index."""
    return not server.last_contact.startswith("-")


def _replication_progress(agent: HTTPClient) -> dict[str, tuple[str, str]]:
    """By server ID, its last index and its distance from the leader, who alone knows them."""
    with error_prefix("Error reading the servers' indexes"):
        try:
            state = agent.get("/v1/operator/autopilot/state").decode(StateReport)
        except NotFound:  # Consul before 1.9, from which a cluster may be moving
            return {}
    newest = max((each.last_index for each in state.servers.values()), default=0)
    found = {}
    for id_, server in state.servers.items():
        if not _has_answered(server):
            continue
        lag = newest - server.last_index
        text = "1 commit" if lag == 1 else f"{lag} commits"
        found[id_] = (str(server.last_index), "-" if id_ == state.leader else text)
    return found


@raft.command(
    "admit",
    usage="[options] NAME",
    max_args=1,
    http=Http.SERVER,
    summary="Admit a server that has no management token",
)
def admit(agent: HTTPClient, args: tuple[str, ...]) -> None:
    """Admits a running server to a cluster with ACLs, which gives it all data.

    Use it for a new server whose settings have no token with acl:write. Check
    its address with "lictor members" first, and run this command against
    another agent. Your token needs acl:write.

    $ lictor operator raft admit server-4

    A name from "lictor members -wan" admits that server's datacenter, which
    then gets the tokens of the requests for it:

    $ lictor operator raft admit server-1.dc2
    """
    if len(args) != 1:
        raise UsageError("Error: expected one argument, the server's NAME")
    with error_prefix("Error admitting the server"):
        agent.put(f"/v1/lictor/operator/raft/admit/{args[0]}")
    echo(f'Admitted the server "{escape(args[0])}"')


@raft.command("remove-peer", http=Http.SERVER, summary="Remove a server from Raft's configuration")
@flag("-address", TEXT, "The address of the server: host:port.", default="")
@flag("-id", TEXT, "The ID of the server.", default="")
def remove_peer(agent: HTTPClient, address: str, id: str) -> None:
    """Removes a server from Raft's configuration.

    Use it for a dead server that was not removed automatically. For a healthy
    server, run "lictor leave" instead.

    $ lictor operator raft remove-peer -address=10.0.0.7:8300
    """
    if not address and not id:
        raise Failure(
            "Error: -id or -address is required; `lictor operator raft list-peers` shows both"
        )
    if address and id:
        raise Failure("Error: -id and -address exclude each other")
    query = {"address": address} if address else {"id": id}
    with error_prefix("Error removing peer"):
        agent.delete("/v1/operator/raft/peer", query)
    ((kind, value),) = query.items()
    echo(f'Removed peer with {kind} "{value}"')


@raft.command("transfer-leader", http=Http.SERVER, summary="Transfer leadership to another server")
@flag("-id", TEXT, "The ID of the new leader; by default the most up to date server.", default="")
def transfer_leader(agent: HTTPClient, id: str) -> None:
    """Transfers Raft leadership to another server, without an outage.

    $ lictor operator raft transfer-leader
    """
    with error_prefix("Error transferring leadership"):
        agent.post("/v1/operator/raft/transfer-leader", {"id": id or None})
    echo("Success")


EXIT_UNHEALTHY = 2
CONFIGURATION = "/v1/operator/autopilot/configuration"


@autopilot.command("get-config", http=Http.SERVER, summary="Show the configuration")
@format_flag
def get_config(agent: HTTPClient, format: str) -> None:
    """Prints autopilot's configuration.

    $ lictor operator autopilot get-config
    """
    as_json = wants_json(format)
    with error_prefix("Error reading autopilot's configuration"):
        answer = agent.get(CONFIGURATION)
        now = answer.decode(AutopilotConfiguration)
    if as_json:
        echo_data(to_json(answer.value()))
        return
    echo(f"CleanupDeadServers = {_word(now.cleanup_dead_servers)}")
    echo(f"LastContactThreshold = {now.last_contact_threshold}")
    echo(f"MaxTrailingLogs = {now.max_trailing_logs}")
    echo(f"MinQuorum = {now.min_quorum}")
    echo(f"ServerStabilizationTime = {now.server_stabilization_time}")
    echo(f'RedundancyZoneTag = "{now.redundancy_zone_tag}"')
    echo(f"DisableUpgradeMigration = {_word(now.disable_upgrade_migration)}")
    echo(f'UpgradeVersionTag = "{now.upgrade_version_tag}"')


def _word(value: bool) -> str:
    return "true" if value else "false"


@autopilot.command("set-config", http=Http.SERVER, summary="Update the configuration")
@flag("-cleanup-dead-servers", BOOL, "Remove dead servers once they are replaced.", default=...)
@flag("-last-contact-threshold", DURATION, "Maximum time a healthy server misses the leader.")
@flag("-max-trailing-logs", DECIMAL, "By how many log entries a healthy server may lag.")
@flag("-min-quorum", DECIMAL, "Never remove dead servers below this server count.")
@flag("-server-stabilization-time", DURATION, "How long a new server must be healthy to vote.")
@flag("-redundancy-zone-tag", VALUE, "The node metadata key that names redundancy zones.")
@flag("-disable-upgrade-migration", BOOL, "Disable migration to newer servers.", default=...)
@flag("-upgrade-version-tag", VALUE, "The node metadata key that holds the upgrade version.")
def set_config(agent: HTTPClient, **given: object) -> None:
    """Updates autopilot's configuration. Omitted settings keep their values.

    $ lictor operator autopilot set-config -server-stabilization-time=30s
    """
    with error_prefix("Error reading autopilot's configuration"):
        now = agent.get(CONFIGURATION).decode(AutopilotConfiguration)
    changes = {
        name: durations.format(value) if isinstance(value, float) else value
        for name, value in given.items()
        if value is not None and value is not ...
    }
    desired = msgspec.structs.replace(now, **changes)
    with error_prefix("Error updating autopilot's configuration"):
        done = agent.put(CONFIGURATION, {"cas": str(now.modify_index)}, body=desired).decode(bool)
    if not done:
        raise Failure(
            "Error: another writer changed the configuration meanwhile; run the command again"
        )
    echo("Configuration updated!")


@autopilot.command("state", http=Http.SERVER, summary="Show the health of the servers")
@flag("-require-healthy", BOOL, "Exit with 2 unless all servers are healthy.")
@format_flag
def show_state(agent: HTTPClient, require_healthy: bool, format: str) -> int:
    """Prints autopilot's view of the servers: health, voters and failure tolerance.

    $ lictor operator autopilot state
    """
    as_json = wants_json(format)
    with error_prefix("Error reading autopilot's state"):
        answer = agent.get("/v1/operator/autopilot/state")
        state = answer.decode(StateReport)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        _show_state(state)
    return EXIT_UNHEALTHY if require_healthy and not state.healthy else 0


def _show_state(state: StateReport) -> None:
    echo(f"Healthy:                      {_word(state.healthy)}")
    echo(f"Failure Tolerance:            {state.failure_tolerance}")
    echo(f"Optimistic Failure Tolerance: {state.optimistic_failure_tolerance}")
    echo(f"Leader:                       {state.leader}")
    echo("Voters:")
    for voter in state.voters:
        echo(f"   {voter}")
    echo("Servers:")
    for server in sorted(state.servers.values(), key=lambda each: each.id):
        _show_server(server)


def _show_server(server: ServerState) -> None:
    echo(f"   {server.id}")
    rows = (
        ("Name", server.name),
        ("Address", server.address),
        ("Version", server.version),
        ("Status", server.status),
        ("Node Type", server.node_type),
        ("Node Status", server.node_status),
        ("Healthy", _word(server.healthy)),
        ("Last Contact", server.last_contact if _has_answered(server) else "unknown"),
        ("Last Term", str(server.last_term) if _has_answered(server) else "unknown"),
        ("Last Index", str(server.last_index) if _has_answered(server) else "unknown"),
    )
    for title, value in rows:
        echo(f"      {f'{title}:':<17}{value}")
    if server.meta:
        echo("      Meta")
        for key, value in sorted(server.meta.items()):
            echo(f'         "{key}": "{value}"')


class Usages(msgspec.Struct, frozen=True, rename="pascal"):
    """Usage counts by datacenter."""

    usage: dict[str, Usage]


@usage.command("instances", http=Http.SERVER, summary="Count services and their instances")
@flag("-billable", BOOL, "Count only instances that are not proxies, gateways or servers.")
@flag("-connect", BOOL, "Count only service mesh instances, by kind.")
@flag("-all-datacenters", BOOL, "Count all datacenters together.")
@format_flag
def count_instances(
    agent: HTTPClient,
    billable: bool,
    connect: bool,
    all_datacenters: bool,
    format: str,
) -> None:
    """Counts the instances of services, and those of proxies and gateways.

    $ lictor operator usage instances -all-datacenters
    """
    as_json = wants_json(format)
    if billable and connect:
        raise Failure("Error: -billable and -connect exclude each other")
    with error_prefix("Error counting the instances"):
        query = {"global": "true" if all_datacenters else None}
        found = agent.get("/v1/operator/usage", query).decode(Usages).usage
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found)))
        return
    parts = []
    if not connect:
        counts = {name: each.billable_service_instances for name, each in found.items()}
        total, services = sum(counts.values()), sum(each.services for each in found.values())
        lines = [
            f"{escape(name)} Billable Service Instances: {count}" for name, count in counts.items()
        ]
        parts.append("\n".join([f"Billable Service Instances Total: {total}", *lines]))
        table = columns([("Services", "Service instances"), (str(services), str(total))])
        parts.append(f"Billable Services\n{table}")
        nodes = [(name, str(found[name].nodes)) for name in sorted(found)]
        nodes.append(("Total", str(sum(each.nodes for each in found.values()))))
        parts.append("Nodes\n" + columns([("Datacenter", "Count"), *nodes]))
    if not billable:
        kinds: Counter[str] = Counter()
        for each in found.values():
            kinds.update(each.connect_service_instances)
        rows = [(kind, str(count)) for kind, count in sorted(kinds.items())]
        parts.append("Connect Services\n" + columns([("Type", "Service instances"), *rows]))
    echo_block("\n\n".join(parts))


@operator.command("quota", http=Http.SERVER, summary="Show what fills the state")
@format_flag
def quota(agent: HTTPClient, format: str) -> None:
    """Shows the size of the state, its quota, and what fills it.

    The token needs operator:read. Key prefixes, services, nodes and auth
    methods are listed only if the token may read them.

    $ lictor operator quota
    """
    as_json = wants_json(format)
    with error_prefix("Error reading the quota"):
        answer = agent.get("/v1/lictor/quota")
        status = answer.decode(QuotaStatus)
    if as_json:
        echo_data(to_json(answer.value()))
        return
    memory = status.memory_limit_bytes
    totals = [
        ("State", mebibytes(status.size_bytes)),
        ("Quota", mebibytes(status.quota_bytes) if status.quota_bytes else "none"),
        ("Smallest server", mebibytes(memory) if memory else "unknown"),
    ]
    categories = [(name, mebibytes(size)) for name, size in status.categories.items()]
    owners = [
        (each.name or "*", each.kind, mebibytes(each.size_bytes), "yes" if each.largest else "no")
        for each in status.owners
    ]
    parts = [columns(totals), columns([("Category", "Size"), *categories])]
    if owners:
        parts.append(columns([("Owner", "Kind", "Size", "Refused first"), *owners]))
    echo_block("\n\n".join(parts))


class Top(msgspec.Struct, frozen=True, rename="pascal"):
    """The costliest callers of each agent."""

    agents: list[AgentCallers]


@operator.command("top", http=Http.SERVER, summary="List the costliest callers")
@flag("-rows", DECIMAL, "How many rows to show.", default=20)
@format_flag
def top(agent: HTTPClient, rows: int, format: str) -> None:
    """Lists the callers that have cost most in the last 30 to 60 seconds.

    It covers every server and the agent that is asked. A caller is a token's
    accessor ID, or an address if it has no valid token. Load is the estimated
    share of one core. The token needs operator:read.

    $ lictor operator top
    """
    as_json = wants_json(format)
    with error_prefix("Error reading the callers"):
        answer = agent.get("/v1/lictor/top", {"rows": str(rows)})
        agents = answer.decode(Top).agents
    if as_json:
        echo_data(to_json(answer.value()))
        return
    loads = [
        (caller.cost_seconds / max(each.seconds, 1.0), each.node, caller)
        for each in agents
        for caller in each.callers
    ]
    lines = [
        (
            node,
            caller.accessor_id or caller.address or "-",
            caller.route,
            f"{load:.1%}",
            *map(str, (caller.requests, caller.body_bytes, caller.queued, caller.rejected)),
        )
        for load, node, caller in sorted(loads, key=lambda each: -each[0])[:rows]
    ]
    head = ("Node", "Caller", "Route", "Load", "Requests", "Bytes", "Queued", "Rejected")
    echo_block(columns([head, *lines]))
    for each in agents:
        if each.error:
            echo(f"No report from {escape(each.node)}: {escape(each.error)}", err=True)
