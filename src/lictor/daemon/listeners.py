"""What the agent's listeners have in common: their addresses and their bind errors."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from lictor.registry.config import Listen


@contextmanager
def listener_errors(what: str, address: Listen) -> Iterator[None]:
    """Name the listener in a bind error."""
    try:
        yield
    except OSError as error:
        reason = os.strerror(error.errno).lower() if error.errno else str(error)
        if error.errno == errno.EACCES and 0 < address.port < 1024:
            reason += "; a port below 1024 needs CAP_NET_BIND_SERVICE (docs/reference/systemd.md)"
        message = f"{what} on {address.text}: {reason}"
        raise OSError(error.errno, message) from error


def with_ipv4(addresses: Sequence[Listen]) -> list[Listen]:
    """``addresses``, plus ``0.0.0.0`` for each ``::``.

    ``::`` means dual-stack, as in Consul, but our sockets have one address family.
    """
    beside = [Listen("0.0.0.0", one.port) for one in addresses if one.host == "::"]  # noqa: S104
    return [*addresses, *(one for one in beside if one not in addresses)]
