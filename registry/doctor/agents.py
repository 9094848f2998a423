"""Checks of what every agent says about its own work: its sync, its DNS and its log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from lictor.plurals import counted
from lictor.registry.compat import durations
from lictor.registry.limits.budget import metered
from lictor.registry.model.agent_health import AgentHealth, LoggedCondition, ReadRule
from lictor.runtime.conditions import FAILED_RELOAD, PENDING_RESTART

from .calls import PROXY
from .cluster import first_names, require_all_agents
from .facts import Facts, Finding, Skipped, Unknown, error, is_healthy, known, warning
from .federation import lacks_primary
from .host_advice import token_fix

MAX_DNS_TOKENS: Final = 8
"""Distinct rule sets that are compared with the catalog; each agent may have its own."""

AGENT_SETUP: Final = (
    "Create a token with `lictor acl token create -node-identity=NODE:DATACENTER`, and set it as "
    "acl.tokens.agent, or with `lictor acl set-agent-token agent` on that host."
)
DNS_SETUP: Final = (
    "Create a token with `lictor acl token create -templated-policy=builtin/dns`, and set it as "
    "acl.tokens.dns, or with `lictor acl set-agent-token dns` on that host. If nothing uses this "
    "agent's DNS, set ports.dns = -1."
)
REGISTER_AGAIN: Final = (
    "Register it again with a valid token, or replace the token in its file. Until then, a check "
    "that fails once stays critical in the catalog."
)
SYNC_FAULTS: Final = {
    "failing": (
        "its sync with the servers keeps failing",
        "Check that it reaches the servers' port, and compare the TLS settings.",
    ),
    "denied": (
        "ACLs deny its sync",
        f"Register each service with a token that has service:write. For the node: {AGENT_SETUP}",
    ),
    "rejected": (
        "the servers reject its sync",
        "Correct the registration, or the node's name or ID, that the error names. If it names the "
        "quota, make room: see `lictor operator quota`. An agent that has lost its data directory "
        "regains its name within about two minutes.",
    ),
}
"""The cause and the fix, by kind."""

CHECKED_ELSEWHERE: Final = (
    "agent of another cluster refused",
    "catalog read blocked by ACLs",
    "check deregistration blocked by ACLs",
    "check registration blocked by ACLs",
    "coordinate update blocked by ACLs",
    "credential expires soon",
    "credential has expired",
    "datacenter is not federated",
    "no leader can be elected",
    "no token may confirm the health",
    "node info update blocked by ACLs",
    "replication failed",
    "replication halted",
    "root expires soon",
    "service deregistration blocked by ACLs",
    "service registration blocked by ACLs",
    "setting not applied",
    "proxy rejected its configuration",
    "sync failed",
    "sync rejected",
)
"""Log messages whose fault another check reports from the state, and so without a delay."""


def _health(facts: Facts) -> Iterator[tuple[str, AgentHealth]]:
    """The health of each agent that has told it."""
    for report in metered(known(facts.agents)):
        if report.health is not None:
            yield report.node, report.health


def _require_acls(facts: Facts) -> None:
    """Raise Skipped in a secondary that cannot know its agents' tokens, however good they are."""
    if lacks_primary(facts):
        own = known(facts.datacenters)[facts.datacenter]
        streams = [own.stopped_acls] if isinstance(own.streams, Unknown) else own.streams
        if any(it and it.name == "acl" and not it.last_success for it in streams):
            raise Skipped("tokens cannot be checked until this datacenter has joined its primary")


def unsynced_agents(facts: Facts) -> Iterator[Finding]:
    """Every agent keeps the catalog in sync."""
    if facts.no_leader:
        raise Skipped("no agent can sync without a leader")
    _require_acls(facts)
    for node, health in _health(facts):
        if (fault := health.sync) is not None:
            cause, fix = SYNC_FAULTS[fault.kind]
            if fault.kind == "denied":
                fix = token_fix(facts, node, fix)
            if fault.instances:
                cause += f" of {fault.instances} of its service instances"
            is_harmless = fault.kind == "denied" and not fault.instances
            cause += fault.detail and f"; {fault.detail}"
            yield (warning if is_harmless else error)(node, cause, fix)
        yield from _unconfirmed(node, health)
    for report in metered(known(facts.agents)):
        if report.state == "denied":
            cause = "it has no agent token with node:write on its name, so it cannot sync its node"
            yield error(report.node, cause, token_fix(facts, report.node, AGENT_SETUP))
        elif report.state == "silent":
            cause = "it is alive in gossip, but its reports do not reach the leader"
            yield error(report.node, cause, SYNC_FAULTS["failing"][1])
    require_all_agents(facts)


def _unconfirmed(node: str, health: AgentHealth) -> Iterator[Finding]:
    for instance, seconds in health.unconfirmed:
        cause = (
            f"the health of {instance} has been unconfirmed for at least "
            f"{durations.format(seconds)}: its token has expired, is deleted or lacks service:write"
        )
        yield warning(node, cause, REGISTER_AGAIN)
    if more := health.unconfirmed_omitted:
        yield warning(
            node, f"the health of {counted(more, 'more instance')} is unconfirmed", REGISTER_AGAIN
        )


def unanswered_names(facts: Facts) -> Iterator[Finding]:
    """The DNS of every agent finds the healthy services."""
    _require_acls(facts)
    by_fault: dict[tuple[str, str], list[str]] = defaultdict(list)
    by_rules: dict[tuple[ReadRule, ...], list[str]] = defaultdict(list)
    unknown = ""
    for node, health in _health(facts):
        if health.dns_fault:
            by_fault[health.dns_fault, token_fix(facts, node, DNS_SETUP)].append(node)
        elif health.dns_rules:
            by_rules[health.dns_rules].append(node)
        elif health.dns_unknown:
            unknown = f"{node}: {health.dns_unknown}"
    for (fault, fix), nodes in by_fault.items():
        yield warning(first_names(nodes), f"DNS finds no service: {fault}", fix)
    commonest = sorted(by_rules.items(), key=lambda each: -len(each[1]))
    if len(commonest) > MAX_DNS_TOKENS:
        unknown = f"only {MAX_DNS_TOKENS} of {len(commonest)} restricted DNS tokens were checked"
    for rules, nodes in commonest[:MAX_DNS_TOKENS]:
        if hidden := _hidden_services(facts, rules):
            cause = f"its DNS token can read no healthy instance of {first_names(hidden)}"
            yield warning(first_names(nodes), f"DNS answers NXDOMAIN: {cause}", DNS_SETUP)
    require_all_agents(facts)
    if unknown:
        raise Skipped(unknown)


def _hidden_services(facts: Facts, rules: Sequence[ReadRule]) -> list[str]:
    """The healthy services, other than proxies, of which ``rules`` show no healthy instance."""
    is_shown: dict[str, bool] = defaultdict(bool)
    for each in metered(known(facts.instances)):
        name = each.service.name
        if each.service.kind != PROXY and is_healthy(each):
            is_shown[name] = is_shown[name] or (
                _allows(rules, "service", name) and _allows(rules, "node", each.node.name)
            )
    return [name for name, shown in is_shown.items() if not shown]


def _allows(rules: Sequence[ReadRule], resource: str, name: str) -> bool:
    """The exact rule decides, or else the longest prefix. A resource without rules is readable."""
    matches = (
        (not rule.is_prefix, len(rule.name), rule.allows)
        for rule in rules
        if rule.resource == resource
        and (name.startswith(rule.name) if rule.is_prefix else name == rule.name)
    )
    return max(matches, default=(False, 0, True))[2]


def pending_restarts(facts: Facts) -> Iterator[Finding]:
    """No agent reports a newly installed version."""
    if nodes := [
        node
        for node, health in _health(facts)
        if any(each.message == PENDING_RESTART for each in health.conditions)
    ]:
        fix = "Run `systemctl restart lictor` there, one host at a time (docs/guides/upgrading.md)."
        yield warning(first_names(nodes), PENDING_RESTART, fix)
    require_all_agents(facts)


def logged_conditions(facts: Facts) -> Iterator[Finding]:
    """No agent keeps logging a warning or an error."""
    by_message: dict[str, dict[str, LoggedCondition]] = defaultdict(dict)
    fix = "Read `lictor monitor -log-level=warn` there. The finding ends soon after the lines do."
    for node, health in _health(facts):
        for each in health.conditions:
            if each.message not in CHECKED_ELSEWHERE:
                by_message[each.message][node] = each
        if health.omitted:
            yield warning(node, f"it keeps logging {health.omitted} further messages", fix)
    by_message.pop(PENDING_RESTART, None)  # it has a check of its own
    if refused := by_message.pop(FAILED_RELOAD, None):
        yield warning(
            first_names(list(refused)),
            "its last reload failed, so its next start may fail too",
            f'Find "{FAILED_RELOAD}" in its log, correct the file, and reload again.',
        )
    for message, nodes in by_message.items():
        node, example = max(nodes.items(), key=lambda each: bool(each[1].detail))
        cause = f'keeps logging "{message}"; {node}: {example.lines} lines in {example.seconds} s'
        cause += example.detail and f", {example.detail}"
        yield (error if example.is_error else warning)(first_names(list(nodes)), cause, fix)
    require_all_agents(facts)
