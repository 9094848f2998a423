"""The token that the cluster has issued to this host for a service, kept in a private file."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NoReturn

import structlog
from msgspec.structs import replace

from lictor.client.http.host_tokens import fetch_tokens
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.options import AgentAddress
from lictor.process.files import saving
from lictor.runtime.interfaces import Clock

from .options import RunFailed
from .sockets import is_listening
from .waiting import Deadline

INTERVAL: Final = 1.0
"""Seconds until a new token is noticed. A rotation of the agent CA replaces it."""

log = structlog.get_logger("run")


class HostToken:
    """That of ``service``, from the agent whose socket ``address`` names."""

    def __init__(self, address: AgentAddress, service: str) -> None:
        self._address = address
        self._service = service
        self._secret = ""
        self._file = Path()

    async def is_issued(self, deadline: Deadline) -> bool:
        """Wait for the agent; return whether it gives us one. Raises RunFailed."""

        async def attempt() -> str:
            if not is_listening(Address(host="", port=0, path=self._address.path)):
                return f"the agent at {self._address.settings.address}"
            self._secret = await self._fetch()
            return ""

        await deadline.wait(attempt)
        return bool(self._secret)

    @contextmanager
    def in_file(self) -> Iterator[AgentAddress]:
        """The agent's address with a private token file. Raises RunFailed."""
        with ExitStack() as held:
            try:
                folder = held.enter_context(tempfile.TemporaryDirectory(prefix="lictor-run-"))
                self._file = Path(folder, "token")
                self._store(self._secret)
            except OSError as error:
                raise RunFailed(f"cannot store the host's token; set TMPDIR: {error}") from error
            settings = replace(self._address.settings, token_file=str(self._file))
            yield replace(self._address, settings=settings)

    async def follow(self, clock: Clock) -> NoReturn:
        """Keep the file current until cancelled. The agent moves the registration itself."""
        while True:
            await clock.sleep(INTERVAL)
            if (secret := await self._fetch()) not in {"", self._secret}:
                try:
                    self._store(secret)
                except OSError as error:
                    log.warning("failed to store the host's new token", error=str(error))

    async def _fetch(self) -> str:
        tokens = await asyncio.to_thread(fetch_tokens, self._address.path)
        return tokens.services.get(self._service, "") if tokens else ""

    def _store(self, secret: str) -> None:
        with saving(self._file) as file:
            file.write(secret.encode())
        self._secret = secret
