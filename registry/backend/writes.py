"""The write API: every operation that changes something is one RPC call, given to ``execute``."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from lictor.connect.intentions.flows import Flow
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.operator.union import RESULTS, AnyOperatorRequest
from lictor.registry.model.records import CAConfiguration, NodeCoordinate, Session
from lictor.registry.model.responses import IssuedLeaf
from lictor.registry.rpc.protocol import (
    AuthenticatableCall,
    ConfigureAuthority,
    FireEvent,
    Operate,
    Renew,
    Report,
    SignLeaf,
    UpdateCoordinate,
    Write,
)


class WriteAPI(ABC):
    """The write methods of :class:`~.interface.Backend`, in terms of :meth:`execute`. Stateless."""

    @abstractmethod
    async def execute(self, call: AuthenticatableCall, kind: Any = Any) -> Any:
        """Execute ``call`` on the server responsible for it; the result is of type ``kind``.

        Raises:
            PermissionDenied: the caller's token does not allow it.
            RegistryError: refused, no leader, overloaded, or the outcome is unknown.
        """

    async def write(self, command: AnyCommand, origin: Origin = SERVER) -> object:
        """Replicate ``command``."""
        return await self.execute(Write(command, origin))

    async def renew_session(self, session: str) -> Session:
        """Restart a session's TTL."""
        renewed: Session = await self.execute(Renew(session), Session)
        return renewed

    async def operate(self, order: AnyOperatorRequest) -> Any:
        """Execute an operator request."""
        return await self.execute(Operate(order), RESULTS[type(order)])

    async def sign_leaf(self, request: str, *, token: str = "") -> IssuedLeaf:
        """Have the Connect CA sign a CSR (PEM)."""
        leaf: IssuedLeaf = await self.execute(SignLeaf(request, token), IssuedLeaf)
        return leaf

    async def configure_authority(self, config: CAConfiguration, origin: Origin = SERVER) -> None:
        """Reconfigure the Connect CA."""
        await self.execute(ConfigureAuthority(config, origin))

    async def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event."""
        await self.execute(FireEvent(name, payload))

    async def update_coordinate(self, place: NodeCoordinate) -> None:
        """Queue a coordinate update on the leader."""
        await self.execute(UpdateCoordinate(place))

    async def report(self, flows: Sequence[Flow]) -> None:
        """Queue observed mesh flows on the leader."""
        await self.execute(Report(tuple(flows)))
