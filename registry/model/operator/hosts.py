"""Operator requests that invite and remove hosts, and rotate their secrets."""

from __future__ import annotations

from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.host_api import InvitationRequest, NewInvitation
from lictor.registry.model.hosts import RotatedSecret
from lictor.registry.model.records import Record
from lictor.registry.model.rotation import RotationProgress, WaitingFor

from .base import OperatorRequest


class HostRemoval(Record, frozen=True, kw_only=True):
    """A host that is no longer admitted."""

    name: str
    """The host's name."""
    datacenter: str
    """Its datacenter."""
    server: bool
    """Whether it was a server."""
    removed: bool
    """``false`` if it had been removed before this request."""
    known_secrets: tuple[str, ...]
    """The shared secrets that it had, as ``lictor operator rotate`` names them, in the order in
    which to rotate them."""
    invitations: tuple[str, ...]
    """The IDs of the open invitations to withdraw before that: its group's, with which it could
    enroll again, or all of them for a server, which has the CA key that they trust."""


class ExpelHost(OperatorRequest, frozen=True, tag="ExpelHost"):
    """Remove a host of any datacenter, by default this one, unless that costs the quorum."""

    result = HostRemoval

    name: str
    origin: Origin
    datacenter: str = ""
    force: bool = False
    """Also if its datacenter does not answer."""


class ExpelVoter(OperatorRequest, frozen=True, tag="ExpelVoter"):
    """The step of :class:`ExpelHost` that takes a server out of this datacenter's Raft."""

    result = bool

    name: str


class InviteHost(OperatorRequest, frozen=True, tag="InviteHost"):
    """Make an invitation."""

    result = NewInvitation

    wanted: InvitationRequest
    origin: Origin = Origin()


class StartRotation(OperatorRequest, frozen=True, tag="StartRotation"):
    """Begin to rotate a secret of the hosts, unless that rotation is in progress."""

    result = RotationProgress

    secret: RotatedSecret
    force: bool = False
    origin: Origin = SERVER


class ReadRotation(OperatorRequest, frozen=True, tag="ReadRotation"):
    """Read how far the hosts of all datacenters have followed a rotation."""

    result = RotationProgress


class SurveyHosts(OperatorRequest, frozen=True, tag="SurveyHosts"):
    """List the hosts of one datacenter that have not confirmed ``generation``."""

    result = list[WaitingFor]

    generation: int
