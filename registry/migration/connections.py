"""Keep-alive HTTP/1.1 connections to one of Consul's servers, on the runtime's network."""

from __future__ import annotations

import ssl
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from lictor.client.http.keep_alive import Connection, ConnectionPool
from lictor.registry.errors import InvalidRequest
from lictor.registry.model.migration.record import ConsulAccess
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls import Outgoing, SecuredNetwork
from lictor.runtime.tls_context import HTTP1, add_trust_anchors, load_identity, new_context

CONNECT_TIMEOUT: Final = 3.0
MAX_IDLE: Final = 16
MAX_RESPONSE_BYTES: Final = 2 << 30


def tls_context(access: ConsulAccess) -> ssl.SSLContext | None:
    """The context for the HTTPS addresses, if there are any. Raises ``InvalidRequest``."""
    if not any(url.startswith("https:") for url in access.addresses):
        return None
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, protocols=HTTP1)
    try:
        if access.ca_pem:
            add_trust_anchors(context, access.ca_pem.encode())
        else:
            context.load_default_certs()
    except (OSError, ValueError) as error:
        raise InvalidRequest("Consul's CA file holds no certificate") from error
    try:
        if access.cert_pem or access.key_pem:
            load_identity(context, access.cert_pem, access.key_pem)
    except (OSError, ValueError) as error:
        raise InvalidRequest("the client certificate for Consul needs its own key") from error
    return context


class ServerPool(ConnectionPool):
    """The connections to the server at ``url``."""

    def __init__(
        self, runtime: Runtime, url: str, context: ssl.SSLContext | None, server_name: str
    ) -> None:
        parts = urlsplit(url)
        is_secure = parts.scheme == "https"
        self.url = url
        self.authority = parts.netloc
        self.heard_at = runtime.clock.now()
        """When the server last responded, or was last probed."""
        self.is_suspect = False
        """Whether it has failed a probe since its last response."""
        host, port = parts.hostname or "", parts.port or (443 if is_secure else 80)
        tls = Outgoing(context, server_name or host) if context and is_secure else None
        network = SecuredNetwork(runtime.network, runtime.clock, lambda: tls)

        async def connect() -> Connection:
            new = partial(Connection, MAX_RESPONSE_BYTES)
            _, connection = await network.connect_stream(new, host, port, timeout=CONNECT_TIMEOUT)
            return connection

        super().__init__(connect, runtime.clock.now, MAX_IDLE)
