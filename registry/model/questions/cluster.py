"""Questions about autopilot, hosts and replication."""

from __future__ import annotations

from lictor.registry.model.replication import Stream

from .base import Question


class ReadAutopilot(Question, frozen=True, tag="ReadAutopilot"):
    """The autopilot configuration. Value: ``AutopilotSettings``, or ``None`` if not yet set."""


class ListHosts(Question, frozen=True, tag="ListHosts"):
    """The hosts of all datacenters. Value: ``list[HostInfo]``."""

    datacenter: str
    """The one that is asked. It knows only the status of its own hosts."""


class ListInvitations(Question, frozen=True, tag="ListInvitations"):
    """The invitations. Value: ``list[InvitationInfo]``."""


class ReadAgentCA(Question, frozen=True, tag="ReadAgentCA"):
    """The agent CA. Value: ``AgentCA``, or ``None`` if the cluster does not manage its hosts."""


class ReadReplicated(Question, frozen=True, tag="ReadReplicated"):
    """The changes of a stream after a secondary's cursor; all its records if they are not known.

    Value: ``Batch``. It has no changes if the cursor is that of another primary.
    """

    stream: Stream
    format_version: int
    """That of the secondary's oldest server."""
    identity: str = ""
    restored_at: int = 0
    index: int = 0
    with_checksum: bool = False
    cursor_only: bool = False
