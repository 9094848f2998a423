"""The causes of a missing answer, each with its fix. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from lictor.dns.instances import excluding_check
from lictor.dns.selection import with_port
from lictor.dns.zone import Lookup, QueryLookup, ServiceLookup
from lictor.registry.compat.url import quoted
from lictor.registry.model.dns_explanation import CauseCode
from lictor.registry.model.maintenance.record import Target, is_maintenance, target_of
from lictor.registry.model.records import CRITICAL, CheckServiceNode, HealthCheck
from lictor.registry.queries.handlers.catalog_rows import missing_tags

MAX_LISTED: Final = 8
"""Tags or ports in a fix."""

DNS_SETUP: Final = (
    "Create a token with `lictor acl token create -templated-policy=builtin/dns`, and set it on "
    "this agent as acl.tokens.dns, or with `lictor acl set-agent-token dns`."
)


class Cause(NamedTuple):
    """Why a question has no answer."""

    code: CauseCode
    reason: str
    fix: str


class Selection(NamedTuple):
    """The instances that pass a condition of a lookup."""

    instances: Sequence[CheckServiceNode]
    cause: Cause | None = None
    """Set if there are none."""


NO_DNS_TOKEN: Final = Cause(
    "dns-token-unknown", "the agent's DNS token is unknown, deleted or expired", DNS_SETUP
)
HIDDEN_OWNER: Final = Cause(
    "not-visible",
    "the address may belong to a node or service that the caller's token may not read",
    "Ask again with a token that may read all services and nodes.",
)
NO_SIDECAR_FIX: Final = "Register it with a sidecar_service, or look up its .service name."


def read_failed(error: str, lookup: Lookup) -> Cause:
    """The cause if the resolver could not read the registry."""
    fix = "Run `lictor doctor`."
    if isinstance(lookup, QueryLookup):
        fix += " If the query has a stored token, check that it still exists."
    return Cause("read-failed", f"the catalog cannot be read: {error}", fix)


def no_route(datacenter: str) -> Cause:
    """The cause if the servers do not know ``datacenter``."""
    fix = "Correct the name. `lictor catalog datacenters` lists those that can be reached."
    return Cause("datacenter", f"no route to datacenter {quoted(datacenter)}", fix)


def unreadable_to_dns(what: str, *, has_dns_token: bool) -> Cause:
    """The cause if the DNS token may not read ``what``."""
    if not has_dns_token:
        reason = f"the agent has no DNS token, and the anonymous token may not read {what}"
        return Cause("dns-token-missing", reason, DNS_SETUP)
    return Cause(
        "dns-token-denied",
        f"the agent's DNS token may not read {what}",
        "Give that token service:read and node:read on all that should resolve, as the templated "
        "policy builtin/dns does.",
    )


def unusable_name(kind: str, name: str) -> Cause:
    """The cause if the ``kind`` of record called ``name`` exists, but no question finds it."""
    has_dot = kind == "service" and "." in name
    fault = "a dot, which DNS takes for the end of a label" if has_dot else "a special character"
    return Cause(
        "unusable-name",
        f"the {kind} {quoted(name)} exists, but its name has {fault}",
        f"Give the {kind} a name of ASCII letters, digits and hyphens.",
    )


def not_visible(what: str) -> Cause:
    """The cause if the caller has found no ``what``, but may not read every place for one."""
    return Cause(
        "not-visible",
        f"the caller's token finds no {what}, but cannot see every place where one may be",
        "Ask again with a token that may read all services and nodes.",
    )


def matching(instances: Sequence[CheckServiceNode], lookup: ServiceLookup) -> Selection:
    """The ``instances``, of which there is one at least, with the lookup's tags and port."""
    tagged = instances
    if lookup.tag:
        tagged = _with_tags(instances, [lookup.tag]) or _with_tags(instances, lookup.tag.split("."))
    name = quoted(lookup.name)
    if not tagged:
        tags = _listed(tag for each in instances for tag in each.service.tags or ())
        reason = f"no instance of {name} has the tag {quoted(lookup.tag)}"
        if "." in lookup.tag:
            reason += ", or each of its labels as a tag"
        return Selection((), Cause("tag", reason, f"Correct the tag, or omit it. In use: {tags}."))
    found = [each for each in tagged if not lookup.port or with_port(each, lookup.port)]
    if not found:
        ports = _listed(port.name for each in tagged for port in each.service.ports)
        reason = f"no instance of {name} has a port named {quoted(lookup.port)}"
        return Selection((), Cause("port", reason, f"Correct the port's name. In use: {ports}."))
    return Selection(found)


def _with_tags(instances: Sequence[CheckServiceNode], tags: list[str]) -> list[CheckServiceNode]:
    required = frozenset(tags)
    return [each for each in instances if not missing_tags(each.service, required)]


def _listed(names: Iterable[str]) -> str:
    found = sorted(set(names))
    more = ", ..." if len(found) > MAX_LISTED else ""
    return ", ".join(map(quoted, found[:MAX_LISTED])) + more or "none"


def healthy(
    instances: Sequence[CheckServiceNode], *, only_passing: str, is_local: bool
) -> Selection:
    """The ``instances`` that no check excludes. ``only_passing`` names that setting if on."""
    checks = [excluding_check(each, only_passing=bool(only_passing)) for each in instances]
    if found := [each for each, check in zip(instances, checks, strict=True) if check is None]:
        return Selection(found)
    check = min(map(_decisive_check, instances), key=_severity)  # the nearest to an answer
    start = "its only instance is left out" if len(instances) == 1 else "every instance is left out"
    start += f"; on the node {quoted(check.node)}"
    if is_maintenance(check):
        reason = f"{start}, the {'instance' if check.service_id else 'node'} is in maintenance"
        reason += f": {check.notes}" if check.notes else ""
        fix = f"When the work is done, end it with {_ending_command(check, is_local=is_local)}."
        return Selection((), Cause("maintenance", reason, fix))
    owner = "service" if check.service_id else "node"
    reason = f"{start}, the {owner}'s check {quoted(check.check_id)} is {check.status}"
    if check.status == CRITICAL:
        fix = "Read the check's output, and correct what fails. Or start another instance."
        return Selection((), Cause("critical-check", reason, fix))
    fix = f"Make the check pass, or turn {only_passing} off."
    return Selection((), Cause("only-passing", f"{reason}, and {only_passing} is on", fix))


def _decisive_check(instance: CheckServiceNode) -> HealthCheck:
    return max((check for check in instance.checks if check.status != "passing"), key=_severity)


def _severity(check: HealthCheck) -> tuple[bool, bool]:
    """A maintenance is the worst, because other checks often fail during one."""
    return is_maintenance(check), check.status == CRITICAL


def _ending_command(check: HealthCheck, *, is_local: bool) -> str:
    if target := target_of(check):
        return f"`{target.ending_command}`" + ("" if is_local else " in that datacenter")
    return f"`{Target(check.node, check.service_id).ending_command_of_agent}` on {check.node}"
