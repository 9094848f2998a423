"""How a host's credentials change: by a grant, or by a server's own signature.

``wall`` is the host's time. ``spread`` is a random number from 0 to 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.registry.errors import Unavailable
from lictor.registry.model.hosts import AgentRoot

from . import agent_ca
from .credentials import Credentials
from .identity import HostIdentity
from .messages import Grant, Placement

DAY: Final = 86_400

EARLIEST: Final = 1 / 3
LATEST: Final = 2 / 3
"""A certificate is renewed between these parts of its lifetime."""

REMEMBERED_SERVERS: Final = 5

RESCUE_TTL: Final = 30 * DAY
"""The lifetime of a certificate that a server signs for itself, and of a root's extension."""


def is_due(held: Credentials, wall: float) -> bool:
    """Whether the certificate is to be renewed, also because the clock was set back."""
    return not held.renewed_at - CLOCK_SKEW <= wall < held.renew_at


def needs_new_key(held: Credentials) -> bool:
    """Whether the host has to replace its key and its tokens, or has begun to."""
    return held.key_root_id != held.grant.signing_key_id or bool(held.next_key)


def root_keys(roots: Sequence[AgentRoot]) -> list[bytes]:
    """The public keys of ``roots``."""
    return [agent_ca.inspect(root.certificate).public_key for root in roots]


def accept(held: Credentials, grant: Grant, *, wall: float, spread: float) -> Credentials:
    """``held`` after ``grant``. A good certificate stays, since a new one reopens connections.

    Raises:
        Unavailable: ``grant`` is outdated, or would replace a valid certificate by an invalid one.
    """
    before = held.grant
    if grant.generation < before.generation and not grant.is_latest:
        raise Unavailable("the servers that answered are behind this host")
    certificate = before.certificate
    if is_due(held, wall) or _differs(before, grant):
        certificate = grant.certificate or certificate
        if _is_valid(before.certificate, wall) and not _is_valid(certificate, wall):
            raise Unavailable(
                f"the new certificate is not valid here: {describe_skew(grant, wall)}"
            )
        left = agent_ca.inspect(certificate).expires_at - grant.issued_at
        held = _scheduled(held, left if grant.certificate else DAY, wall, spread)
    kept = replace(
        grant,
        certificate=certificate,
        placement=_merged(before.placement, grant.placement),
        tokens=before.tokens | grant.tokens,
        replaced_tokens=tuple(dict.fromkeys((*before.replaced_tokens, *grant.replaced_tokens))),
        enrolled_at=grant.enrolled_at or before.enrolled_at,
        # These describe one exchange; without them, most grants change nothing on disk.
        issued_at=0.0,
        is_from_leader=False,
        is_latest=False,
        is_confirmed=False,
    )
    known = tuple(dict.fromkeys((*held.known_roots, *root_keys(grant.roots))))
    return replace(held, grant=kept, known_roots=known)


def describe_skew(grant: Grant, wall: float) -> str:
    """How the host's clock differs from that of the server that made ``grant``."""
    ahead = wall - grant.issued_at
    side = "ahead of" if ahead > 0 else "behind"
    return f"this host's clock is {abs(ahead):.0f} s {side} the server's"


def replaces_keyring(generation: int, live: Sequence[bytes], grant: Grant) -> bool:
    """Whether a host of ``generation`` replaces its ``live`` gossip keys by those of ``grant``.

    Within a generation it keeps keys that work: ``lictor keyring`` may be changing them now.
    """
    granted = grant.gossip_keys
    if not granted or not live:
        return False
    can_gossip = live[0] in granted and granted[0] in live
    return grant.generation != generation or (grant.is_from_leader and not can_gossip)


def usable_root(root: AgentRoot, key: str, now: float) -> AgentRoot:
    """``root``, extended if it is about to expire: the cluster must run in order to rotate it."""
    if key and root.expires_at < now + DAY:
        return agent_ca.extend_root(root, key, until=now + RESCUE_TTL)
    return root


def rescued(held: Credentials, *, wall: float) -> Credentials:
    """``held``, with a certificate that a server signs for itself if its own is not valid.

    Without one there is no election, and before an election the state may be incomplete.
    """
    grant, place = held.grant, held.grant.placement
    if not grant.root_key or _is_valid(grant.certificate, wall):
        return held
    roots = {root.key_id: root for root in grant.roots}
    signer = usable_root(roots[grant.signing_key_id], grant.root_key, wall)
    if wall < agent_ca.inspect(signer.certificate).begins_at:
        return held  # the clock is behind, and no certificate under this root is valid by it
    roots[signer.key_id] = signer
    old = agent_ca.inspect(grant.certificate)
    certificate = agent_ca.issue(
        signer,
        grant.root_key,
        old.public_key,
        HostIdentity(place.datacenter, place.name, place.server),
        now=wall,
        ttl=RESCUE_TTL,
        domain=agent_ca.certificate_domain(grant.roots, place.domain),
        names=old.names,
        addresses=old.addresses,
    )
    grant = replace(grant, certificate=certificate, roots=tuple(roots.values()))
    return replace(held, grant=grant, renew_at=0.0)


def _merged(old: Placement, new: Placement) -> Placement:
    """``new``, followed by some earlier server ports: a server that is down now may come back."""

    def recent(first: tuple[str, ...], then: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys((*first, *then)))[: max(len(first), REMEMBERED_SERVERS)]

    return replace(
        new,
        servers=recent(new.servers, old.servers),
        join=new.join or old.join,
        primary_servers=recent(new.primary_servers, old.primary_servers),
        join_wan=new.join_wan or old.join_wan,
    )


def _scheduled(held: Credentials, lifetime: float, wall: float, spread: float) -> Credentials:
    part = EARLIEST + (LATEST - EARLIEST) * spread
    return replace(held, renewed_at=wall, renew_at=wall + lifetime * part)


def _differs(before: Grant, grant: Grant) -> bool:
    """Whether the certificate in use has another signer, key or names, or the server rejects it."""
    if not grant.certificate:
        return False
    old, new = agent_ca.inspect(before.certificate), agent_ca.inspect(grant.certificate)
    return (
        before.signing_key_id != grant.signing_key_id
        or old._replace(begins_at=new.begins_at, expires_at=new.expires_at) != new
        or not old.begins_at <= grant.issued_at < old.expires_at
    )


def _is_valid(certificate: str, wall: float) -> bool:
    facts = agent_ca.inspect(certificate)
    return facts.begins_at <= wall < facts.expires_at
