"""An aiohttp client for the local agent's HTTP API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, urlencode

import aiohttp

from lictor.connect.proxycfg.agent_api import (
    MAX_RESPONSE,
    AgentRefusal,
    AgentUnreachable,
    Query,
    Reply,
)
from lictor.runtime.http_client import read_body

OK: Final = 200


async def ask(
    session: aiohttp.ClientSession,
    method: str,
    url: str,
    *,
    headers: Mapping[str, str],
    body: bytes,
    timeout: float,
    **more: Any,
) -> Reply:
    """Send one request to an agent; ``more`` is passed to aiohttp.

    Raises:
        AgentUnreachable: no response within ``timeout`` seconds, or an oversized one.
        AgentRefusal: the status was not 200.
    """
    try:
        async with session.request(
            method,
            url,
            data=body or None,
            headers={**headers, "Accept-Encoding": "identity"},
            timeout=aiohttp.ClientTimeout(total=timeout),
            allow_redirects=False,
            **more,
        ) as response:
            content = await read_body(response, MAX_RESPONSE)
    except (TimeoutError, aiohttp.ClientError, OSError) as error:
        raise AgentUnreachable(str(error) or type(error).__name__) from error
    index = response.headers.get("X-Consul-Index", "")
    if response.status != OK:
        raise AgentRefusal(response.status, content.decode(errors="replace"), index)
    return Reply(
        content,
        index,
        response.headers.get("X-Consul-ContentHash", ""),
    )


class HTTPAgent:
    """The agent at ``address`` (such as ``http://127.0.0.1:8500``); the caller owns ``session``."""

    def __init__(self, session: aiohttp.ClientSession, address: str, *, token: str = "") -> None:
        self._session = session
        self._address = address.rstrip("/")
        self._headers = {"X-Consul-Token": token} if token else {}

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """See :class:`~lictor.connect.proxycfg.agent_api.Agent`."""
        url = self._address + quote(path) + (f"?{urlencode(query)}" if query else "")
        return await ask(
            self._session, method, url, headers=self._headers, body=body, timeout=timeout
        )
