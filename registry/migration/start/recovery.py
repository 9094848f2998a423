"""Lets Consul vouch for a new token after the migration's own was revoked.

Replication has then stopped, so Lictor may know no token that could repeat the start. Of the
caller's request only the token is used: the addresses and certificates are the stored ones.
"""

from __future__ import annotations

from contextlib import closing

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.migration.context import Context
from lictor.registry.migration.continuity import read_fingerprint
from lictor.registry.migration.replication.reads import require_management
from lictor.registry.model.migration.record import ACTIVE, ConsulAccess
from lictor.registry.queries.token_lookup import stored_token

log = structlog.get_logger("migration")


async def confirmed_accessor(context: Context, access: ConsulAccess) -> str | None:
    """The accessor ID of the token in ``access``, if that may replace the migration's."""
    migration = context.migration
    if migration.phase not in ACTIVE or stored_token(context.state, migration.consul.token):
        return None
    try:
        with closing(ConsulClient(context.runtime, access)) as consul:
            accessor, _ = await require_management(consul)
            now = await read_fingerprint(consul, has_acls=True)
    except RegistryError as error:  # not for the caller, who may be anyone
        log.debug("consul did not confirm a token", error=str(error))
        return None
    # a management token of a rebuilt Consul must not get the secrets of the former cluster
    known = migration.fingerprint
    return accessor if known is not None and known.origin == now.origin else None
