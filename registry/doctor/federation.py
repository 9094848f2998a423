"""Checks of the other datacenters, and of replication from the primary."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.error_classifier import says_not_admitted
from lictor.error_codes import DENIALS, ErrorCode, parse_code
from lictor.registry.model.federation import StreamReport, StreamState
from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.responses import CARoots
from lictor.shell import command_line

from . import paths
from .certificates import expiring
from .cluster import first_names
from .facts import (
    Datacenter,
    Facts,
    Finding,
    ManagedHosts,
    Skipped,
    Unknown,
    each_known,
    error,
    known,
    warning,
)
from .host_advice import JOIN_TIME

MAX_LAG: Final = 30.0
"""Seconds."""

INTERMEDIATE_WARNING: Final = 0.25
"""The share of its lifetime that an intermediate must have left. It is renewed at half."""

CONTENTS: Final = {
    "acl": "policies and roles",
    "tokens": "tokens",
    "mesh": "intentions and config entries",
    "ca": "the CA's roots",
}
"""What each stream replicates."""

JOIN: Final = "`lictor operator federation join`"
OPEN_WAN_PORT: Final = "Start its servers, and open their WAN gossip port for TCP and UDP."
NEW_ADDRESSES: Final = "If they have new addresses, set retry_join_wan to one, and restart."
CHECK_JOIN: Final = (
    "Check primary_datacenter and retry_join_wan, and that both datacenters have the same gossip "
    "key."
)
REPLICATION_SETUP: Final = (
    'Create a global token with acl = "write" in {primary}. Set it on each server of {secondary} '
    "as acl.tokens.replication, or with `lictor acl set-agent-token replication`."
)
REPLICATION_POLICY: Final = (
    'In {primary}, give the replication token of {secondary} a policy with acl = "write".'
)
ADMISSION: Final = (
    'If it is a secondary, give each of its servers a global token with acl = "write", with '
    "`lictor acl set-agent-token replication`. Otherwise, if it is yours, run "
    "`lictor operator raft admit SERVER.DATACENTER`."
)
REACH_PRIMARY: Final = (
    "Check that {primary} has a leader, and that the servers of {secondary} have joined its "
    "WAN pool (retry_join_wan) and reach its server port. Replication resumes by itself."
)
REMEDIES: Final = {
    ErrorCode.VAULT_FAILED: (
        "Check Vault, and the CA's credentials and policy for it (docs/reference/vault.md)."
    ),
    ErrorCode.NO_REPLICATION_TOKEN: REPLICATION_SETUP,
    ErrorCode.ACL_NOT_FOUND: REPLICATION_SETUP,
    **dict.fromkeys(DENIALS, REPLICATION_POLICY),
    ErrorCode.NOT_PRIMARY: "Set the same primary_datacenter on all servers.",
    ErrorCode.OLDER_SECONDARY: (
        f"Upgrade the servers of {{secondary}}. If its format is held, run {RELEASE_COMMAND} there."
    ),
    ErrorCode.UPGRADE_INCOMPLETE: "Upgrade the servers that it names, or release the hold.",
    ErrorCode.ACL_DISABLED: "Give acl.enabled the same value in {primary} and {secondary}.",
    ErrorCode.NO_PRIMARY_CA: (
        "Set connect.enabled on the servers of {primary}, and run the doctor there."
    ),
    ErrorCode.CLOCK_SKEW: "Correct the clocks of the servers.",
    ErrorCode.DATACENTER_UNREACHABLE: REACH_PRIMARY,
    ErrorCode.NO_LEADER: REACH_PRIMARY,
    ErrorCode.NO_SERVERS: REACH_PRIMARY,
    ErrorCode.UNAVAILABLE: REACH_PRIMARY,
}
"""By the code of a stream's error."""


def unreachable_datacenters(facts: Facts) -> Iterator[Finding]:
    """Every datacenter answers."""
    for other in _others(facts):
        primary = _own(facts).primary
        report = error if primary in {facts.datacenter, other.name} else warning
        if other.status == "missing":
            cause = "it is the primary_datacenter, but none of its servers is in the WAN pool"
            if seen := other.error or paths.unjoined_wan_addresses(paths.measurements(facts)):
                yield error(other.name, f"{cause}: {seen}", f"{OPEN_WAN_PORT} {NEW_ADDRESSES}")
            else:
                yield error(other.name, cause, f"Start its servers. {CHECK_JOIN}")
        elif other.status == "failed":
            force_leave = command_line("lictor force-leave -wan SERVER.{}", other.name)
            yield report(
                other.name,
                "all its servers have failed in the WAN pool",
                "Start them, and open their WAN gossip port for TCP and UDP. If it is gone for "
                f"good, remove each with `{force_leave}`. {NEW_ADDRESSES}",
            )
        elif says_not_admitted(other.error):
            yield report(other.name, "it is not admitted, so it gets no requests", ADMISSION)
        elif other.status == "unreachable":
            yield report(
                other.name,
                f"gossip has a server alive, but no leader answers: {other.error}",
                "Run `lictor doctor` there. If it has a leader, open its server port to these "
                "servers, and compare the TLS settings.",
            )
    yield from _unjoined_datacenters(facts)


def _unjoined_datacenters(facts: Facts) -> Iterator[Finding]:
    """Find the datacenters that have enrolled servers, none of which gossip knows."""
    waiting: dict[str, list[str]] = defaultdict(list)
    for host in facts.hosts.remote_servers if isinstance(facts.hosts, ManagedHosts) else ():
        is_due = facts.now - host.enrolled_at > JOIN_TIME
        if is_due and host.datacenter not in known(facts.datacenters):
            waiting[host.datacenter].append(host.name)
    for name, servers in waiting.items() if not lacks_primary(facts) else ():
        yield (error if _own(facts).primary == facts.datacenter else warning)(
            name,
            f"it has enrolled servers, but none is in the WAN pool: {first_names(servers)}",
            "Start them, and open the WAN gossip port (by default 8302) between the datacenters "
            "for TCP and UDP. If the primary has new addresses, set retry_join_wan to one of them "
            "on a server there, and restart it. If the datacenter is gone for good, remove its "
            "hosts with `lictor host remove`.",
        )


def lacks_primary(facts: Facts) -> bool:
    """Whether this is a secondary that has not joined its primary."""
    found = () if isinstance(facts.datacenters, Unknown) else facts.datacenters.values()
    return any(each.status == "missing" for each in found)


def different_primaries(facts: Facts) -> Iterator[Finding]:
    """All datacenters name the same primary."""
    fix = (
        "Set the same primary_datacenter on all servers, and restart them "
        "(docs/guides/datacenters.md)."
    )
    yield from _disagreeing_servers(facts, fix)
    for name, theirs in each_known(
        other.primary if isinstance(other.primary, Unknown) else (other.name, other.primary)
        for other in _others(facts)
    ):
        ours = known(_own(facts).primary)
        if theirs != ours:
            is_chain = name == ours or theirs == facts.datacenter
            yield (error if is_chain else warning)(
                name,
                f"its primary is {theirs}, and that of {facts.datacenter} is {ours}, so "
                + (
                    "one of them replicates from a secondary"
                    if is_chain
                    else "they share no ACLs, intentions or config entries"
                ),
                fix,
            )


def _disagreeing_servers(facts: Facts, fix: str) -> Iterator[Finding]:
    servers = () if isinstance(facts.servers, Unknown) else facts.servers
    named = {it.name: it.self_check.primary for it in servers if it.self_check}
    if len(set(named.values()) - {""}) > 1:
        listed = ", ".join(f"{name} names {it}" for name, it in sorted(named.items()) if it)
        yield error(facts.datacenter, f"its primary depends on who leads: {listed}", fix)


def different_default_policies(facts: Facts) -> Iterator[Finding]:
    """Datacenters that share ACLs and intentions have the same default policy."""
    own = _own(facts)
    policies = {
        it.name: it.default_policy
        for it in _others(facts)
        if isinstance(it.primary, Unknown) or it.primary == known(own.primary)
    }
    for name, theirs in each_known(
        it if isinstance(it, Unknown) else (name, it) for name, it in policies.items()
    ):
        if theirs != (ours := known(own.default_policy)):
            yield warning(
                name,
                f"its default policy is {theirs}, and that of {own.name} is {ours}, so the same "
                "tokens and intentions allow different things",
                "Give acl.enabled and acl.default_policy the same values on all agents.",
            )


def different_trust_domains(facts: Facts) -> Iterator[Finding]:
    """All datacenters are in the same trust domain."""
    for name, theirs in each_known(map(_named_roots, _others(facts))):
        ours = known(_own(facts).roots)
        if ours.active_root_id and theirs.active_root_id and (cause := distrust(ours, theirs)):
            yield warning(name, f"{cause}, so no mesh connection crosses", share_trust(facts, name))


def distrust(ours: CARoots, theirs: CARoots) -> str:
    """Why proxies here and in another datacenter reject each other; empty if they do not."""
    if not theirs.active_root_id:
        return "it has no CA"
    if theirs.trust_domain != ours.trust_domain:
        return f"its trust domain is {theirs.trust_domain}, and not {ours.trust_domain}"
    if {root.id for root in ours.roots}.isdisjoint(root.id for root in theirs.roots):
        return "it has the same trust domain, but no root in common"
    return ""


def share_trust(facts: Facts, other: str) -> str:
    """The remedy for :func:`distrust`."""
    there, join = known(facts.datacenters)[other], f"{JOIN} in the secondary that has another CA."
    if not known(there.roots).active_root_id:
        return f"Set connect.enabled on the servers of {other}, and run the doctor there."
    if there.primary == _own(facts).primary:
        return f"Run {join}"
    return f"Give {facts.datacenter} and {other} the same primary_datacenter. Then run {join}"


def unfederated_secondaries(facts: Facts) -> Iterator[Finding]:
    """Every secondary takes its ACLs, intentions, config entries and CA from the primary."""
    for each, streams in _streams(facts, "not-federated"):
        yield warning(
            each.name,
            f"it does not take {_contents(streams)} from {each.primary}: {_causes(streams)}",
            f"Run {JOIN} there, first with -dry-run to see the differences.",
        )


def halted_streams(facts: Facts) -> Iterator[Finding]:
    """The primary is the one that each secondary has replicated from."""
    for each, streams in _streams(facts, "halted"):
        yield error(
            each.name,
            f"it keeps {_contents(streams)} as they were: {_causes(streams)}",
            f"If {each.primary} has lost its data, restore its snapshot. Otherwise run {JOIN} in "
            f"{each.name}, first with -dry-run to see the differences.",
        )


def failing_streams(facts: Facts) -> Iterator[Finding]:
    """Replication from the primary works."""
    for each, streams in _streams(facts, "failing"):
        for fix in dict.fromkeys(_remedy(each, it) for it in streams):
            alike = [it for it in streams if _remedy(each, it) == fix]
            lag = max(it.lag_seconds for it in alike)
            source = f"{each.primary} for {lag:.0f} s" if lag >= 1 else each.primary
            cause = f"{_contents(alike)} have not replicated from {source}: {_causes(alike)}"
            yield error(each.name, cause, fix)


def lagging_streams(facts: Facts) -> Iterator[Finding]:
    """Every secondary keeps up with the primary."""
    undecided = []
    for each, streams in _streams(facts, "starting", "replicating", "failing", "halted"):
        late = [it for it in streams if it.lag_seconds > MAX_LAG]
        if late := [it for it in late if it.state in {"starting", "replicating"}]:
            yield warning(
                each.name,
                f"{_contents(late)} may be {max(it.lag_seconds for it in late):.0f} s behind "
                f"{each.primary}",
                "Check the load of both leaders and the network between them. A first copy of "
                "many records takes time.",
            )
        elif any(it.state != "replicating" for it in streams):
            undecided.append(each.name)
    if undecided:
        raise Skipped(f"not all streams are running in {', '.join(undecided)}")


def intermediate_certificates(facts: Facts) -> Iterator[Finding]:
    """Intermediate certificates are renewed in time."""
    own = _own(facts)
    watched = [own, *(each for each in _secondaries(facts) if each is not own)]
    for name, roots in each_known(map(_named_roots, watched)):
        for root in roots.roots:
            if not (root.active and root.intermediate_certs):
                continue
            from lictor.connect.ca import certificates  # saves 7 MB without a mesh

            above = certificates.read_certificate(root.root_cert)
            last = certificates.read_certificate(root.intermediate_certs[-1])
            validity = certificates.validity_of(last)
            is_cross_signed_root = last.public_key() == above.public_key()
            ends_with_root = validity.not_after >= certificates.validity_of(above).not_after
            if not (is_cross_signed_root or ends_with_root):
                yield from expiring(
                    f"{name}: intermediate",
                    validity.not_after,
                    facts.now,
                    f"No leaf is signed after that. The log of the leader of {name} says why it "
                    "is not renewed: that needs the primary datacenter, or Vault.",
                    within=validity.ca_lifetime * INTERMEDIATE_WARNING,
                )


def sharing_intentions(facts: Facts) -> set[str]:
    """The datacenters that are known to have the intentions of this one."""
    primaries = {
        each.name: each.primary
        for each in (() if isinstance(facts.datacenters, Unknown) else facts.datacenters.values())
        if not isinstance(each.streams, Unknown)
        and all(it.state == "replicating" for it in each.streams if it.name == "mesh")
    }
    return {name for name, it in primaries.items() if it == primaries.get(facts.datacenter)}


def _own(facts: Facts) -> Datacenter:
    return known(facts.datacenters)[facts.datacenter]


def _others(facts: Facts) -> list[Datacenter]:
    return [each for each in known(facts.datacenters).values() if each.name != facts.datacenter]


def _named_roots(each: Datacenter) -> tuple[str, CARoots] | Unknown:
    return each.roots if isinstance(each.roots, Unknown) else (each.name, each.roots)


def _secondaries(facts: Facts) -> list[Datacenter]:
    """This datacenter if it is a secondary, or else its secondaries; and those that may be."""
    own = _own(facts)
    if isinstance(own.primary, str) and own.primary != own.name:
        return [own]
    return [
        each
        for each in known(facts.datacenters).values()
        if isinstance(each.primary, Unknown) or each.name != each.primary == own.name
    ]


def _streams(facts: Facts, *states: StreamState) -> Iterator[tuple[Datacenter, list[StreamReport]]]:
    """Each secondary with its streams in ``states``. Raises Skipped at the end if one is hidden."""
    for each in _secondaries(facts):
        if each.stopped_acls is not None and each.stopped_acls.state in states:
            yield each, [each.stopped_acls]
    for each, streams in each_known(
        each.streams if isinstance(each.streams, Unknown) else (each, each.streams)
        for each in _secondaries(facts)
    ):
        if found := [stream for stream in streams if stream.state in states]:
            yield each, found


def _contents(streams: list[StreamReport]) -> str:
    return ", ".join(CONTENTS.get(stream.name, stream.name) for stream in streams)


def _causes(streams: list[StreamReport]) -> str:
    """The streams' errors, without the advice that follows a semicolon."""
    return "; ".join(dict.fromkeys(it.last_error_message.partition("; ")[0] for it in streams))


def _remedy(secondary: Datacenter, stream: StreamReport) -> str:
    code = parse_code(stream.last_error_code) or ErrorCode.FAILED
    fix = REMEDIES.get(code, "Read the logs of the leaders of {secondary} and {primary}.")
    return fix.format(primary=secondary.primary, secondary=secondary.name)
