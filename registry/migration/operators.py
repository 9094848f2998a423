"""Asks Consul about an operator's token while Lictor's copy of it may be outdated.

Otherwise a revoked token could raise ``-max-stale``, or point the migration at another Consul.
Only Consul's own denial counts, because an operator must be able to act during an outage.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from lictor.client.http.messages import OK
from lictor.error_classifier import code_of_text
from lictor.error_codes import ErrorCode
from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.queries.token_lookup import stored_token

from .consul import ConsulClient, ConsulRefused, ConsulUnreachable, decode_response
from .context import Context
from .continuity import read_fingerprint
from .replication.copies import is_own
from .start.survey import normalized

log = structlog.get_logger("migration")

TIMEOUT: Final = 10.0
"""Seconds; it leaves time to try another of Consul's servers."""

_PROBE: Final = f"/v1/acl/token/{ANONYMOUS_ID}?consistent"
"""Consul shows a secret only to a token with ``acl:write``."""


class _Token(msgspec.Struct):
    secret: str = msgspec.field(name="SecretID", default="")


async def refuse_revoked(context: Context, secret: str, offered: ConsulAccess | None) -> None:
    """Raise ``PermissionDenied`` if Consul says that the token no longer has ``acl:write``.

    ``offered`` is from the request. It can show that Consul was rebuilt, and has revoked nothing.
    """
    migration, token = context.migration, stored_token(context.state, secret)
    is_behind = migration.consul_owns and (migration.stale_since or migration.halted)
    if not is_behind or token is None or is_own(context.state, token):
        return
    if await _is_denied(context.consul, secret) and not await _is_rebuilt(context, offered):
        raise PermissionDenied("Permission denied: in Consul, this token no longer has acl:write")


async def _is_denied(consul: ConsulClient, secret: str) -> bool:
    try:
        response = await consul.request("GET", _PROBE, token=secret, timeout=TIMEOUT)
        if response.status == OK:
            return decode_response(_PROBE, response, _Token).secret == HIDDEN
    except (ConsulUnreachable, ConsulRefused) as error:
        log.warning("consul did not check an operator's token", error=str(error))
        return False
    code = code_of_text(response.body.decode(errors="replace"), response.status)
    return code in {ErrorCode.ACL_NOT_FOUND, ErrorCode.PERMISSION_DENIED}


async def _is_rebuilt(context: Context, offered: ConsulAccess | None) -> bool:
    """Whether the stored addresses lead to another cluster. The caller chooses only the token."""
    access, known = context.migration.consul, context.migration.fingerprint
    if offered is not None:
        named = normalized(offered).addresses
        if shared := tuple(each for each in access.addresses if each in named):
            access = replace(access, addresses=shared, token=offered.token)
    try:
        with closing(ConsulClient(context.runtime, access)) as consul:
            now = await read_fingerprint(consul, has_acls=True)
    except ConsulUnreachable, ConsulRefused:  # without evidence, the denial stands
        return False
    return known is not None and known.origin != now.origin
