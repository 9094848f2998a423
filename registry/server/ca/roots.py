"""The stored records of a CA root. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.records import CARoot, CASigner
from lictor.registry.model.responses import RENEWAL_PERIOD
from lictor.registry.state.commands.mesh.ca import active_signer
from lictor.registry.state.store import State

from .config import VAULT

MAX_RENEWAL_LEAD: Final = 365 * 86_400
"""Seconds before its end from which a long-lived root is due."""


def records_of(
    root: rules.Root,
    cluster_id: str,
    *,
    cross_signed: tuple[str, ...] = (),
    intermediate: str = "",
    parents: tuple[str, ...] = (),
) -> tuple[CARoot, CASigner]:
    """The public and the private record of ``root``. With ``intermediate``, Vault has the keys."""
    certificate = certificates.read_certificate(root.certificate)
    signing = certificates.read_certificate(intermediate) if intermediate else certificate
    validity = certificates.validity_of(certificate)
    key_type, key_bits = certificates.key_kind(certificates.public_key_of(certificate))
    shown = CARoot(
        id=root.id,
        name="Vault CA Primary Cert" if intermediate else "Consul CA Root Cert",
        serial_number=certificate.serial_number & (2**64 - 1),
        signing_key_id=certificates.colon_hex(certificates.subject_key_id(signing)),
        external_trust_domain=cluster_id,
        not_before=rfc3339(validity.not_before),
        not_after=rfc3339(validity.not_after),
        root_cert=root.certificate,
        intermediate_certs=(*parents, *cross_signed, *filter(None, [intermediate])) or None,
        active=True,
        private_key_type=key_type,
        private_key_bits=key_bits,
        create_index=0,
        modify_index=0,
    )
    signer = CASigner(
        root=root.id,
        private_key=root.private_key,
        rotated_out_at=0,
        create_index=0,
        modify_index=0,
        provider=VAULT if intermediate else "",
    )
    return shown, signer


def cross_signed_of(root: CARoot, signer: CASigner) -> tuple[str, ...]:
    """The certificates by which the previous root vouches for ``root``."""
    chain = root.intermediate_certs or ()
    if not (signer.provider or signer.intermediate):
        return chain
    parents = parents_of(root.root_cert, chain[:-1])
    return tuple(pem for pem in chain[:-1] if pem not in parents)


def parents_of(root: str, candidates: Iterable[str]) -> tuple[str, ...]:
    """Those of ``candidates`` that are above ``root``, nearest first.

    They are listed with a root's intermediates. In ``root_cert``, proxies would trust all that
    they have signed.
    """
    below, parents = certificates.read_certificate(root), []
    by_subject = {certificates.read_certificate(pem).subject: pem for pem in candidates}
    while below.issuer != below.subject and (pem := by_subject.pop(below.issuer, None)):
        parents.append(pem)
        below = certificates.read_certificate(pem)
    return tuple(parents)


def bridges_of(root: CARoot) -> tuple[str, ...]:
    """:func:`cross_signed_of` for a root without its signer: the certificates with its key."""
    key = certificates.read_certificate(root.root_cert).public_key()
    chain = root.intermediate_certs or ()
    return tuple(pem for pem in chain if certificates.read_certificate(pem).public_key() == key)


def unused_roots(state: State, *, now: float, leaf_ttl: float) -> set[str]:
    """The IDs of the inactive roots that no leaf needs."""
    log_time = max(now, state.time / 1e9)  # it stays ahead after the clock was set back
    active, found = active_signer(state), set()
    for signer in state.ca_signers.rows.values():
        gone, root = signer.rotated_out_at, state.ca_roots.rows.get(signer.root)
        # some TLS libraries try only the first root of a name, even if it is not valid yet
        is_redundant = gone and root and active and supersedes(active[0], root)
        if gone and (is_redundant or log_time - gone / 1e9 > 2 * leaf_ttl):
            found.add(signer.root)
    return found


def retirable_roots(state: State, successor: CARoot, *, now: float) -> set[str]:
    """The roots that ``successor`` replaces, once the agents have had time to get new leaves."""
    before = max(now, state.time / 1e9) - RENEWAL_PERIOD
    return {
        signer.root
        for signer in state.ca_signers.rows.values()
        if signer.root in successor.replaces and 0 < signer.rotated_out_at / 1e9 <= before
    }


def is_due(root: CARoot, *, now: float) -> bool:
    """Whether ``root`` is in the last quarter of its life, and in its last year."""
    end = expiry_of(root)
    start = datetime.fromisoformat(root.not_before).timestamp()
    life = certificates.Validity(int(start), int(end)).ca_lifetime
    return end - now <= min(life / 4, MAX_RENEWAL_LEAD)


def supersedes(new: CARoot, old: CARoot) -> bool:
    """Whether ``new`` verifies all that ``old`` does: same name and key, and a longer validity."""
    ours, theirs = (certificates.read_certificate(root.root_cert) for root in (new, old))
    return (
        (ours.subject, ours.public_key()) == (theirs.subject, theirs.public_key())
        and ours.not_valid_before_utc < theirs.not_valid_before_utc
        and ours.not_valid_after_utc >= theirs.not_valid_after_utc
    )


def expiry_of(root: CARoot) -> float:
    """When ``root`` expires, in seconds since the Unix epoch."""
    return datetime.fromisoformat(root.not_after).timestamp()
