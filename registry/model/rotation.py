"""The progress of a rotation, and the gossip keys that hosts get in each of its steps."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from .hosts import HostSecrets, HostTrust, Rotation
from .records import Record

MAX_OLD_GOSSIP_KEYS: Final = 16
"""Leaves room for the new key in a keyring that a member has filled."""

WaitReason: TypeAlias = Literal["pending", "down", "older", "unmanaged", "unreachable"]


class WaitingFor(Record, frozen=True, kw_only=True):
    """Hosts of one datacenter that have not confirmed a step, all for the same reason."""

    datacenter: str
    """The datacenter of the hosts."""
    reason: WaitReason
    """``pending``: running, and expected to confirm. ``down``: not running. ``older``: runs
    release 0.5.0 or earlier. ``unmanaged``: a member without a host record.
    ``unreachable``: the datacenter does not answer."""
    count: int
    """The number of hosts."""
    names: tuple[str, ...] = ()
    """The names of at most 100 of the hosts."""


class RotationProgress(Record, frozen=True, kw_only=True):
    """How far the hosts of all datacenters have followed the latest change of their secrets."""

    managed: bool
    """Whether the cluster manages its hosts. If not, the other fields are empty."""
    generation: int = 0
    """Rises with each change that every host must fetch."""
    rotation: Rotation | None = None
    """The rotation in progress, if any."""
    hosts: int = 0
    """The number of recorded hosts."""
    waiting: tuple[WaitingFor, ...] = ()
    """The hosts that have not confirmed the change."""


def is_keyring_sealed(trust: HostTrust) -> bool:
    """Whether hosts must refuse gossip's key queries, which a holder of the old key can send.

    That includes the last step: a host that still has the old key passes such a query on.
    """
    return trust.rotation is not None and trust.rotation.secret == "gossip-key"  # noqa: S105


def gossip_keys(
    trust: HostTrust, secrets: HostSecrets, live: Sequence[bytes], applied_generation: int
) -> tuple[bytes, ...]:
    """The keyring that a server hands out, the primary first.

    ``live`` is the server's own keyring, and ``applied_generation`` that of its own credentials.
    """
    new, rotation = secrets.next_gossip_key, trust.rotation
    if not new or not live:
        return tuple(live)
    if applied_generation < trust.gossip_key_generation:
        return (new,)  # the server's own keys are retired
    if rotation is None or not is_keyring_sealed(trust):
        return tuple(live)
    old = [key for key in live if key != new][:MAX_OLD_GOSSIP_KEYS]
    return {"trust": (*old, new), "use": (new, *old), "retire": (new,)}[rotation.step]


def after_removal(trust: HostTrust, *, server: bool) -> HostTrust:
    """``trust`` once a host is removed. If it may know the new secret, that is rotated again."""
    if trust.rotation is None or not (server or is_keyring_sealed(trust)):
        return trust
    return replace(trust, rotation=replace(trust.rotation, repeat=True))
