"""Opens TCP and TLS connections for checks, and describes their failures."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.compat.error_text import LOCAL, dial_failed, host_port
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL
from lictor.runtime.interfaces import Network
from lictor.runtime.probe.client import WITHOUT_TLS, probe_context

from .result import CheckResult, ProbeFailed

DEFAULT_TIMEOUT: Final = 10.0


UNKNOWN_AUTHORITY: Final = frozenset({18, 19, 20, 21})
EXPIRED: Final = frozenset({9, 10})
WRONG_NAME: Final = frozenset({62, 64})
"""OpenSSL's codes for the errors with a message of their own. Source: ``x509_vfy.h``."""


class ClientContexts(Protocol):
    """Returns a shared TLS client context."""

    def __call__(self, *, verify: bool, protocols: tuple[str, ...] = ()) -> ssl.SSLContext:
        """The context that offers the ALPN ``protocols``."""


class CheckTLS(NamedTuple):
    """How checks use TLS."""

    context: ClientContexts
    server_names: tuple[str, ...] = ()
    """For a check without ``tls_server_name``: the names to verify, tried in order.

    The empty name stands for the check's host, which is the default.
    """


SYSTEM_TLS: Final = CheckTLS(probe_context)
"""The system's CAs, and no client certificate."""


def failed(error: Exception, prefix: str = "") -> CheckResult:
    """The result of a probe that may have used TLS."""
    cause: BaseException | None = error
    while cause is not None and getattr(cause, "verify_code", None) not in WRONG_NAME:
        cause = cause.__cause__
    return CheckResult(CRITICAL, f"{prefix}{error}", is_wrong_name=cause is not None)


def timeout_of(rules: CheckRules) -> float:
    """Seconds that one run may take."""
    return rules.timeout / NANOSECONDS if rules.timeout > 0 else DEFAULT_TIMEOUT


def tls_failed(error: ssl.SSLError) -> str:
    """The check's output for a failed handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in UNKNOWN_AUTHORITY:
            return "TLS: no trusted CA has signed the certificate"
        if error.verify_code in EXPIRED:
            return "TLS: the certificate has expired, or its validity has not begun"
        if error.verify_code in WRONG_NAME:
            return f"TLS: {error.verify_message.rstrip('.')}"
    if error.reason in {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"}:
        return WITHOUT_TLS
    return f"TLS: {(error.reason or str(error)).lower().replace('_', ' ')}"


async def dial[ProtocolT: asyncio.Protocol](
    network: Network,
    factory: Callable[[], ProtocolT],
    address: str,
    *,
    timeout: float,
    context: ssl.SSLContext | None = None,
    server_name: str = "",
) -> tuple[asyncio.Transport, ProtocolT]:
    """Connect to ``host:port``, with TLS if ``context`` is set. Raises ProbeFailed."""
    try:
        host, port = host_port(address)
    except ValueError as error:
        raise ProbeFailed(f"cannot connect: {error}") from error
    try:
        transport, protocol = await network.connect_stream(
            factory, host or LOCAL, port, timeout=timeout
        )
    except OSError as error:
        raise ProbeFailed(dial_failed(host, port, error)) from error
    if context is None:
        return transport, protocol
    try:
        secured = await asyncio.get_running_loop().start_tls(
            transport,
            protocol,
            context,
            server_hostname=server_name or host or LOCAL,
            ssl_handshake_timeout=timeout,
        )
    except ssl.SSLError as error:
        transport.abort()
        raise ProbeFailed(tls_failed(error)) from error
    except OSError as error:
        transport.abort()
        raise ProbeFailed(f"TLS: {str(error) or 'handshake timed out'}") from error
    if secured is None:
        raise ProbeFailed("the server closed the connection")
    return secured, protocol
