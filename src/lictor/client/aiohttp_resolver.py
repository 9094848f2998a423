"""Service discovery for aiohttp."""

from __future__ import annotations

import errno
import socket
from ipaddress import ip_address
from typing import Any, override

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from .async_client import AsyncClient
from .core.balancer import MAX_ATTEMPTS, target_of
from .core.records import Instance
from .errors import ClientError


class ServiceResolver(AbstractResolver):
    """Resolves ``[tag.]name.service[.datacenter].consul`` to passing instances, with their ports.

    Other names go to the system's resolver. Make it on a running loop.
    """

    def __init__(self, client: AsyncClient, *, domain: str = "consul") -> None:
        self._client = client
        self._domain = domain
        self._system = aiohttp.ThreadedResolver()

    def connector(self, **options: Any) -> aiohttp.TCPConnector:
        """A connector that balances every request. ``options`` go to ``TCPConnector``.

        With ``force_close=False`` it balances connections, and one that is kept alive stays with
        its instance even when that is no longer healthy.
        """
        defaults: dict[str, Any] = {"use_dns_cache": False, "force_close": True}
        return aiohttp.TCPConnector(resolver=self, **defaults | options)

    @override
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        if (target := target_of(host, self._domain)) is None:
            return await self._system.resolve(host, port, family)
        try:
            instances = await self._client.balancer.choose(
                target.service, tag=target.tag, datacenter=target.datacenter
            )
        except ClientError as error:
            raise OSError(errno.EHOSTUNREACH, f"cannot look up {host}: {error}") from error
        results: list[ResolveResult] = []
        reason = "no passing instance"
        for instance in instances[:MAX_ATTEMPTS]:
            try:
                results += await self._addresses(host, instance, instance.port or port, family)
            except OSError as error:  # the others may still work
                reason = f"{instance.address}: {error}"
        if not results:
            raise OSError(errno.EHOSTUNREACH, f"cannot look up {host}: {reason}")
        return results

    @override
    async def close(self) -> None:
        await self._system.close()

    async def _addresses(
        self, host: str, instance: Instance, port: int, family: socket.AddressFamily
    ) -> list[ResolveResult]:
        try:
            own = socket.AF_INET6 if ip_address(instance.address).version == 6 else socket.AF_INET
        except ValueError:
            found = await self._system.resolve(instance.address, port, family)
            return [{**each, "hostname": host} for each in found]  # the name that TLS verifies
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(
                hostname=host, host=instance.address, port=port, family=own, proto=0, flags=flags
            )
        ]
