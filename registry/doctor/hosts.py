"""Checks of the hosts that the cluster manages. They pass in a cluster that manages none."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from lictor.registry.compat import durations
from lictor.registry.config.tls_files import RENEWAL_WARNING
from lictor.registry.limits.budget import metered
from lictor.registry.membership.addresses import parse_address
from lictor.registry.model.rotation import WaitingFor
from lictor.shell import command_line

from .certificates import expiring
from .cluster import MAX_NAMES, self_checks
from .facts import Facts, Finding, Skipped, Unknown, known, warning
from .host_advice import JOIN_TIME

STUCK_AFTER: Final = 900
"""Seconds from the start of a rotation."""

RENEWAL_FIX: Final = (
    "Start the host, and check that it reaches the servers' port; its log says why it does not "
    "renew. If it is gone for good, run `{remove}`."
)
RUNNING_FIX: Final = (
    "Compare its clock with this agent's, and check that it reaches the servers' port; its log "
    "says why it does not renew."
)
ROTATE_CA: Final = "Run `lictor operator rotate agent-ca`."

OBSTACLES: Final = {
    "pending": ("running, but without a confirmation", "Read the logs of these hosts."),
    "down": (
        "down",
        "Start them, remove them with `lictor host remove`, or go on without them with `{force}`.",
    ),
    "older": ("of release 0.5.0 or earlier", "Upgrade them, or go on without them with `{force}`."),
    "unmanaged": (
        "without a host record",
        "Enroll them with `lictor host invite`, or go on without them with `{force}`.",
    ),
    "unreachable": ("the datacenter does not answer", "Run `lictor doctor` there."),
}
"""The cause and the fix, by the reason for which a rotation waits."""


def overdue_renewals(facts: Facts) -> Iterator[Finding]:
    """Hosts renew their certificates."""
    reporting: set[str] = set()
    with suppress(Skipped):  # the records stand in for the agents that do not report
        for node, check in self_checks(facts):
            for path in check.issued_certificates:
                reporting.add(node.lower())
                start, end = check.certificate_starts.get(path, 0), check.certificates.get(path, 0)
                yield from _overdue(facts, node, end, end - start, RUNNING_FIX)
    if (managed := known(facts.hosts)) is None:
        return
    for name, host in metered(managed.local.items()):
        is_being_removed = host.remove_after and host.status != "alive"
        if host.certificate_expires_at and name not in reporting and not is_being_removed:
            lifetime = managed.ca.certificate_ttl
            remove = command_line("lictor host remove {}", host.name)
            fix = RUNNING_FIX if host.status == "alive" else RENEWAL_FIX.format(remove=remove)
            yield from _overdue(facts, host.name, host.certificate_expires_at, lifetime, fix)


def _overdue(facts: Facts, name: str, expiry: int, lifetime: int, fix: str) -> Iterator[Finding]:
    return expiring(name, expiry, facts.now, fix, within=lifetime * RENEWAL_WARNING)


def absent_hosts(facts: Facts) -> Iterator[Finding]:
    """Every enrolled host has joined, also after a rebuild of the servers."""
    if (managed := known(facts.hosts)) is None:
        return
    servers = () if isinstance(facts.servers, Unknown) else facts.servers
    address = next((parse_address(it.address, 0)[0] for it in servers if it.reachable), "ADDRESS")
    members = () if isinstance(facts.members, Unknown) else facts.members
    gossiping = {each.name.lower() for each in members}
    for name, host in metered(managed.local.items()):
        is_behind = host.generation < managed.ca.generation  # one that has left is not missed
        is_due = facts.now - host.enrolled_at > JOIN_TIME
        if host.status == "absent" and is_behind and is_due and name not in gossiping:
            remove = command_line("lictor host remove {}", host.name)
            yield warning(
                host.name,
                "it is enrolled, but is no member, and has not fetched its present credentials",
                "Start it, and open its gossip port. If it knows only former addresses of the "
                f'servers, give it retry_join = ["{address}"], and restart it. If it is gone for '
                f"good, run `{remove}`.",
            )


def agent_ca(facts: Facts) -> Iterator[Finding]:
    """The agent CA can sign, and is valid for 30 more days."""
    if (managed := known(facts.hosts)) is None:
        return
    if not managed.ca.can_sign:
        cause = "the servers lack its private key, so no certificate is renewed"
        fix = f"Give HTTPS clients the output of `lictor host ca` first. {ROTATE_CA}"
        yield warning("agent CA", cause, fix)
    for root in managed.ca.roots:
        if root.key_id == managed.ca.signing_key_id:
            yield from expiring("agent CA", root.expires_at, facts.now, ROTATE_CA)


def stuck_rotation(facts: Facts) -> Iterator[Finding]:
    """No rotation of the gossip key or the agent CA is stuck."""
    managed = known(facts.hosts)
    progress = None if managed is None else known(managed.progress)
    if progress is None or (rotation := progress.rotation) is None:
        return
    if (age := facts.now - rotation.started_at) < STUCK_AFTER:
        return
    state = f'it began {durations.format(age // 60 * 60)} ago, and the step "{rotation.step}"'
    force = command_line("lictor operator rotate {} -force", rotation.secret)
    for each in progress.waiting:
        why, fix = OBSTACLES[each.reason]
        cause = f"{state} waits for {_named(each)}: {why}"
        yield warning(rotation.secret, cause, fix.format(force=force))
    if not progress.waiting:
        fix = "If this lasts, read the log of the primary datacenter's leader."
        yield warning(rotation.secret, f"{state} waits for no host", fix)


def _named(hosts: WaitingFor) -> str:
    if not hosts.names:
        return hosts.datacenter
    more = f" and {hosts.count - MAX_NAMES} more" if hosts.count > MAX_NAMES else ""
    return f"{', '.join(hosts.names[:MAX_NAMES])}{more} in {hosts.datacenter}"


def unrotated_secrets(facts: Facts) -> Iterator[Finding]:
    """No removed server knows a secret that is still valid."""
    if (managed := known(facts.hosts)) is None:
        return
    for name in managed.ca.exposed_secrets:
        rotate = command_line("lictor operator rotate {}", name)
        fix = f"Run `{rotate}`."
        if name == "management-token":
            fix = (
                "First replace each management token that is older than the removal. If its secret "
                "is lost, as after a rebuild, find it in `lictor acl token list`, and run "
                f"`lictor acl token delete -id=ID`. Otherwise, run `{rotate}` with that token."
            )
        yield warning(name, f"the removed server {managed.ca.exposed_by} has had it", fix)
