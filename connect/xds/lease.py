"""The lease with which an Envoy notices on its own clock that its agent is gone. Pure.

The status layer says that the lease has expired, and the lease layer above it says that it has not.
Only the lease layer has an xDS TTL, so Envoy drops it unless the agent sends it again in time.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Final

from .client import LEASE_LAYER, STATUS_LAYER, Client
from .compiler import Compiler
from .resource import JSON, RUNTIME, Built, Definition, Part, Resource
from .runtime_keys import EXPIRED

MAX_RENEWAL_INTERVAL: Final = 60.0
ENFORCING_KINDS: Final = ("connect-proxy", "terminating-gateway")
"""The proxies that enforce intentions, and whose filters therefore follow the lease."""


def parts(client: Client) -> Iterator[Part]:
    """The parts of the lease, if the bootstrap of ``client`` has its layers."""
    if client.has_lictor_bootstrap:
        yield Part("lease", layers, ({},))


def layers(status: JSON) -> Built:
    """Both layers; ``status`` has further values for the lower one."""
    yield Definition(RUNTIME, {"name": LEASE_LAYER, "layer": {EXPIRED: 0}})
    yield Definition(RUNTIME, {"name": STATUS_LAYER, "layer": {EXPIRED: 100, **status}})


@cache
def resource() -> Resource:
    """The lease layer, which is the same for every proxy."""
    return Compiler().compile(Part("lease", layers, ({},))).resources[0][1]


def renewal_interval(client: Client) -> float:
    """Seconds between two renewals."""
    return min(client.fail_closed_after / 4, MAX_RENEWAL_INTERVAL)
