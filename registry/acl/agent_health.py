"""How much a token may see of the catalog, of traffic and of the agents' reports."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.model.operator.agents import AgentReport

from .authorizer import Authorizer
from .policy import Resource


def hidden_share(authorizer: Authorizer, resource: Resource) -> str:
    """``all``, ``some`` or empty. It follows from the rules, so it reveals nothing that exists."""
    if authorizer.allows_all(resource, "", "read"):
        return ""
    return "some" if authorizer.allows_any(resource, "read") else "all"


def reads_catalog(authorizer: Authorizer) -> bool:
    """Whether no instance is hidden from a token."""
    return authorizer.allows_all("service", "", "read") and authorizer.allows_all(
        "node", "", "read"
    )


def visible_report(authorizer: Authorizer, report: AgentReport) -> AgentReport | None:
    """``report`` for a token that may read that agent's log; ``None`` for any other.

    Details can name any service or node, so they need the right to read all of them.
    """
    if not authorizer.allows("agent", report.node, "read"):
        return None
    health = report.health
    if health is not None and health.tokens and not authorizer.allows("acl", "", "write"):
        health = replace(health, tokens=None)  # a weak secret could be guessed from its mark
        report = replace(report, health=health)
    if health is None or reads_catalog(authorizer):
        return report
    hidden = "the token cannot read all services and nodes" if health.dns_rules else ""
    measured = health.measured
    if measured is not None and not authorizer.allows_all("node", "", "read"):
        measured = replace(measured, paths=(), lost_quorum=None)
    bare = replace(
        health,
        measured=measured,
        conditions=tuple(replace(each, detail="") for each in health.conditions),
        unconfirmed=tuple(("an instance", age) for _, age in health.unconfirmed),
        sync=health.sync and replace(health.sync, detail=""),
        dns_rules=(),
        open_programs=None,
        postdated_leaves=tuple(
            each
            for each in health.postdated_leaves
            if authorizer.allows("service", each[0], "read")
        ),
        dns_unknown=health.dns_unknown or hidden,
    )
    return replace(report, health=bare)
