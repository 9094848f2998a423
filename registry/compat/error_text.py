"""Shared parts of error messages: malformed addresses, failed connections, lists of problems."""

from __future__ import annotations

import errno
import os
import re
import socket
import ssl
from typing import Final

_CALL_FAILED: Final = re.compile(r"Connect call failed \('([^']+)', (\d+)")
_PORTS: Final = range(65536)

LOCAL: Final = "localhost"
"""The host of an address without one, such as ``:8080``. Source: Go's ``net.Dial``."""


def host_port(address: str) -> tuple[str, int]:
    """Splits ``host:port`` and strips the brackets of an IPv6 host. The port may be a name.

    Raises:
        ValueError: it is malformed.
    """
    host, colon, port = address.rpartition(":")
    if not colon or (":" in host and not host.startswith("[")) or address.endswith("]"):
        many = address.count(":") > 1 and not address.startswith("[")
        problem = "needs brackets around an IPv6 host" if many else "has no port; write host:port"
        raise ValueError(f'the address "{address}" {problem}')
    if not port.isascii() or not port.isdecimal():
        try:
            port = str(socket.getservbyname(port.lower()))
        except (OSError, ValueError) as error:
            message = f'the port of "{address}" is not a number, and not in /etc/services'
            raise ValueError(message) from error
    if int(port) not in _PORTS:
        raise ValueError(f'the port of "{address}" is above 65535')
    return host.removeprefix("[").removesuffix("]"), int(port)


def dial_failed(host: str, port: int, error: OSError, network: str = "tcp") -> str:
    """The message for a connection to ``host:port`` that failed with ``error``."""
    if isinstance(error, socket.gaierror):
        return f"cannot resolve the host name {host}"
    failed = _CALL_FAILED.findall(str(error))
    if failed and host:
        host = failed[-1][0]
    where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"cannot connect to {where} over {network.upper()}: {reason(error)}"


def reason(error: OSError) -> str:
    """The cause of a dial error, without the address."""
    if isinstance(error, TimeoutError) and error.errno != errno.ETIMEDOUT:
        return "timed out"
    if isinstance(error, ssl.SSLError):  # its errno is OpenSSL's, not the system's
        from lictor.runtime.tls import describe_tls_error  # loads asyncio

        return describe_tls_error(error)
    number = error.errno
    if number is None and "Connect call failed" in str(error):
        number = errno.ECONNREFUSED if "Errno 111" in str(error) else None
    if number is None:
        return str(error)
    return os.strerror(number).lower()


def problem_list(problems: list[str]) -> str:
    """One problem as it is, or several as a list with one on each line."""
    if len(problems) == 1:
        return problems[0]
    return f"{len(problems)} problems:" + "".join(f"\n\t* {problem}" for problem in problems)
