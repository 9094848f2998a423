"""Creates a worker's sockets: TCP over both IP families, and Unix sockets."""

from __future__ import annotations

import errno
import os
import socket
import stat
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, TypeAlias, override

from lictor.connect import keepalive
from lictor.connect.firewall.sources import MESH_SEGMENT_SIZE
from lictor.connect.proxycfg.snapshot import Address

BACKLOG: Final = 4096
LOOPBACK_PREFIXES: Final = ("127.", "::1")
"""Prefixes of loopback addresses."""
LOOPBACK_RCVBUF: Final = 1024 * 1024
"""The receive buffer on loopback: two bulk reads.

Autotuning would queue many megabytes, which leave the CPU caches before they are read. Between
hosts the kernel's choice is better.
"""
NO_PACING: Final = b"reno"
"""Congestion control on loopback. BBR, the default on some systems, sets a pacing timer."""
IP_BIND_ADDRESS_NO_PORT: Final = 24
"""Leaves the choice of the port to ``connect``, which can share one. Source: Linux, ``in.h``."""
SO_ORIGINAL_DST: Final = 80
"""Source: Linux, ``netfilter_ipv4.h``; IPv6 has the same number."""

NewSocket: TypeAlias = Callable[[socket.AddressFamily], socket.socket]
"""Makes a TCP socket, in the network that it stands for."""


class _UnixListener(socket.socket):
    """Removes its file when it is closed, unless another process still listens there."""

    file: Path | None = None

    @override
    def close(self) -> None:
        file, self.file = self.file, None
        super().close()
        with suppress(OSError):  # a file that stays is removed by the next listener
            if file is not None:
                _remove_stale(file)


def has_ipv6() -> bool:
    """Whether IPv6 is switched on in this thread's network."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as one:
            one.bind(("::1", 0))
    except OSError:
        return False
    return True


def listen(
    address: Address, *, shared: bool, new_socket: NewSocket = socket.socket, ipv6: bool = False
) -> socket.socket:
    """Listen at ``address``; if ``shared``, with ``SO_REUSEPORT``. Raises OSError."""
    if address.path:
        return _listen_unix(address)
    if address.dual_stack and ipv6:
        address = Address(host="::", port=address.port)
    with bound(address, shared=shared, new_socket=new_socket) as one:
        tune(one, address.host)  # accepted sockets inherit the options
        one.listen(BACKLOG)
    return one


def adopt(borrowed: socket.socket, address: Address) -> socket.socket:
    """Make another process's listener at ``address`` our own."""
    if address.path:
        borrowed = _UnixListener(fileno=borrowed.detach())
        borrowed.file = Path(address.path)
    borrowed.settimeout(0.0)
    return borrowed


@contextmanager
def bound(
    address: Address, *, shared: bool, new_socket: NewSocket = socket.socket
) -> Iterator[socket.socket]:
    """A TCP socket bound to ``address``, closed if the block fails."""
    host = "::" if address.dual_stack and has_ipv6() else address.host
    with _closed_on_error(new_socket(_family(host))) as one:
        one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if host == "::":  # whatever net.ipv6.bindv6only says
            one.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        one.bind((host, address.port))
        yield one


def connect(
    target: tuple[str, int] | str,
    source: str = "",
    *,
    is_marked: bool = False,
    new_socket: NewSocket = socket.socket,
) -> tuple[socket.socket, bool]:
    """Start connecting to an IP address or a Unix socket; also return whether that is done."""
    one = (
        socket.socket(socket.AF_UNIX) if isinstance(target, str) else new_socket(_family(target[0]))
    )
    with _closed_on_error(one):
        if not isinstance(target, str):
            tune(one, target[0])
        if is_marked:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MESH_SEGMENT_SIZE)
        if source:
            one.setsockopt(socket.SOL_IP, IP_BIND_ADDRESS_NO_PORT, 1)
            one.bind((source, 0))
        outcome = one.connect_ex(target)
        if outcome not in {0, errno.EINPROGRESS}:
            raise OSError(outcome, os.strerror(outcome))
    return one, outcome == 0


def mark(one: socket.socket, dscp: int) -> socket.socket:
    """Put ``dscp`` into the header of each packet that ``one`` sends, and return ``one``."""
    if one.family == socket.AF_INET6:
        one.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, dscp << 2)
    else:
        one.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, dscp << 2)
    return one


def address_of(name: tuple[str, int] | str | bytes) -> Address:
    """The result of ``getsockname`` or ``getpeername``; an IPv4-mapped address becomes IPv4."""
    if isinstance(name, str | bytes):
        return Address(host="", port=0, path=os.fsdecode(name))
    return Address(host=name[0].removeprefix("::ffff:"), port=name[1])


def original_destination(one: socket.socket) -> Address | None:
    """Where the peer connected before iptables redirected it; ``None`` if it was not."""
    own = address_of(one.getsockname())
    ipv6 = ":" in own.host
    try:
        raw = one.getsockopt(socket.IPPROTO_IPV6 if ipv6 else socket.SOL_IP, SO_ORIGINAL_DST, 28)
    except OSError:  # connections are not tracked
        return None
    host = socket.inet_ntop(_family(own.host), raw[8:24] if ipv6 else raw[4:8])
    original = Address(host=host, port=struct.unpack_from("!H", raw, 2)[0])
    return None if original == own else original


def _listen_unix(address: Address) -> socket.socket:
    path = Path(address.path)
    one = _UnixListener(socket.AF_UNIX, socket.SOCK_STREAM)
    with _closed_on_error(one):
        _remove_stale(path)
        one.bind(address.path)
        one.file = path
        if address.mode:
            path.chmod(int(address.mode, 8))  # nobody can connect before it listens
        one.listen(BACKLOG)
    return one


def _remove_stale(path: Path) -> None:
    """Remove ``path`` only if it is a socket at which nothing listens."""
    with suppress(FileNotFoundError):
        if stat.S_ISSOCK(path.lstat().st_mode):
            # a listener refuses the wrong type with another error, and sees no connection
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
                if probe.connect_ex(str(path)) == errno.ECONNREFUSED:
                    path.unlink()


@contextmanager
def _closed_on_error(one: socket.socket) -> Iterator[socket.socket]:
    try:
        one.settimeout(0.0)
        yield one
    except OSError:
        one.close()
        raise
    except (OverflowError, TypeError, ValueError) as error:
        one.close()
        raise OSError(errno.EADDRNOTAVAIL, str(error)) from error


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def tune(one: socket.socket, host: str) -> None:
    """Set the options of a TCP socket that is bound or connected to ``host``."""
    # otherwise every handshake waits 40 ms for a delayed ACK
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    keepalive.enable(one)
    if host.startswith(LOOPBACK_PREFIXES):
        one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, LOOPBACK_RCVBUF)
        with suppress(OSError):  # not every kernel offers or permits it
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, NO_PACING)
