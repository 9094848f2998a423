"""Resolves host names as a unit's own programs do: at the name server in the unit's network."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

TIMEOUT: Final = 5.0
NOT_FOUND: Final = "Name or service not known"


def look_up_at(name_server: str, new_socket: Callable[[], socket.socket], host: str) -> str:
    """The address of ``host``, preferring IPv4. It blocks. ``new_socket`` gives a UDP socket.

    Raises:
        OSError: the name has no address, or the server does not answer.
    """
    from dnslib import QTYPE, DNSError, DNSRecord  # most units never need it

    if host == "localhost":
        return "127.0.0.1"
    for kind in ("A", "AAAA"):
        with new_socket() as link:
            link.settimeout(TIMEOUT)
            link.connect((name_server, 53))
            try:
                link.send(DNSRecord.question(host, kind).pack())
                answers = DNSRecord.parse(link.recv(4096)).rr
            except (DNSError, UnicodeError) as error:
                raise socket.gaierror(socket.EAI_NONAME, NOT_FOUND) from error
        if addresses := [str(each.rdata) for each in answers if QTYPE[each.rtype] == kind]:
            return addresses[0]
    raise socket.gaierror(socket.EAI_NONAME, NOT_FOUND)
