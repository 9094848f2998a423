"""Checks of when certificates begin and expire: those of agents, the CA, proxies and gateways."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from itertools import chain
from typing import Final

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.connect.discovery.gateway_entries import (
    APIGateway,
    FileSystemCertificate,
    InlineCertificate,
)
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.config.tls_files import EXPIRY_WARNING
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.operator.agents import IN_USE

from .cluster import self_checks
from .facts import Facts, Finding, Skipped, Unknown, error, known, warning
from .host_advice import is_recorded
from .mesh import require_all_proxies

LEAF_WARNING: Final = 300.0
"""Seconds. The shortest leaf lasts an hour and is renewed with at least six minutes left."""

MAX_SKEW: Final = 60.0
"""Seconds by which a certificate may begin after the agent's time."""


def agent_certificates(facts: Facts) -> Iterator[Finding]:
    """The certificates and CAs of agents are valid for 30 more days."""
    for node, check in self_checks(facts):
        for path, expiry in check.certificates.items():
            if path in check.issued_certificates:
                continue  # see hosts.overdue_renewals
            subject, fix = f"{node}: {path}", "Replace the file."
            if path.endswith(IN_USE):
                fix = "The new file is not in use. `lictor reload` there loads it, or says why not."
            if is_recorded(facts, node):
                fix += " If it is of the agent CA, `lictor operator rotate agent-ca` does that."
            if expiry:
                yield from expiring(subject, expiry, facts.now, fix)
            else:
                yield error(subject, "the file is unreadable, so the agent cannot restart", fix)


def root_certificate(facts: Facts) -> Iterator[Finding]:
    """The active root is valid for 30 more days."""
    for root in known(facts.roots).roots:
        if root.active:
            expiry = datetime.fromisoformat(root.not_after).timestamp()
            fix = (
                "Run `lictor operator rotate mesh-root`, after raising a short RootCertTTL. "
                "For Vault or your own CA, give `lictor connect ca set-config` a new root."
            )
            yield from expiring(root.name, expiry, facts.now, fix)


def proxy_certificates(facts: Facts) -> Iterator[Finding]:
    """Proxies renew their leaf certificates."""
    for proxy in known(facts.proxies):
        if proxy.certificate_expiry:
            yield from expiring(
                f"{proxy.node}/{proxy.proxy_id}",
                proxy.certificate_expiry,
                facts.now,
                "Check that the proxy's token is valid and that the CA can sign.",
                within=LEAF_WARNING,
            )
    require_all_proxies(facts)


def gateway_certificates(facts: Facts) -> Iterator[Finding]:
    """The certificates of API gateways are valid for 30 more days."""
    entries = known(facts.entries)
    used = {
        (each.kind, each.name.lower())
        for entry in metered(entries)
        if isinstance(entry, APIGateway)
        for listener in entry.listeners
        for each in listener.tls.certificates
    }
    in_file = ""
    for entry in metered(entries):
        if isinstance(entry, InlineCertificate | FileSystemCertificate):
            kind = KIND_OF[type(entry)]
            is_used = (kind, entry.name.lower()) in used
            if isinstance(entry, InlineCertificate):
                for each in _validity(f"{kind}/{entry.name}", entry.certificate, facts.now):
                    yield each if is_used else warning(each.subject, each.cause, each.fix)
            elif is_used:
                in_file = f"{kind}/{entry.name} is a file on the gateway's host, and is not read"
    if in_file:
        raise Skipped(in_file)


def _validity(subject: str, pem: str, now: float) -> Iterator[Finding]:
    from lictor.connect.ca.certificates import chain_validity  # saves 7 MB without a mesh

    spend(16)
    fix = "Write the entry with a new certificate, or delete it if no listener needs it."
    try:
        period = chain_validity(pem.encode())
    except ValueError:
        yield error(subject, "the certificate is unreadable", fix)
        return
    yield from expiring(subject, period.not_after, now, fix)
    if (start := period.not_before) > now + MAX_SKEW:
        yield error(subject, f"the certificate is not valid before {rfc3339(start)}", fix)


def postdated_certificates(facts: Facts) -> Iterator[Finding]:
    """No certificate begins in the future."""
    fix = (
        "Compare the clocks of this agent, the leader and the signer, and correct the wrong one. "
        "Replace a file that was made under a wrong clock."
    )
    latest = facts.now + MAX_SKEW
    future = ((name, start, True) for name, start in _certificate_starts(facts) if start > latest)
    for subject, start, is_in_use in chain(_postdated_leaves(facts), future):
        moment = rfc3339(start)
        if is_in_use:
            yield error(subject, f"the certificate is not valid before {moment}", fix)
        else:
            yield warning(subject, f"the next certificate is not valid before {moment}", fix)


def _postdated_leaves(facts: Facts) -> Iterator[tuple[str, float, bool]]:
    """The subject and start of each leaf that is not valid yet, and whether it is in use.

    The agent that holds a leaf decides this, because the clock of this agent may be the wrong one.
    """
    for service, (start, has_other) in sorted(facts.postdated_leaves.items()):
        yield f"{facts.node}: leaf of {service}", start, not has_other
    named = {(facts.node, service) for service in facts.postdated_leaves}
    for proxy in () if isinstance(facts.proxies, Unknown) else facts.proxies:
        if proxy.certificate_postdated_to:
            named.add((proxy.node, proxy.service))
            yield f"{proxy.node}/{proxy.proxy_id}", proxy.certificate_postdated_to, True
    for report in () if isinstance(facts.agents, Unknown) else facts.agents:
        for service, start, has_other in report.health.postdated_leaves if report.health else ():
            if (report.node, service) not in named:
                yield f"{report.node}: leaf of {service}", start, not has_other


def _certificate_starts(facts: Facts) -> Iterator[tuple[str, float]]:
    """The subject and start of the CA's certificates and of the agents' files."""
    for root in () if isinstance(facts.roots, Unknown) else facts.roots.roots:
        if root.active:
            yield root.name, datetime.fromisoformat(root.not_before).timestamp()
            for pem in root.intermediate_certs or ():
                from lictor.connect.ca import certificates  # saves 7 MB without a mesh

                validity = certificates.validity_of(certificates.read_certificate(pem))
                yield f"{root.name}: intermediate", validity.not_before
    yield from _file_starts(facts)
    known(facts.roots)
    known(facts.proxies)


def _file_starts(facts: Facts) -> Iterator[tuple[str, int]]:
    """Each agent certificate as a subject, and when it begins."""
    for node, check in self_checks(facts):
        for path, start in check.certificate_starts.items():
            yield f"{node}: {path}", start


def expiring(
    subject: str, expiry: float, now: float, fix: str, *, within: float = EXPIRY_WARNING
) -> Iterator[Finding]:
    """A finding if the certificate has expired, or will ``within`` that many seconds."""
    if expiry < now + within:
        moment = rfc3339(expiry)
        if expiry <= now:
            yield error(subject, f"the certificate expired at {moment}", fix)
        else:
            yield warning(subject, f"the certificate expires at {moment}", fix)
