"""The URI SAN that marks a certificate as issued by the cluster. Does not load ``cryptography``."""

from __future__ import annotations

import hashlib
import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

_URI: Final = re.compile(r"lictor://host/([^/]+)/(server|client)/([^/]+)")


class HostIdentity(NamedTuple):
    """The host that a certificate names."""

    datacenter: str
    name: str
    server: bool

    @property
    def role(self) -> str:
        """``server`` or ``client``."""
        return "server" if self.server else "client"

    @property
    def uri(self) -> str:
        """Its form in a certificate."""
        return f"lictor://host/{self.datacenter}/{self.role}/{quote(self.name, safe='')}"

    def role_name(self, domain: str) -> str:
        """The DNS name that all hosts of this role and datacenter have."""
        return f"{self.role}.{self.datacenter}.{domain.strip('.')}".lower()


def parse_uri(uri: str) -> HostIdentity | None:
    """The host that ``uri`` names; ``None`` for any other URI."""
    found = _URI.fullmatch(uri)
    return HostIdentity(found[1], unquote(found[3]), found[2] == "server") if found else None


def key_id(public_key: bytes) -> str:
    """The ID of a public key in DER form."""
    return hashlib.sha256(public_key).hexdigest()
