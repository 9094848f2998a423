"""The first credentials of a host that cannot gossip, as with a new disk after a key rotation.

Gossip usually tells an agent that its cluster manages its hosts. This one has to ask.
"""

from __future__ import annotations

import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.hosts import renewal
from lictor.runtime.interfaces import Runtime

from .local_host import LocalHost

log = structlog.get_logger("agent")


async def fetch_first_grant(host: LocalHost, runtime: Runtime) -> bool:
    """Ask with the configured key; return whether the cluster is known to manage its hosts."""
    try:
        held = host.configured()
        grant = await host.channel(held).ask(await host.unseen_servers(), host.request(held))
        if host.held is None:  # unless gossip has recovered meanwhile
            wall, spread = runtime.clock.wall(), runtime.rng.random()
            kept = renewal.accept(held, grant, wall=wall, spread=spread)
            await host.set_gossip_keys(grant)
            await host.store(kept)
    except Refused as error:
        if error.code is ErrorCode.NOT_FOUND:
            log.warning(
                "the cluster does not know the configured key",
                remedy="for a new host, run `lictor init -finish`; if the agent CA was rotated, "
                "remove this host and enroll it with an invitation",
            )
    except (RegistryError, OSError, ValueError) as error:  # as in any cluster with its own PKI
        log.debug("no credentials from the servers", error=str(error))
        return False
    return True
