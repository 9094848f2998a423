"""What a host keeps in its data directory. Does not load ``cryptography``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from lictor.registry.errors import InvalidConfig

from .messages import Grant, Message, Placement

FILE: Final = "host/credentials.json"
CA_FILE: Final = "host/ca.pem"
IDENTITY_FILE: Final = "host/agent.pem"
"""The certificate chain and the key. This and the CA file are copies of parts of ``FILE``."""


class Enrollment(Message, frozen=True, kw_only=True):
    """What is settled when a host enrolls."""

    address: str
    """Its own address on the route to the servers."""
    bootstrap_expect: int = 0
    caches_dns: bool = False
    """The default of ``dns_config.use_cache`` on a client agent."""


class Credentials(Message, frozen=True, kw_only=True):
    """One file holds them all, so that they change together. Times are by the host's clock."""

    key: str
    key_root_id: str
    """The root that was signing when ``key`` was made. Another root calls for another key."""
    next_key: str = ""
    """Stored before the servers hear of it."""
    grant: Grant
    """The last one, with the certificate in use and with the tokens of earlier ones."""
    known_roots: tuple[bytes, ...] = ()
    """The public keys of present and retired roots, to recognize them in configured files."""
    renewed_at: float = 0.0
    renew_at: float = 0.0
    enrollment: Enrollment | None = None
    """``None`` for an adopted host, which has its settings in files."""
    adopted_key_id: str = ""
    """The key in those files."""
    is_removed: bool = False
    """Whether the cluster has said so. A restore can make the cluster forget it."""

    @property
    def chain(self) -> str:
        """The certificates that the host presents."""
        return "".join((self.grant.certificate, *self.grant.cross_signed))

    @property
    def authorities(self) -> str:
        """The roots that it trusts."""
        return "".join(root.certificate.strip() + "\n" for root in self.grant.roots)


def read_credentials(data_dir: str, read: Callable[[Path], bytes]) -> Credentials | None:
    """Those in ``data_dir``, if there are any.

    Raises:
        InvalidConfig: the file is damaged.
        OSError: it cannot be read.
    """
    path = Path(data_dir) / FILE
    try:
        content = read(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    try:
        return msgspec.json.decode(content, type=Credentials)
    except ValueError as error:
        raise damaged(path, error) from error


def require_same_host(place: Placement, data_dir: str, settings: Mapping[str, object]) -> None:
    """Raise InvalidConfig if ``settings`` have another name, datacenter or role than ``place``."""
    fixed = {"node_name": place.name, "datacenter": place.datacenter, "server": place.server}
    for path, value in fixed.items():
        if str(settings.get(path, value)).lower() != str(value).lower():
            role = "server" if place.server else "client agent"
            raise InvalidConfig(
                f'{data_dir} belongs to the {role} "{place.name}" of {place.datacenter}, so '
                f"{path} cannot change. To be another host, enroll with an empty data directory."
            )


def damaged(path: Path, error: Exception) -> InvalidConfig:
    """The error for credentials that cannot be used."""
    return InvalidConfig(
        f"{path} is damaged: {error}. Restore it, or run `lictor host remove` and enroll this "
        "host again with an empty data directory."
    )
