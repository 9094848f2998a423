"""Checks of gateways' own entries: their statuses and their certificates."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.connect.discovery.gateway_binding import faults
from lictor.connect.discovery.gateway_entries import (
    APIGateway,
    FileSystemCertificate,
    HTTPRoute,
    InlineCertificate,
    TCPRoute,
)
from lictor.registry.limits.budget import metered, spend

from .cluster import expiring, instant
from .facts import Facts, Finding, Skipped, error, known, warning
from .mesh import MAX_SKEW


def invalid_entries(facts: Facts) -> Iterator[Finding]:
    """API gateways and their routes are accepted and bound."""
    for entry in metered(known(facts.entries)):
        if isinstance(entry, APIGateway | HTTPRoute | TCPRoute):
            subject = f"{KIND_OF[type(entry)]}/{entry.name}"
            fix = "Correct the entry, or the one that it refers to, with `lictor config write`."
            yield from (error(subject, fault, fix) for fault in faults(entry.status))


def certificates(facts: Facts) -> Iterator[Finding]:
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
    from cryptography import x509  # an agent without a mesh does not load it otherwise

    spend(16)
    fix = "Write the entry with a new certificate, or delete it if no listener needs it."
    try:
        chain = x509.load_pem_x509_certificates(pem.encode())
    except ValueError:
        yield error(subject, "the certificate is unreadable", fix)
        return
    yield from expiring(subject, min(it.not_valid_after_utc for it in chain).timestamp(), now, fix)
    if (start := max(it.not_valid_before_utc for it in chain).timestamp()) > now + MAX_SKEW:
        yield error(subject, f"the certificate is not valid before {instant(start)}", fix)
