"""Keeps a pooled TLS connection of httpx to the name that it verified."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias, override
from weakref import WeakKeyDictionary

import httpx

VerifiedNames: TypeAlias = WeakKeyDictionary[Any, tuple[bytes, str]]
"""For each network stream of a pool, its address and the name that it verified."""


class InstanceURL(httpx.URL):
    """A URL whose pooled connections serve only the TLS ``server_name``.

    A pool finds a connection by scheme, host and port, and ignores ``sni_hostname``. The pool may
    be the caller's, with the caller's TLS settings, so there cannot be one for each name.
    """

    def __init__(self, url: httpx.URL, server_name: str) -> None:
        super().__init__(url)
        self._server_name = server_name

    @property
    @override
    def raw_host(self) -> bytes:
        host = _VerifiedHost(super().raw_host)
        host.server_name = self._server_name
        return host


class _VerifiedHost(bytes):
    """An address that equals another only if TLS verifies the same name at both."""

    server_name: str

    @override
    def __eq__(self, other: object) -> bool:
        return getattr(other, "server_name", None) == self.server_name and super().__eq__(other)

    @override
    def __ne__(self, other: object) -> bool:
        return not self == other

    @override
    def __hash__(self) -> int:
        return super().__hash__()


class NameCheck:
    """The ``trace`` extension of one request, which also calls the caller's own.

    A transport that builds a new request drops the :class:`InstanceURL`. Such a request fails
    before it is sent if the pool may have given it the connection of another name.
    """

    def __init__(self, request: httpx.Request, verified: VerifiedNames) -> None:
        self._address, self._name = request.url.netloc, request.extensions["sni_hostname"]
        self._trace = request.extensions.get("trace")
        self._verified = verified
        self._has_connected = False

    def trace(self, event: str, details: Mapping[str, Any]) -> None:
        """For a blocking transport. Raises ``httpx.ConnectError``."""
        self._check(event, details)
        if self._trace:
            self._trace(event, details)

    async def atrace(self, event: str, details: Mapping[str, Any]) -> None:
        """:meth:`trace` for an asynchronous transport."""
        self._check(event, details)
        if self._trace:
            await self._trace(event, details)

    def _check(self, event: str, details: Mapping[str, Any]) -> None:
        if event == "connection.start_tls.complete":
            self._verified[details["return_value"]] = self._address, self._name
            self._has_connected = True
        elif event.endswith(".send_request_headers.started"):
            is_own, self._has_connected = self._has_connected, False  # a retry may get another
            if not (is_own or isinstance(details["request"].url.host, _VerifiedHost)):
                self._require_one_name()

    def _require_one_name(self) -> None:
        for stream in filter(None, (each() for each in self._verified.keyrefs())):  # thread-safe
            address, name = self._verified[stream]
            if address == self._address and name != self._name and _is_open(stream):
                raise httpx.ConnectError(
                    f"a pooled connection to {address.decode()} verified {name}, not {self._name}: "
                    "put a transport that builds new requests around the discovery transport"
                )


def _is_open(stream: Any) -> bool:
    connection = stream.get_extra_info("socket")
    return connection is None or connection.fileno() >= 0
