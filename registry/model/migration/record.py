"""The record of a live migration from Consul (``docs/decisions/0028``)."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias, override

from lictor.registry.model.records import Record

from .cutover import CutoverRecord

Phase: TypeAlias = Literal["starting", "mirroring", "finishing", "finished", "aborting", "aborted"]

ACTIVE: Final[tuple[Phase, ...]] = ("starting", "mirroring", "finishing")
"""The phases in which the leader mirrors the catalog and replicates Consul's records."""

WITHDRAWN: Final = (
    "Consul has no node of this migration: it was aborted, or one side has gone back to older data"
)
"""A reason for a halt. It is stored and compared, so its wording must stay."""
HALTED: Final = "the migration is halted: "
"""How the error begins that each part gets during a halt."""

DEFAULT_MAX_STALE: Final = 3600.0
LONGEST_MAX_STALE: Final = 30 * 86_400.0
"""Both are seconds."""

NARROW_WILDCARDS: Final = "narrow-wildcards"
"""The stored feature that makes 0.6.0 expand a gateway's ``*`` as this release always does."""

MIRROR_CHECK: Final = "lictorHealth"
"""The liveness check, in Consul, of a node whose agent is Lictor's."""


class ConsulAccess(Record, frozen=True, kw_only=True):
    """How Lictor's servers reach the HTTP API of Consul's servers."""

    addresses: tuple[str, ...] = ()
    """The URL of each of Consul's servers, such as `https://10.0.0.1:8501`."""
    token: str = ""
    """A management token of Consul."""
    ca_pem: str = ""
    """The CA certificates that verify Consul's servers. Default: those of the system."""
    cert_pem: str = ""
    """The client certificate, if Consul asks for one."""
    key_pem: str = ""
    """The private key of the client certificate."""
    server_name: str = ""
    """The name in the certificates of Consul's servers. Default: the host of each URL."""

    @override
    def __repr__(self) -> str:
        return f"ConsulAccess(addresses={self.addresses!r})"


Side: TypeAlias = Literal["consul", "lictor"]


class NodeOwner(Record, frozen=True, kw_only=True):
    """The side that owns a mirrored node. It is stored before the other side gets a copy."""

    node: str
    """The node's name in lower case."""
    side: Side
    create_index: int = 0
    modify_index: int = 0


BEST_FIRST: Final = ("passing", "warning", "critical")


class HostBaseline(Record, frozen=True, kw_only=True):
    """What a host had when its agent stopped. It is stored before the mirror overwrites that."""

    node: str
    """The node's name in lower case."""
    instances: dict[str, str]
    """The status of each instance, by its ID."""
    create_index: int = 0
    modify_index: int = 0


class Fingerprint(Record, frozen=True, kw_only=True):
    """Tells a Consul cluster from one that was rebuilt or restored."""

    origin: str = ""
    """Differs between any two clusters; empty without ACLs and a mesh."""
    key_index: int = 0
    token_index: int = 0


class Migration(Record, frozen=True, kw_only=True):
    """The current or the last migration; a singleton."""

    id: str
    phase: Phase
    consul: ConsulAccess = ConsulAccess()
    """Empty once the migration has ended."""
    started_at: int = 0
    phase_since: int = 0
    """Both are log times, in nanoseconds."""
    fingerprint: Fingerprint | None = None
    """Of the Consul that the operator last accepted."""
    accepted: int = 0
    """How often the operator has accepted another."""
    halted: str = ""
    """Why nothing is copied from Consul until then."""
    known_losses: tuple[str, ...] = ()
    """Digests of the accepted losses. Replication reports any other, and makes it fail closed."""
    cutover: CutoverRecord = CutoverRecord()
    max_stale: float = DEFAULT_MAX_STALE
    """Seconds for which the copies of ACLs and intentions grant access without replication."""
    stale_since: int = 0
    """The log time at which they were last known to be current; 0 while replication works."""
    closed: bool = False
    """Whether ``max_stale`` has run out."""
    closure_index: int = 0
    """The index at which ``closed`` last changed."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def consul_owns(self) -> bool:
        """Whether Consul owns keys, sessions, ACLs and the mesh's configuration."""
        return self.phase != "finished"

    @property
    def has_ended(self) -> bool:
        """Whether nothing is left to do, and the credentials are erased."""
        return self.phase in {"finished", "aborted"} and not self.consul.addresses

    @property
    def closes_at(self) -> int:
        """The log time at which ``max_stale`` runs out; 0 while replication works."""
        return self.stale_since and self.stale_since + int(self.max_stale * 1e9)

    def is_overdue(self, time: int) -> bool:
        """Whether it must be closed at the log time ``time``."""
        return 0 < self.closes_at <= time
