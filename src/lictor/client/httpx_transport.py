"""Service discovery for httpx, which is the extra ``httpx``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, override

from .core.balancer import MAX_ATTEMPTS, target_of
from .core.records import Instance
from .errors import ClientError

try:
    import httpx
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "httpx is not installed: install the extra lictor[httpx] or lictor-client[httpx]"
    ) from error

from .httpx_names import InstanceURL, NameCheck, VerifiedNames

if TYPE_CHECKING:
    from .async_client import AsyncClient
    from .sync_client import Client

NOT_SENT: Final = (httpx.ConnectError, httpx.ConnectTimeout)
"""Only after these may another instance get the request."""


class DiscoveryTransport(httpx.BaseTransport):
    """Sends each request for ``[tag.]name.service[.datacenter].consul`` to a passing instance.

    It tries the next if it cannot connect. ``transport`` does the sending, also to other hosts.
    """

    def __init__(
        self,
        client: Client,
        *,
        domain: str = "consul",
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        self._client = client
        self._domain = domain
        self._transport = transport or httpx.HTTPTransport()
        self._verified = VerifiedNames()

    @override
    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if target := target_of(request.url.host, self._domain):
            with _looking_up(request):
                instances = self._client.balancer.choose(
                    target.service,
                    tag=target.tag,
                    datacenter=target.datacenter,
                    timeout=_timeout(request),
                )
            *attempts, request = _attempts(request, instances, self._verified, is_async=False)
            for attempt in attempts:
                with suppress(*NOT_SENT):
                    return self._transport.handle_request(attempt)
        return self._transport.handle_request(request)

    @override
    def close(self) -> None:
        self._transport.close()


class AsyncDiscoveryTransport(httpx.AsyncBaseTransport):
    """:class:`DiscoveryTransport` for ``httpx.AsyncClient``."""

    def __init__(
        self,
        client: AsyncClient,
        *,
        domain: str = "consul",
        transport: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self._client = client
        self._domain = domain
        self._transport = transport or httpx.AsyncHTTPTransport()
        self._verified = VerifiedNames()

    @override
    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if target := target_of(request.url.host, self._domain):
            with _looking_up(request):
                instances = await self._client.balancer.choose(
                    target.service,
                    tag=target.tag,
                    datacenter=target.datacenter,
                    timeout=_timeout(request),
                )
            *attempts, request = _attempts(request, instances, self._verified, is_async=True)
            for attempt in attempts:
                with suppress(*NOT_SENT):
                    return await self._transport.handle_async_request(attempt)
        return await self._transport.handle_async_request(request)

    @override
    async def aclose(self) -> None:
        await self._transport.aclose()


def _timeout(request: httpx.Request) -> float | None:
    """The first lookup of a service counts as connecting."""
    seconds: float | None = request.extensions.get("timeout", {}).get("connect")
    return seconds


@contextmanager
def _looking_up(request: httpx.Request) -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        raise httpx.ConnectError(f"cannot look up {request.url.host}: {error}") from error


def _attempts(
    request: httpx.Request, instances: list[Instance], verified: VerifiedNames, *, is_async: bool
) -> Iterator[httpx.Request]:
    """``request`` for each instance to try. Its ``Host``, and the name that TLS verifies, stay."""
    url = request.url
    if not instances:
        raise httpx.ConnectError(f"cannot look up {url.host}: no passing instance")
    name = request.extensions.get("sni_hostname") or url.host
    for instance in instances[:MAX_ATTEMPTS]:
        attempt = httpx.Request(
            request.method,
            url.copy_with(host=instance.address, port=instance.port or url.port),
            headers=request.headers,
            stream=request.stream,
            extensions={**request.extensions, "sni_hostname": name},
        )
        if url.scheme in {"https", "wss"}:
            attempt.url = InstanceURL(attempt.url, name)
            check = NameCheck(attempt, verified)
            attempt.extensions["trace"] = check.atrace if is_async else check.trace
        yield attempt
