"""Host names and IP addresses in config entries. Pure."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final

HOST_NAME: Final = re.compile(r"(?=.{1,253}$)([\w-]{1,63}\.)*[\w-]{1,63}", re.ASCII)
"""What a TLS library sends as an SNI."""


def is_ip(host: str) -> bool:
    """Whether ``host`` is an IP address rather than a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def canonical_host(host: str) -> str:
    """``host`` in the form in which it is compared; empty if it is no host name or IP address."""
    try:
        return "" if "%" in host else str(ip_address(host))
    except ValueError:
        name = host.removesuffix(".")
        return name.lower() if HOST_NAME.fullmatch(name) else ""
