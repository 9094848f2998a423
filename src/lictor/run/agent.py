"""Runs the Python client's operations over a proxy's connections, which need no aiohttp."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.client.core.response import Response
from lictor.client.errors import Unreachable, refusal
from lictor.client.http.messages import OK, Query
from lictor.client.http.settings import ConnectionSettings
from lictor.client.tasks import TaskDriver
from lictor.connect.proxycfg.agent_api import AgentUnreachable
from lictor.connect.sidecar.agent_client import MAX_IDLE, HttpAgent
from lictor.connect.sidecar.options import AgentAddress
from lictor.runtime.interfaces import Runtime

TIMEOUT: Final = 10.0
"""Seconds. An agent waits 7 s for a leader."""


def socket_address(path: str, token_file: str = "") -> AgentAddress:
    """The agent at the Unix socket ``path``."""
    return AgentAddress(
        host="",
        port=0,
        path=path,
        target_prefix="",
        headers={"Host": "localhost"},
        query={},
        stale=False,
        http_proxy=None,
        server_name=None,
        settings=ConnectionSettings(address=f"unix://{path}", token_file=token_file),
    )


class AgentLink:
    """The agent at ``address``. Raises BadConnectionSettings if a credential cannot be read."""

    def __init__(
        self, address: AgentAddress, runtime: Runtime, *, max_idle: int = MAX_IDLE
    ) -> None:
        self.address = address
        self.http = HttpAgent(address, runtime, max_idle=max_idle)
        self.driver = TaskDriver(self, TIMEOUT, token=lambda: self.http.credential().token)
        """Runs the steps of ``lictor.client.core``, and holds its resources."""

    async def request(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        *,
        body: object = b"",
        timeout: float = TIMEOUT,
    ) -> Response:
        """Send one request. Raises AgentError."""
        content = body if isinstance(body, bytes) else msgspec.json.encode(body)
        try:
            got = await self.http.respond(method, path, query or {}, body=content, timeout=timeout)
        except AgentUnreachable as error:
            sent = not isinstance(error.__cause__, ConnectionRefusedError | FileNotFoundError)
            raise Unreachable(str(error), sent=sent) from error
        if got.status != OK:
            raise refusal(got.status, got.body.decode(errors="replace").strip(), got.headers)
        return Response(got.body, got.headers)

    async def get(self, path: str, query: Query | None = None) -> Any:
        """The JSON at ``path``. Raises AgentError."""
        return (await self.request("GET", path, query)).value()

    async def aclose(self) -> None:
        """Give up what the driver holds, and close the connections."""
        try:
            await self.driver.close()
        finally:
            self.http.close()
