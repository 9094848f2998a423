"""The grouped options of a route, and the presets that several routes share.

A route's own value replaces its table's as a whole; the two are never merged.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class Reads:
    """Which read options a route takes."""

    blocking: bool = False
    """Whether it takes the consistency modes, and the dispatcher blocks on ``?index``."""
    handler_blocks: bool = False
    """Whether its handler, not the dispatcher, blocks on ``?index``."""
    validates_options: bool = False
    """Whether read options are validated although it is not ``blocking``, as in Consul."""
    cacheable: bool = False
    """Whether ``?cached`` is honored."""
    history: bool = False
    """Whether it takes ``?at``. Only a GET can."""
    discovery: bool = False
    """Whether ``discovery_max_stale`` applies."""
    last_known: bool = False
    """Whether a plain read gets the last known answer during an outage."""

    @property
    def takes_index(self) -> bool:
        """Whether a client can block on ``?index``."""
        return self.blocking or self.handler_blocks


NO_READ_OPTIONS: Final = Reads()
VALIDATES_OPTIONS: Final = Reads(validates_options=True)
HANDLER_BLOCKS: Final = Reads(handler_blocks=True)
BLOCKING: Final = Reads(blocking=True)
BLOCKING_WITH_HISTORY: Final = Reads(blocking=True, history=True)
DISCOVERY: Final = Reads(blocking=True, history=True, discovery=True)
"""A read of the catalog or of health checks."""
CACHED_DISCOVERY: Final = Reads(blocking=True, history=True, discovery=True, cacheable=True)


@dataclass(frozen=True, slots=True)
class Audit:
    """What the agent reports to the audit log about a route's writes."""

    reports: Literal["all", "denied", "none"]
    secret_in_path: bool = False
    """Whether the rest of the path may be a secret, which the audit log must omit."""


AUDIT_ALL: Final = Audit("all")
AUDIT_DENIED: Final = Audit("denied")
"""For a write that is a command: the servers record it when they apply it."""
AUDIT_DENIED_SECRET_PATH: Final = Audit("denied", secret_in_path=True)
NOT_AUDITED: Final = Audit("none")
"""For heartbeats, measurements and dry runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsulQuirks:
    """Details of headers and errors that differ between Consul's endpoints."""

    rpc_prefix: bool = False
    """Whether a Consul client agent forwards it by RPC, so that errors get the RPC prefix."""
    index_on_failure: bool = False
    """Whether a failed read still carries index headers, as Consul 1.8's do."""
    shows_consistency: bool = False
    """Whether reads return ``X-Consul-Effective-Consistency``."""
    checks_method: bool = False
    """Whether Consul's handler checks the method itself, which affects errors."""


NO_QUIRKS: Final = ConsulQuirks()
RPC: Final = ConsulQuirks(rpc_prefix=True)
RPC_WITH_INDEX: Final = ConsulQuirks(rpc_prefix=True, index_on_failure=True)
RPC_WITH_CONSISTENCY: Final = ConsulQuirks(
    rpc_prefix=True, index_on_failure=True, shows_consistency=True
)
