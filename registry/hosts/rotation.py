"""The steps of a rotation of the gossip key or the agent CA, and when the next one may begin.

Without I/O; ``registry/server/hosts/rotator.py`` runs it. Times are seconds since the epoch.

Invariants
    R1  Hosts in two successive steps accept each other.
    R2  ``forced`` passes over hosts, but never over a datacenter: its hosts may be running, and
        would go on accepting the old secret.
    R3  One clock retires nothing that a host still needs. A host confirms only a certificate that
        is valid by its own clock, so two hosts, and most of the running ones, must have confirmed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.registry.model.hosts import (
    AgentRoot,
    HostSecrets,
    HostTrust,
    RotatedSecret,
    Rotation,
    RotationStep,
)
from lictor.registry.model.rotation import WaitingFor, WaitReason

DAY: Final = 86_400
RENEW_BEFORE: Final = 365 * DAY
"""The leader replaces a root this long before it expires."""
UNATTENDED_WAIT: Final = 7 * DAY
"""How long such a rotation waits for hosts that are down."""
LAST_RESORT: Final = 7 * DAY
"""This close to the root's expiry, a rotation passes over everything that does not confirm."""
SILENCE: Final = 60.0
"""Seconds without any confirmation after which running hosts may be passed over."""
MAX_CROSS_SIGNED: Final = 8
"""Every TLS handshake carries them, and clients bound the length of a chain."""
MAX_NAMES: Final = 100


class Change(NamedTuple):
    """The records to store, if the stored ones are still those that they were made from."""

    trust: HostTrust
    secrets: HostSecrets


def survey(
    datacenter: str, confirmed: Mapping[str, bool], running: Mapping[str, bool]
) -> tuple[WaitingFor, ...]:
    """The hosts of ``datacenter`` that a step waits for.

    ``confirmed`` has each recorded host. ``running`` has each live member, and whether its release
    can take part. Both are keyed by the name in lower case.
    """
    names: dict[WaitReason, list[str]] = defaultdict(list)
    for name in sorted({*confirmed, *running}):
        if name not in confirmed:
            if running[name]:  # an outdated agent is refused, whichever secrets it has
                names["unmanaged"].append(name)
        elif running.get(name) is False:
            names["older"].append(name)
        elif not confirmed[name]:
            names["pending" if name in running else "down"].append(name)
    return tuple(waiting_for(datacenter, reason, names[reason]) for reason in sorted(names))


def waiting_for(datacenter: str, reason: WaitReason, names: list[str]) -> WaitingFor:
    """The entry for ``names``."""
    first = tuple(sorted(names)[:MAX_NAMES])
    return WaitingFor(datacenter=datacenter, reason=reason, count=len(names), names=first)


def root_expiry(trust: HostTrust) -> int:
    """When the first of the roots expires."""
    return min(root.expires_at for root in trust.roots)


def is_root_due(trust: HostTrust, *, now: float) -> bool:
    """Whether the root must be replaced, also without an operator."""
    return now >= root_expiry(trust) - RENEW_BEFORE


def may_advance(
    trust: HostTrust, waiting: Sequence[WaitingFor], *, hosts: int, now: float, silence: float
) -> bool:
    """Whether the step is over.

    ``hosts`` counts the records. ``waiting`` has not changed for ``silence`` seconds.
    """
    rotation = trust.rotation
    assert rotation is not None
    passed: set[WaitReason] = set()
    if rotation.secret == "gossip-key":  # noqa: S105 - its kind
        passed.add("older")  # it is refused anyway, and fetches the key once it is upgraded
    if rotation.forced or rotation.step == "retire":
        passed |= {"down", "older", "unmanaged"}  # R2
    is_silent = silence >= SILENCE  # also lets a new leader meet the hosts after an outage
    if is_silent and rotation.forced:
        passed.add("pending")
    pending = sum(each.count for each in waiting if each.reason == "pending")
    confirmed = hosts - sum(each.count for each in waiting if each.reason != "unmanaged")
    if is_silent and (rotation.step != "use" or confirmed > max(1, pending)):  # R3
        if is_root_due(trust, now=now) and now >= rotation.started_at + UNATTENDED_WAIT:
            passed |= {"down", "pending"}
            if (rotation.secret, rotation.step) == ("agent-ca", "trust"):
                passed |= {"older", "unmanaged", "unreachable"}  # they accept the cross-signed root
        if now >= root_expiry(trust) - LAST_RESORT:
            return True
    return all(each.reason in passed for each in waiting)


def next_root(trust: HostTrust, secrets: HostSecrets) -> AgentRoot | None:
    """The root that is trusted and has its key, but does not sign yet."""
    ready = (root for root in reversed(trust.roots) if root.key_id in secrets.root_keys)
    return next((root for root in ready if root.key_id != trust.signing_key_id), None)


def begin_gossip_key(current: Change, key: bytes, *, now: float, forced: bool) -> Change:
    """The first step towards ``key``."""
    trust, secrets = current
    return Change(
        _begun(trust, "gossip-key", now=now, forced=forced), replace(secrets, next_gossip_key=key)
    )


def begin_agent_ca(
    current: Change, root: AgentRoot, key: str, *, now: float, forced: bool
) -> Change:
    """The first step towards ``root``, or towards the one that an adoption has prepared."""
    trust, secrets = current
    if next_root(trust, secrets) is None:
        trust = replace(trust, roots=(*trust.roots, root))
        secrets = replace(secrets, root_keys={**secrets.root_keys, root.key_id: key})
    return Change(_begun(trust, "agent-ca", now=now, forced=forced), secrets)


def advance(current: Change, *, cross_signed: tuple[str, ...] = ()) -> Change:
    """The next step, or the end. ``cross_signed`` is the chain of a root that begins to sign."""
    trust, secrets = current
    rotation = trust.rotation
    assert rotation is not None
    generation = trust.generation + 1
    step: RotationStep = "use" if rotation.step == "trust" else "retire"
    match rotation.secret, rotation.step:
        case "gossip-key", "use":
            trust = replace(trust, gossip_key_generation=generation)
        case "gossip-key", "retire":  # one more generation, which unseals the keyrings
            if trust.exposure is not None and not rotation.repeat:
                trust = replace(trust, exposure=replace(trust.exposure, gossip_key=False))
            return Change(replace(trust, generation=generation, rotation=None), secrets)
        case "agent-ca", "trust":
            root = next_root(trust, secrets)
            assert root is not None
            chain = cross_signed[:MAX_CROSS_SIGNED]
            trust = replace(trust, signing_key_id=root.key_id, cross_signed=chain)
        case "agent-ca", "use":
            signing = trust.signing_key_id
            trust = replace(trust, roots=tuple(it for it in trust.roots if it.key_id == signing))
            secrets = replace(secrets, root_keys={signing: secrets.root_keys[signing]})
        case "agent-ca", "retire":
            return Change(replace(trust, rotation=None), secrets)
        case _:  # the step alone decides which gossip key is the primary
            pass
    following = replace(rotation, step=step, generation=generation)
    return Change(replace(trust, generation=generation, rotation=following), secrets)


def _begun(trust: HostTrust, secret: RotatedSecret, *, now: float, forced: bool) -> HostTrust:
    generation = trust.generation + 1
    rotation = Rotation(
        secret=secret, step="trust", generation=generation, started_at=int(now), forced=forced
    )
    return replace(trust, generation=generation, rotation=rotation)
