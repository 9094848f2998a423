"""What a token-scoped backend needs from the server or the client agent that it wraps."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Protocol, override

from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.rpc.protocol import AuthenticatedCall
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.save import ArchiveReader

from .interface import Backend


class Servers(Backend, Protocol):
    """The servers of one datacenter, reached locally or by RPC. Calls can carry a token."""

    async def execute(self, call: AuthenticatedCall, kind: Any = Any) -> Any:
        """Execute ``call`` on the server that is responsible for it, and return its result."""

    @override
    def propose(
        self, command: AnyCommand, origin: Origin, secret: str | None = None
    ) -> asyncio.Future[object] | None:
        """Start a write without a task, for the token ``secret`` if one is given."""

    @override
    async def open_snapshot(
        self, *, stale: bool = False, secret: str | None = None
    ) -> ArchiveReader:
        """Save a snapshot, for the token ``secret`` if one is given."""

    @override
    async def restore_snapshot(
        self,
        pieces: AsyncIterator[bytes],
        origin: Origin,
        *,
        secret: str | None = None,
        consent: Consent = NO_CONSENT,
    ) -> LeftOut:
        """Restore a snapshot, for the token ``secret`` if one is given."""

    @override
    def for_datacenter(self, datacenter: str) -> RemoteDatacenter | None:
        """The servers of another datacenter; ``None`` if there is no route to it."""


class RemoteDatacenter(Servers, Protocol):
    """The servers of another datacenter."""

    @property
    def acl_settings(self) -> ACLSettings:
        """The ACL settings that questions to that datacenter carry."""

    def forwarded_token(self, secret: str) -> str:
        """The token to send to that datacenter in place of ``secret``."""
