"""Service discovery for requests, which is the extra ``requests``."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from copy import copy
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING, Any, Final, override
from urllib.parse import urlsplit

from .core.balancer import MAX_ATTEMPTS, target_of
from .core.records import Instance
from .errors import ClientError

try:
    import requests
    import urllib3
    from requests.adapters import HTTPAdapter
    from urllib3.util.ssl_match_hostname import CertificateError  # urllib3 1 checks names itself
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "requests is not installed: install lictor-client[requests] or lictor[requests]"
    ) from error

if TYPE_CHECKING:
    from .sync_client import Client

POOLS: Final = 100
"""Each instance has a pool. With fewer pools than instances, round robin reuses no connection."""


class DiscoveryAdapter(HTTPAdapter):
    """Sends each request for ``[tag.]name.service[.datacenter].consul`` to a passing instance.

    It tries the next if it cannot connect, and uses no proxy for them. Mount it for ``http://``
    and ``https://``: other hosts are reached as usual. ``options`` are those of ``HTTPAdapter``.
    Each retry of ``max_retries`` goes to the next instance.
    """

    def __init__(self, client: Client, *, domain: str = "consul", **options: Any) -> None:
        options.setdefault("pool_connections", POOLS)
        super().__init__(**options)
        self._client = client
        self._domain = domain

    @override
    def send(
        self,
        request: requests.PreparedRequest,
        stream: bool = False,
        timeout: Any = None,
        verify: bool | str = True,
        cert: Any = None,
        proxies: Any = None,
    ) -> requests.Response:
        host = urlsplit(request.url or "").hostname or ""
        if (target := target_of(host, self._domain)) is None:
            return super().send(request, stream, timeout, verify, cert, proxies)
        try:
            instances = self._client.balancer.choose(
                target.service,
                tag=target.tag,
                datacenter=target.datacenter,
                timeout=_connect_timeout(timeout),
            )[:MAX_ATTEMPTS]
        except ClientError as error:
            message = f"cannot look up {host}: {error}"
            raise requests.ConnectionError(message, request=request) from error
        for position, instance in enumerate(instances):
            attempt = _Attempt(request, [*instances[position:], *instances[:position]])
            try:
                response = super().send(attempt, stream, timeout, verify, cert)
            except requests.ConnectionError as error:
                if instance is instances[-1] or not _was_not_sent(error):
                    raise
            else:
                response.request = request
                return response
        message = f"cannot look up {host}: no passing instance"
        raise requests.ConnectionError(message, request=request)

    @override
    def get_connection_with_tls_context(
        self, request: requests.PreparedRequest, verify: Any, proxies: Any = None, cert: Any = None
    ) -> Any:
        find_pool = partial(super().get_connection_with_tls_context, request, verify, proxies, cert)
        if not isinstance(request, _Attempt) or self.max_retries.total == 0:
            return find_pool()
        attempt, turns = request, cycle(request.instances)

        # urllib3 retries by calling urlopen of the same pool. A copy shares the pool's
        # connections, and can pass that call on without affecting other threads.
        def rerouted(pool: Any) -> Any:
            own = copy(pool)
            own.urlopen = open_at_next
            return own

        def open_at_next(*args: Any, **options: Any) -> Any:
            attempt.instance = next(turns)
            pool: Any = find_pool()
            adapter: Any = self  # cert_verify has no types in the stubs of requests
            adapter.cert_verify(pool, attempt.url, verify, cert)
            return type(pool).urlopen(rerouted(pool), *args, **options)

        return rerouted(find_pool())

    @override
    def build_connection_pool_key_attributes(
        self, request: requests.PreparedRequest, verify: bool | str, cert: Any = None
    ) -> tuple[Any, Any]:
        origin, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if not isinstance(request, _Attempt):
            return origin, pool
        instance = request.instance
        address = {"host": instance.address, "port": instance.port or origin["port"]}
        # The name is part of the pool's key, so a connection serves only the name that it verified.
        name = {"server_hostname": origin["host"]} if origin["scheme"] == "https" else {}
        return {**origin, **address}, {**pool, **name}


class _Attempt(requests.PreparedRequest):
    """``request`` on its way to ``instances``. The URL stays, for cookies and redirects."""

    def __init__(self, request: requests.PreparedRequest, instances: Sequence[Instance]) -> None:
        super().__init__()
        self.instances, self.instance = instances, instances[0]
        self.method, self.url, self.body = request.method, request.url, request.body
        self.headers = request.headers.copy()
        self.headers.pop("Proxy-Authorization", None)  # requests adds it after a redirect
        self.headers.setdefault("Host", urlsplit(request.url or "").netloc.rpartition("@")[2])


def _connect_timeout(timeout: object) -> float | None:
    """The first lookup of a service counts as connecting."""
    if isinstance(timeout, urllib3.Timeout):
        timeout = timeout.connect_timeout
    elif isinstance(timeout, tuple) and timeout:
        timeout = timeout[0]
    return timeout if isinstance(timeout, int | float) else None


def _was_not_sent(error: requests.ConnectionError) -> bool:
    """Only then may another instance get the request. requests has one class for both cases."""
    failures = urllib3.exceptions
    match error.args:
        case [failures.MaxRetryError(reason=failures.SSLError(args=[cause]))]:
            return isinstance(cause, ssl.SSLCertVerificationError | CertificateError)
        case [failures.MaxRetryError(reason=reason)]:
            return isinstance(reason, failures.NewConnectionError | failures.ConnectTimeoutError)
        case _:
            return False
