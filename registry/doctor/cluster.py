"""Checks of the servers, the members, and what their configuration exposes."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final

from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.agent_health import Measurements
from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.server_tags import CONSUL_SERVER, OUTDATED_RELEASE
from lictor.shell import command_line

from . import paths
from .facts import Facts, Finding, Skipped, Unknown, error, known, warning
from .host_advice import in_datacenter, removal

MAX_NAMES: Final = 5

UNSEEN: Final = {
    "denied": "not seen, for lack of an agent token",
    "silent": "not seen, no report arrives",
    "pending": "not seen, no report has reached this leader yet",
    "older": f"not seen, release {OUTDATED_RELEASE} is refused",
    "unreachable": "not seen, no answer",
}
"""By the state of an agent's report."""

WITH_ACCESS: Final = (
    "To see why, read this agent's log, or ask it or a server with a token that has agent:read "
    "and node:read. If it has an acl.tokens.agent_recovery, that token works without a leader."
)
NEW_ADDRESS: Final = (
    "A server at a new address gives the others no majority: /v1/lictor/ready then says so. "
    "The remedy is in docs/reference/membership.md#a-silent-majority."
)
LAST_RESORT: Final = (
    "If a majority is lost for good, recover with peers.json (docs/guides/hosts.md)."
)


def token_without_access(facts: Facts) -> Iterator[Finding]:
    """The token can read something to check."""
    reads = partial(facts.authorizer.allows_any, access="read")
    if not (
        reads("operator") or reads("mesh") or reads("agent") or (reads("service") and reads("node"))
    ):
        if facts.no_leader:
            raise Skipped("the token reads nothing, or cannot be checked without a leader")
        yield error(
            "token",
            "it may read no server, agent or service instance, so this run says nothing of them",
            "Use a token with the policy builtin/global-read-only, by -token or CONSUL_HTTP_TOKEN.",
        )


def no_leader(facts: Facts) -> Iterator[Finding]:
    """The cluster has a leader."""
    if not facts.no_leader:
        return
    measured = dict(paths.measurements(facts))
    if lost := next(filter(None, (each.lost_quorum for each in measured.values())), None):
        yield error(facts.node, f"there is no leader: {lost.cause}", lost.fix)
    else:
        yield _without_leader(facts, measured)


def _without_leader(facts: Facts, measured: dict[str, Measurements]) -> Finding:
    """What is known of the servers and of the paths to them."""
    causes, fixes = [f"this agent reaches no leader: {facts.no_leader}"], []
    members = () if isinstance(facts.members, Unknown) else facts.members
    alive = [it.name for it in members if it.is_server and not it.is_failed]
    failed = [it.name for it in members if it.is_server and it.is_failed]
    if alive:
        causes.append(f"servers alive in gossip: {first_names(alive)}")
    for node, each in measured.items():
        for path in each.paths:
            if path.port == "server" or path.peer in failed or not (path.peer or path.is_wan):
                causes.append(paths.describe(node, path))
                fixes += [paths.advice(path)] if path.is_alive or path.is_stalled else []
    if facts.is_own_certificate_early:
        causes.append("its own certificate is not valid yet")
        fixes.insert(0, "Correct its clock if that is behind.")
    if any("clock" in each for each in fixes):
        causes.append(f"the clock of {facts.node} reads {rfc3339(facts.now)}")
    if facts.node not in measured or not facts.authorizer.allows_all("node", "", "read"):
        fixes.append(WITH_ACCESS)
    elif failed:
        fixes.append(
            f"Gossip does not reach {first_names(failed)}: start what is stopped there, or repair "
            "the network."
        )
        fixes += [LAST_RESORT] if len(failed) >= len(alive) else []
        fixes.append(NEW_ADDRESS)
    elif not fixes:
        fixes.append(
            "If a server is missing from gossip, start it and check the join addresses. "
            "Otherwise run `lictor doctor` on each server, and read its log."
        )
        fixes += [LAST_RESORT] if len(alive) < 3 else []
    return error(facts.node, "; ".join(causes), " ".join(dict.fromkeys(fixes)))


def quorum_margin(facts: Facts) -> Iterator[Finding]:
    """The cluster survives the loss of a server."""
    voters = [server for server in known(facts.servers) if server.voter]
    if len(voters) == 1:
        raise Skipped("the cluster has one voter; production needs three or five")
    healthy = sum(it.healthy or (it.answers_raft and not it.reachable) for it in voters)
    quorum = len(voters) // 2 + 1
    if healthy <= quorum:
        is_degraded = healthy < len(voters)
        fix = "Add a third server."
        if is_degraded:
            fix = "Stop no server until the findings about the unhealthy ones are resolved."
        elif others := [it.name or it.address for it in known(facts.servers) if not it.voter]:
            fix = (
                f"Stop no server until a third one votes. Without a vote: {first_names(others)}. "
                "A new server gets one once it has caught up, and a read_replica never does."
            )
        yield (error if is_degraded else warning)(
            "raft",
            f"{healthy} of {len(voters)} voters are healthy, and a quorum needs {quorum}",
            fix,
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
    failing = paths.latest_by_peer(facts, "server")
    for server in known(facts.servers):
        if server.reachable:
            continue
        seen = failing.get(server.name)
        cause = paths.describe(*seen) if seen else f"it does not answer at {server.address}"
        cause += f"; gossip has it as {server.serf_status}"
        if server.answers_raft:
            cause += ", and Raft's open connection to it still works"
        if server.serf_status == "alive" or server.answers_raft or (seen and seen[1].is_stalled):
            fix = paths.advice(seen[1]) if seen else "Read its log, and run `lictor doctor` there."
        else:
            command = command_line("lictor operator raft remove-peer -address={}", server.address)
            command = in_datacenter(facts, command)
            fix = (
                "If it runs, check the network. Otherwise start it or a replacement. To shrink "
                f"the cluster instead, remove it with {removal(facts, server.name, command)}."
            )
        yield error(server.name or server.address, cause, fix)
    yield from _unadded_servers(facts)


def _unadded_servers(facts: Facts) -> Iterator[Finding]:
    """The leader adds a new server to Raft only once it has called it."""
    added = {server.name for server in known(facts.servers)}
    agents = () if isinstance(facts.agents, Unknown) else facts.agents
    leaders = {each.node for each in agents if each.is_leader}
    for node, measured in paths.measurements(facts):
        for path in measured.paths if node in leaders else ():
            if path.port == "server" and path.is_alive and path.peer not in added:
                cause = f"it is alive in gossip, but has no vote: {paths.describe(node, path)}"
                yield error(path.peer, cause, paths.advice(path))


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
    failing = paths.latest_by_peer(facts, "gossip")
    for member in known(facts.members):
        if member.is_failed and not member.is_server:
            cause = "it does not answer gossip, and has not left"
            force_leave = command_line("lictor force-leave {}", member.name)
            fix = (
                "If it runs, `lictor doctor` there shows what it fails to reach; its gossip port "
                "must pass TCP, UDP and packets of full size. Otherwise start it, or remove it "
                f"with {removal(facts, member.name, force_leave)}."
            )
            if seen := failing.get(member.name):
                cause += f"; {paths.describe(*seen)}"
                fix = paths.advice(seen[1]) if seen[1].is_stalled else fix
            yield warning(member.name, cause, fix)


def version_skew(facts: Facts) -> Iterator[Finding]:
    """All agents run the same version."""
    versions: dict[str, list[str]] = defaultdict(list)
    releases: dict[str, list[str]] = defaultdict(list)
    for member in known(facts.members):
        if not member.is_failed:
            releases[member.release].append(member.name)
            versions[member.version].append(member.name)
    fix = "Finish the upgrade: the servers one at a time, then the client agents."
    untold = releases.pop("", [])
    if outdated := releases.pop(OUTDATED_RELEASE, []):
        yield error(
            first_names(outdated),
            f"runs {OUTDATED_RELEASE}, and the agents of this release refuse it",
            "Upgrade it. A rolling upgrade goes through 0.6.0 (docs/guides/upgrading.md).",
        )
    ordered = sorted(releases, key=lambda it: [int(n) for n in re.findall(r"\d+", it)])
    for release in ordered[:-1]:
        cause = f"runs {release}, behind {ordered[-1]} on {first_names(releases[ordered[-1]])}"
        yield warning(first_names(releases[release]), cause, fix)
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
    if untold:
        raise Skipped(f"{first_names(untold)}: the release is not known")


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
