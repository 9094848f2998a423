"""The operator requests that start a rotation, and read its progress."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import Refused
from lictor.registry.model.operator.hosts import ReadRotation, StartRotation, SurveyHosts
from lictor.registry.model.rotation import RotationProgress, WaitingFor
from lictor.registry.server.federation.primary import Primary
from lictor.registry.server.hosts.rotation_survey import RotationSurvey
from lictor.registry.server.hosts.rotator import Rotator
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.hosts.lookup import require_managed, trust_of
from lictor.registry.state.permissions.check import PermissionCheck, requires

from .declarations import Sender, operation, public


def _may_start(acl: PermissionCheck, request: StartRotation) -> None:
    acl.require("operator", "")
    acl.require("keyring" if request.secret == "gossip-key" else "acl", "")  # noqa: S105


def _visible_names(authorizer: Authorizer, waiting: list[WaitingFor]) -> list[WaitingFor]:
    if authorizer.allows("operator", "", "read"):
        return waiting
    return [replace(each, names=()) for each in waiting]


class RotationEndpoint:
    """A secondary's leader passes the operator's requests on to the primary."""

    def __init__(
        self,
        replica: Replica,
        rotator: Rotator,
        survey: RotationSurvey,
        *,
        primary: Callable[[], Primary | None],
        has_gossip_key: bool,
    ) -> None:
        """``primary`` gives ``None`` in the primary datacenter."""
        self._replica = replica
        self._rotator = rotator
        self._survey = survey
        self._primary = primary
        self._has_gossip_key = has_gossip_key

    @operation(acl=_may_start, at="leader")
    async def start_rotation(self, request: StartRotation, sender: Sender) -> RotationProgress:
        """Begin the rotation, or join the one in progress."""
        await self._replica.confirm()
        require_managed(self._replica.machine.state)
        if (primary := self._primary()) is not None:
            return await _ask(primary, request, sender)
        if request.secret == "gossip-key" and not self._has_gossip_key:  # noqa: S105 - its name
            raise Refused(
                "gossip is not encrypted, so there is no key to rotate", code=ErrorCode.CONFLICT
            )
        origin = replace(request.origin, accessor=sender.accessor or "")
        await self._rotator.start(request.secret, origin, forced=request.force)
        return await self.read_rotation(ReadRotation(), sender)

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read_rotation(self, request: ReadRotation, sender: Sender) -> RotationProgress:
        """The step, and the hosts that it waits for."""
        await self._replica.confirm()  # a new leader may not have applied the last step yet
        state = self._replica.machine.state
        if (trust := trust_of(state)) is None:
            return RotationProgress(managed=False)
        if (primary := self._primary()) is not None:
            return await _ask(primary, request, sender)
        generation = (trust.rotation or trust).generation
        return RotationProgress(
            managed=True,
            generation=trust.generation,
            rotation=trust.rotation,
            hosts=len(state.hosts.rows),
            waiting=await self._survey.everywhere(generation, sender.secret or ""),
        )

    @operation(acl=public, at="leader", filters=_visible_names)
    async def survey_hosts(self, request: SurveyHosts, _: Sender) -> list[WaitingFor]:
        """The counts need no permission, because the primary's leader has no token here."""
        return list(self._survey.here(request.generation))


async def _ask(
    primary: Primary, request: StartRotation | ReadRotation, sender: Sender
) -> RotationProgress:
    servers = primary.servers_for_writes()
    token = servers.forwarded_token(sender.secret or "")
    progress: RotationProgress = await servers.with_token(token).operate(request)
    return progress
