"""The records of hosts, invitations and the agent CA (``docs/decisions/0027``).

Times are seconds since the epoch. A key ID is the SHA-256 of a public key's DER form, in hex.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from random import Random
from typing import Final, Literal, TypeAlias, override
from uuid import UUID

import msgspec

from .acl import is_identity_name
from .records import Record

RotatedSecret: TypeAlias = Literal["gossip-key", "agent-ca"]
RotationStep: TypeAlias = Literal["trust", "use", "retire"]
TokenKind: TypeAlias = Literal["agent", "dns", "replication"]

SERVICE_PREFIX: Final = "service:"
"""Among a host's tokens, the key of a service's token is this and the service's name."""

REPLICATION_POLICY: Final = "lictor-replication"
REPLICATION_RULES: Final = 'acl = "write"'

MAX_NAME: Final = 63
"""Characters of a host's name, which is a label in DNS."""

DEFAULT_MAX_HOSTS: Final = 1_000
INVITATION_ID: Final = re.compile(r"[0-9a-f]{16}")

DORMANT: Final = "dormant"
"""The primary key of a :class:`HostTrust` that is not in force."""

UNMANAGED: Final = (
    "this cluster does not manage its hosts; if `lictor init` made it, run `lictor host adopt`; "
    "after a move from Consul, see docs/guides/from-consul.md#add-replace-and-rebuild-hosts"
)


def host_key(datacenter: str, name: str) -> tuple[str, str]:
    """The primary key of a host."""
    return datacenter.lower(), name.lower()


def name_problem(name: str) -> str:
    """Why no host can enroll as ``name``; empty if one can."""
    if len(name) <= MAX_NAME and is_identity_name(name):
        return ""
    return f"a host's name has up to {MAX_NAME} of a-z and 0-9, with '-' or '_' between them"


def invitation_id(secret_hash: str) -> str:
    """The ID of the invitation with this secret. It grants nothing."""
    return secret_hash[:16]


def service_tokens(tokens: Mapping[str, str]) -> dict[str, str]:
    """Those of a host's ``tokens`` that are for services, by service name."""
    keys = (key for key in tokens if key.startswith(SERVICE_PREFIX))
    return {key.removeprefix(SERVICE_PREFIX): tokens[key] for key in keys}


class Host(Record, frozen=True, kw_only=True):
    """An admitted agent. Primary key: the datacenter and the name, in lower case."""

    name: str
    datacenter: str
    server: bool
    key_id: str
    former_key_id: str = ""
    """Also admitted, while the host replaces its key."""
    key_root_id: str = ""
    """The root that was signing when the key was recorded. A host gets one key for each root."""
    tokens: dict[str, str] = msgspec.field(default_factory=dict)
    """Accessor IDs, by :attr:`NewToken.key`."""
    former_tokens: tuple[str, ...] = ()
    """Accessor IDs of tokens that are deleted once the host has their successors."""
    addresses: tuple[str, ...] = ()
    """The host names and IP addresses of an adopted certificate, which renewals keep."""
    invitation_id: str = ""
    """Empty for an adopted host, whose first certificate was issued outside the cluster."""
    remove_after: int = 0
    """Seconds of absence after which the host is removed; 0 for never."""
    enrolled_at: int = 0
    create_index: int = 0
    modify_index: int = 0

    @property
    def key(self) -> tuple[str, str]:
        """The primary key."""
        return host_key(self.datacenter, self.name)

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The admitted keys; none for an adopted host whose key is not known yet."""
        return tuple(filter(None, (self.key_id, self.former_key_id)))

    @property
    def accessors(self) -> tuple[str, ...]:
        """The accessor IDs of all its tokens."""
        return (*self.tokens.values(), *self.former_tokens)


class NewToken(Record, frozen=True, kw_only=True):
    """The random parts of a host's token. The command that creates it decides the permissions."""

    kind: TokenKind | Literal["service"]
    accessor: str
    secret: str
    service: str = ""

    @property
    def key(self) -> str:
        """Its key among the host's tokens."""
        return SERVICE_PREFIX + self.service if self.service else self.kind

    @override
    def __repr__(self) -> str:
        return f"NewToken(accessor={self.accessor!r})"


def new_tokens(
    rng: Random, *, replication: bool, services: Iterable[str] = ()
) -> tuple[NewToken, ...]:
    """The tokens for one host. Only a secondary datacenter's server needs ``replication``."""

    def new_id() -> str:
        return str(UUID(int=rng.getrandbits(128), version=4))

    kinds: list[TokenKind] = ["agent", "dns", "replication"] if replication else ["agent", "dns"]
    return (
        *(NewToken(kind=kind, accessor=new_id(), secret=new_id()) for kind in kinds),
        *(
            NewToken(kind="service", accessor=new_id(), secret=new_id(), service=name)
            for name in services
        ),
    )


class HostStatus(Record, frozen=True, kw_only=True):
    """What a host of this datacenter has confirmed. Primary key: the name, in lower case."""

    name: str
    datacenter: str = ""
    generation: int = 0
    """The :attr:`HostTrust.generation` that the host has stored and applied."""
    certificate_expires_at: int = 0
    absent_since: int = 0
    absent_for: int = 0
    """Seconds of its absence that count toward :attr:`Host.remove_after`."""
    create_index: int = 0
    modify_index: int = 0


class RemovedKey(Record, frozen=True, kw_only=True):
    """The key of a removed server or adopted host. Primary key: the key ID."""

    key_id: str
    """The SHA-256 of the public key, in hex."""
    name: str
    """The host that had it."""
    datacenter: str
    """That host's datacenter."""
    server: bool
    """Whether it was a server."""
    removed_at: int
    """When it was removed, in seconds since the Unix epoch."""
    accessors: tuple[str, ...] = ()
    """The accessor IDs of its tokens, which a restore does not bring back."""
    create_index: int = 0
    modify_index: int = 0


class Invitation(Record, frozen=True, kw_only=True):
    """The permission to enroll. Primary key: the ID."""

    id: str
    secret_hash: str
    datacenter: str
    server: bool = False
    name: str = ""
    """The only name that it admits; empty for any."""
    name_prefix: str = ""
    """That of a group; empty if the invitation is for one use."""
    max_hosts: int = DEFAULT_MAX_HOSTS
    """How many hosts the group may have at a time."""
    remove_after: int = 0
    bootstrap_expect: int = 0
    """For the first servers of a new datacenter."""
    expires_at: int = 0
    used_by: str = ""
    create_index: int = 0
    modify_index: int = 0
    services: tuple[str, ...] = ()
    """Each of its hosts gets a token for each of these."""


class AgentRoot(Record, frozen=True, kw_only=True):
    """A root certificate of the agent CA."""

    key_id: str
    """The SHA-256 of its public key, in hex."""
    certificate: str
    """The certificate, as PEM."""
    expires_at: int
    """When it expires, in seconds since the Unix epoch."""


class Rotation(Record, frozen=True, kw_only=True):
    """A rotation in progress."""

    secret: RotatedSecret
    """``gossip-key`` or ``agent-ca``."""
    step: RotationStep
    """``trust``: hosts accept the new secret too. ``use``: they use it. ``retire``: they drop the
    old one."""
    generation: int
    """The hosts must confirm this generation before the next step."""
    started_at: int
    """When the rotation began, in seconds since the epoch."""
    forced: bool = False
    """Whether it goes on without the hosts that cannot confirm."""
    repeat: bool = False
    """Whether another one follows, because a host that may know the new secret was removed."""


class Exposure(Record, frozen=True, kw_only=True):
    """The secrets that the last server to be removed has had."""

    server: str
    removed_at_ns: int
    gossip_key: bool
    """Whether it has the present gossip key."""
    agent_roots: tuple[str, ...]
    mesh_roots: tuple[str, ...]
    """The IDs of the roots that were trusted then."""


class HostTrust(Record, frozen=True, kw_only=True):
    """What all hosts trust. It has no secret, and exists once the cluster manages its hosts."""

    generation: int
    """Rises with each change that every host must fetch."""
    roots: tuple[AgentRoot, ...]
    signing_key_id: str
    """The root that signs new certificates."""
    cross_signed: tuple[str, ...] = ()
    """Certificates that lead from the signing root to earlier ones, the newest first."""
    certificate_ttl: int = 90 * 86_400
    gossip_key_generation: int = 0
    """The generation that last retired a gossip key."""
    rotation: Rotation | None = None
    exposure: Exposure | None = None
    adopted_key_ids: tuple[str, ...] = ()
    """The roots that came from outside the cluster, also after they are retired."""
    is_dormant: bool = False
    """It came with a snapshot, and waits for the adoption of the servers that restored that."""
    restored_key_id: str = ""
    """The root of that snapshot, until the leader has cross-signed the signing root with it."""
    create_index: int = 0
    modify_index: int = 0
    lost_periods: tuple[tuple[int, int], ...] = ()
    """For each rebuild of the servers, the time of the snapshot's last write and of the rebuild."""

    def has_forgotten(self, enrolled_at: int) -> bool:
        """Whether a restore has lost the records of this time. Other unknown hosts were removed."""
        return any(start < enrolled_at < end for start, end in self.lost_periods)


class HostSecrets(Record, frozen=True, kw_only=True):
    """The secrets that belong to :class:`HostTrust`. Only replication reads them."""

    root_keys: dict[str, str]
    """Private keys as PEM, by key ID."""
    next_gossip_key: bytes = b""
    """The new key of the current or the latest rotation of the gossip key."""
    create_index: int = 0
    modify_index: int = 0

    @override
    def __repr__(self) -> str:
        return "HostSecrets(...)"
