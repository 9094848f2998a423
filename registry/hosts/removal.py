"""Whether a host may be removed, and what it takes with it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from lictor.registry.model.hosts import Host, Invitation, RemovedKey

CLIENT_SECRETS: Final = ("gossip-key", "mesh-root")
"""A client agent never has the root's key, but its leaves are valid until that root is retired."""
SERVER_SECRETS: Final = ("management-token", "gossip-key", "agent-ca", "mesh-root")
"""By their names in ``lictor operator rotate``. The token is first: it can read the others."""


def known_secrets(*, server: bool) -> tuple[str, ...]:
    """The shared secrets that a host has had, in the order in which to rotate them."""
    return SERVER_SECRETS if server else CLIENT_SECRETS


def exposed_invitations(
    host: Host | RemovedKey, invitations: Iterable[Invitation], *, now: float
) -> tuple[str, ...]:
    """The IDs of the open invitations that ``host`` has, or could intercept with the CA's key."""
    own = host.invitation_id if isinstance(host, Host) else ""
    open_ids = (each.id for each in invitations if not each.used_by and now < each.expires_at)
    return tuple(sorted(each for each in open_ids if host.server or each == own))


def quorum_refusal(
    voters: Mapping[int, str], removed: Collection[int], *, working: Collection[int]
) -> str:
    """Why the Raft members ``removed`` must stay; empty if the others have a quorum.

    ``voters`` has each voter's name, and ``working`` the members that can store entries now.
    """
    remaining = {member: name for member, name in voters.items() if member not in removed}
    if len(remaining) == len(voters):
        return ""
    if not remaining:
        return "it is the last voting server; add another one first"
    down = sorted(name for member, name in remaining.items() if member not in working)
    quorum = len(remaining) // 2 + 1
    if len(remaining) - len(down) >= quorum:
        return ""
    return (
        f"the quorum would need {quorum} of the {len(remaining)} remaining servers; first start "
        f"or remove those that are down: {', '.join(down)}"
    )
