"""What the sync tells the sidecars that it starts. Their image may be of another release."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

MODULE: Final = "lictor.run.container"
"""The sidecar's program. Its argument is :class:`Settings`, as JSON."""
AGENT_FOLDER: Final = "/run/agent"
SYNC_FOLDER: Final = "/run/sync"
"""The sidecar's two mounts. They are folders, because a mounted file cannot be replaced."""
TOKEN_FILE: Final = "token"  # noqa: S105 - a name
TABLE_FILE: Final = "containers.json"
SIDECAR_PORT: Final = 21000
CLOSED: Final = "The container's ports are closed."
"""The line of a sidecar's log for which the sync waits."""
LOG_TIME: Final = 30.0
"""Seconds before a sidecar exits for an error, since the engine removes its log with it."""
UNREACHED_PORT: Final = "external-docker-unreached-port"
"""The metadata key by which a sidecar reports that a container without a port listens."""


class Settings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What never changes for one sidecar. Without a ``name`` it only closes the ports."""

    container: str
    public: tuple[tuple[int, str], ...] = ()
    """The ports that stay open, each with ``tcp`` or ``udp``."""
    name: str = ""
    protocol: str = ""
    port: int = 0
    """0 if the container only calls."""
    is_job: bool = False
    """Whether that is meant, and not only because it exposes no port."""
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = field(default_factory=dict)
    check: str = ""
    check_interval: float = 5.0
    networks: tuple[str, ...] = ()
    address: str = ""
    """The container's own."""
    advertised: tuple[str, int] = ("", 0)
    """Where the catalog lists the sidecar. An empty host stands for the agent's."""
    agent_socket: str = ""

    @property
    def needs_envoy(self) -> bool:
        """The built-in proxy would relay such requests unseen."""
        return self.protocol in {"http2", "grpc"}

    @property
    def suffix(self) -> str:
        """The end of the instance's ID."""
        return self.container[:12]

    @property
    def proxy_id(self) -> str:
        """The ID of the sidecar's registration."""
        return f"{self.name}-{self.suffix}-sidecar-proxy"


class Place(Struct, frozen=True, order=True):
    """An address and port at which the containers of one network call ``service``."""

    network: str
    address: str
    port: int
    service: str
    proxy_id: str
    """Empty once the container is gone."""
    is_hidden: bool = False
    """Whether a container outside the mesh has the address for now."""


class Table(Struct, frozen=True):
    """What changes while the sidecars run."""

    places: tuple[Place, ...] = ()
    failures: dict[str, str] = field(default_factory=dict)
    """Why a container must get no traffic, by its ID."""
