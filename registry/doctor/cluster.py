"""Checks of the servers, the members, and what their configuration exposes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final

from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.server_tags import CONSUL_SERVER

from .facts import Facts, Finding, Skipped, Unknown, error, known, warning
from .host_advice import removal

MAX_NAMES: Final = 5

UNSEEN: Final = {
    "denied": "not seen, for lack of an agent token",
    "silent": "not seen, no report arrives",
    "pending": "not seen, no report has reached this leader yet",
    "older": "not seen, an older release",
    "unreachable": "not seen, no answer",
}
"""By the state of an agent's report."""


def token_without_access(facts: Facts) -> Iterator[Finding]:
    """The token can read something to check."""
    reads = partial(facts.authorizer.allows_any, access="read")
    if not (
        reads("operator") or reads("mesh") or reads("agent") or (reads("service") and reads("node"))
    ):
        yield error(
            "token",
            "it may read no server, agent or service instance, so this run says nothing of them",
            "Use a token with the policy builtin/global-read-only, by -token or CONSUL_HTTP_TOKEN.",
        )


def no_leader(facts: Facts) -> Iterator[Finding]:
    """The cluster has a leader."""
    if facts.no_leader:
        yield error(
            facts.node,
            f"this agent reaches no leader: {facts.no_leader}",
            "Start a majority of the servers and check that they reach each other's server port. "
            "If a majority is lost for good, recover with peers.json (docs/guides/hosts.md).",
        )


def quorum_margin(facts: Facts) -> Iterator[Finding]:
    """The cluster survives the loss of a server."""
    voters = [server for server in known(facts.servers) if server.voter]
    if len(voters) == 1:
        raise Skipped("the cluster has one voter; production needs three or five")
    healthy, quorum = sum(server.healthy for server in voters), len(voters) // 2 + 1
    if healthy <= quorum:
        is_degraded = healthy < len(voters)
        yield (error if is_degraded else warning)(
            "raft",
            f"{healthy} of {len(voters)} voters are healthy, and a quorum needs {quorum}",
            "Repair or replace the unhealthy servers before you stop another."
            if is_degraded
            else "Add a third server.",
        )


def even_voters(facts: Facts) -> Iterator[Finding]:
    """The number of voters is odd."""
    count = sum(server.voter for server in known(facts.servers))
    if count > 2 and count % 2 == 0:
        yield warning(
            "raft",
            f"{count} voters tolerate no more failures than {count - 1}",
            "Add or remove one server, or make one a read_replica.",
        )


def unreachable_servers(facts: Facts) -> Iterator[Finding]:
    """The leader reaches every server."""
    for server in known(facts.servers):
        if not server.reachable:
            remove_peer = f"`lictor operator raft remove-peer -address={server.address}`"
            yield error(
                server.name or server.address,
                f"it does not answer at {server.address}; gossip has it as {server.serf_status}",
                "Start it or a replacement. To shrink the cluster instead, remove it with "
                f"{removal(facts, server.name, remove_peer)}.",
            )


def lagging_servers(facts: Facts) -> Iterator[Finding]:
    """Every server keeps up with the leader."""
    for server in known(facts.servers):
        if server.reachable and server.is_lagging:
            yield warning(
                server.name or server.address,
                f"{server.reason}; it is {server.entries_behind} log entries behind",
                "Check its disk latency, its CPU and its network path to the leader.",
            )


def storage_faults(facts: Facts) -> Iterator[Finding]:
    """Every server can write to its disk."""
    for server in known(facts.servers):
        if server.storage_fault:
            yield error(
                server.name or server.address,
                server.storage_fault,
                "Free space in its data_dir. A damaged log is repaired from the leader "
                "(docs/reference/storage.md).",
            )


def diverged_logs(facts: Facts) -> Iterator[Finding]:
    """No server had committed entries that the leader lacks."""
    for node, check in self_checks(facts, servers_only=True):
        for directory in check.diverged:
            yield error(
                node,
                "its committed log conflicted with the leader's, so acknowledged writes may be "
                "lost: a data directory was rolled back, or peers.json left out the newest server",
                f"Its former state is in {directory}. Copy out what you need "
                "(docs/reference/storage.md), "
                "then delete that directory.",
            )


def foreign_agents(facts: Facts) -> Iterator[Finding]:
    """No agent of another cluster has tried to join."""
    for node, check in self_checks(facts):
        for agent, reason in check.foreign_agents.items():
            if reason.endswith(CONSUL_SERVER):
                fix = (
                    "Give this cluster a gossip key of its own, and join only its agents. Remove "
                    "each host that has moved from Consul with `consul force-leave -prune NAME`."
                )
                yield warning(node, f"it refused the gossip pool of {agent}: {reason}", fix)
                continue
            yield warning(
                node,
                f"it refused {agent}, an agent of another cluster: {reason}",
                "Correct the join addresses. To move a server to this cluster, start it with an "
                "empty data directory; to move a client agent, run `lictor leave` on it first. "
                "If a wiped server has formed its own cluster, remove its `-bootstrap`. If only "
                "some servers were given `peers.json`, give it to all or wipe the others.",
            )


def failed_members(facts: Facts) -> Iterator[Finding]:
    """No client agent has failed."""
    for member in known(facts.members):
        if member.is_failed and not member.is_server:
            yield warning(
                member.name,
                "it does not answer gossip, and has not left",
                "Start it and open its gossip port for TCP and UDP, or remove it with "
                f"{removal(facts, member.name, '`lictor force-leave`')}.",
            )


def version_skew(facts: Facts) -> Iterator[Finding]:
    """All agents run the same version."""
    versions: dict[str, list[str]] = defaultdict(list)
    for member in known(facts.members):
        if not member.is_failed:
            versions[member.version].append(member.name)
    fix = "Finish the upgrade: the servers one at a time, then the client agents."
    if len(versions) > 1:
        listed = (
            f"{version} on {first_names(names)}" for version, names in sorted(versions.items())
        )
        yield warning("agents", "; ".join(listed), fix)
    for server in () if isinstance(facts.servers, Unknown) else facts.servers:
        if server.reachable and server.format_version < FORMAT_VERSION:
            yield warning(server.name, "it is older, so newer settings cannot be written", fix)
    if failed := [member.name for member in known(facts.members) if member.is_failed]:
        raise Skipped(f"{first_names(failed)}: {UNSEEN['unreachable']}")


def held_format(facts: Facts) -> Iterator[Finding]:
    """No finished upgrade waits for the release of the format hold."""
    status = known(facts.format)
    if status is not None and status.format < status.supported:
        yield warning(
            facts.datacenter,
            f"the servers support format {status.supported}, but it is held at {status.format}: "
            "the upgrade can still be undone, and the features of the new format are off",
            f"Once you will not go back, run {RELEASE_COMMAND} (docs/guides/upgrading.md).",
        )


def first_names(names: list[str]) -> str:
    """The first few of ``names``, and the number of the others."""
    more = len(names) - MAX_NAMES
    return ", ".join(sorted(names)[:MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def require_all_agents(facts: Facts) -> None:
    """Raise Skipped unless every server and client agent has told its health."""
    unseen: dict[str, list[str]] = defaultdict(list)
    for report in known(facts.agents):
        if report.state != "reported":
            unseen[UNSEEN[report.state]].append(report.node)
    if unseen:
        raise Skipped("; ".join(f"{first_names(nodes)}: {why}" for why, nodes in unseen.items()))
    if not facts.authorizer.allows_all("agent", "", "read"):
        raise Skipped("the token cannot read all agents")


def self_checks(facts: Facts, *, servers_only: bool = False) -> Iterator[tuple[str, SelfCheck]]:
    """What each agent says about its configuration and its files.

    Raises:
        Skipped: after the last, if one is missing.
    """
    servers = () if isinstance(facts.servers, Unknown) else facts.servers
    clients = () if isinstance(facts.agents, Unknown) else facts.agents
    found = {each.node: each.self_check for each in clients if each.self_check is not None}
    found |= {each.name: each.self_check for each in servers if each.self_check is not None}
    if not isinstance(facts.agent, Unknown):
        found[facts.node] = facts.agent
    yield from found.items()
    if silent := [it.name or it.address for it in known(facts.servers) if it.name not in found]:
        raise Skipped(f"{first_names(silent)}: {UNSEEN['unreachable']}")
    if not servers_only:
        require_all_agents(facts)


def open_server_ports(facts: Facts) -> Iterator[Finding]:
    """Server ports admit only authenticated agents."""
    for node, check in self_checks(facts, servers_only=True):
        if check.open_server_port:
            yield error(
                node,
                f"{check.open_server_port}. Any host that reaches it can read and write all data",
                "Set a gossip key (encrypt) or tls.internal_rpc.verify_incoming "
                "(docs/design/security.md).",
            )


def open_bootstrap(facts: Facts) -> Iterator[Finding]:
    """No server gives a management token to a caller without one."""
    if known(facts.is_bootstrap_open):
        yield error(
            facts.datacenter,
            "ACLs are not bootstrapped, so anyone can get a management token",
            "Run `lictor acl bootstrap`.",
        )
    for server in known(facts.servers):
        if server.self_check is not None and server.self_check.reset_file:
            yield error(
                server.name,
                f"while it leads, {server.self_check.reset_file} gives anyone a management token",
                "Delete that file, or use it with `lictor acl bootstrap`.",
            )
    if silent := [it.name or it.address for it in known(facts.servers) if it.self_check is None]:
        raise Skipped(f"{first_names(silent)}: {UNSEEN['unreachable']}")


def open_apis(facts: Facts) -> Iterator[Finding]:
    """HTTP APIs take no anonymous writes from other hosts."""
    for node, check in self_checks(facts):
        if check.open_api:
            yield warning(
                node,
                f"any host that reaches {check.open_api} can write",
                "Enable ACLs with default_policy = deny, or bind client_addr to loopback.",
            )


def remote_script_checks(facts: Facts) -> Iterator[Finding]:
    """Script checks cannot be registered anonymously."""
    for node, check in self_checks(facts):
        if check.anonymous_scripts:
            yield error(
                node,
                "enable_script_checks lets any caller of its API run commands on the host",
                "Use enable_local_script_checks, or enable ACLs with default_policy = deny.",
            )
