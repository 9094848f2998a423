"""Commands that change the mesh CA."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.records import CAConfiguration, CADomains, CARoot, CASigner

from .base import Command


class TakeSerial(Command, frozen=True, tag="ca-serial"):
    """Allocate the CA's next serial number; the first call also sets the cluster ID.

    Result: (cluster ID, serial number, index).
    """

    cluster_id: str
    """The UUID that the cluster gets if it has none yet."""


class SetAuthority(Command, frozen=True, tag="ca-set"):
    """Atomically change the CA configuration and, optionally, rotate the root.

    Result: whether the configuration was still at ``expected``; otherwise nothing changes.
    """

    config: CAConfiguration
    expected: int
    """The expected modify index of the configuration; 0 if there is none."""
    root: CARoot | None = None
    """The new active root. The previous one becomes inactive and its key is erased."""
    signer: CASigner | None = None

    @override
    def targets(self) -> Iterable[str]:
        return ["ca-config/"]


class TrustRoots(Command, frozen=True, tag="ca-trust-roots"):
    """Add inactive roots, under which nothing is signed here. A known root stays as it is."""

    roots: tuple[CARoot, ...]


class InstallIntermediate(Command, frozen=True, tag="ca-intermediate"):
    """Take the trust domain of the primary's ``root``, and sign with an intermediate under it.

    Result: whether ``expected`` and ``replaces`` still held; otherwise nothing changes.
    """

    config: CAConfiguration
    expected: int
    """As in :class:`SetAuthority`."""
    replaces: str
    """The ID of the root that signs now; empty if none does."""
    root: CARoot
    signer: CASigner
    trusted: tuple[CARoot, ...] = ()
    """As in :class:`TrustRoots`."""


class SetTrustDomains(Command, frozen=True, tag="ca-domains"):
    """Record the phase of a change of the trust domain."""

    domains: CADomains


class PruneRoot(Command, frozen=True, tag="ca-forget"):
    """Remove a rotated-out root whose certificates have all expired."""

    id: str
