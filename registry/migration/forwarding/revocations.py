"""Deletes the copy of a token whose deletion was forwarded, when replication cannot."""

from __future__ import annotations

import msgspec

from lictor.client.http.keep_alive import Response
from lictor.error_classifier import code_of_text
from lictor.error_codes import ErrorCode
from lictor.registry.migration.context import Context
from lictor.registry.migration.replication.copies import is_own
from lictor.registry.model.commands.migration import ApplyConsulChanges
from lictor.registry.model.migration.forwarding import ForwardedRequest
from lictor.registry.model.replication import ConsulChanges
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.state.commands.federation.replicated_changes import changes_of, weight_of


async def revoke_unknown(
    context: Context, logout: ForwardedRequest, secret: str, response: Response
) -> None:
    """End a token that only Lictor still knows. Its holder takes Consul's error for its end."""
    code = code_of_text(response.body.decode(errors="replace"), response.status)
    is_behind = context.migration.stale_since or context.migration.halted
    if is_behind and code is ErrorCode.ACL_NOT_FOUND:
        await revoke_copy(context, logout, secret)


async def revoke_copy(context: Context, request: ForwardedRequest, secret: str) -> bool:
    """Whether ``request`` deletes a token, gone from Consul, that is now gone here too."""
    state = context.state
    match request.method, request.route:
        case "DELETE", "/v1/acl/token/{accessor}":
            token = state.tokens.rows.get(request.rest)
        case "PUT", "/v1/acl/destroy/{id}":
            token = stored_token(state, request.rest)
        case "POST", "/v1/acl/logout":
            token = stored_token(state, secret)
        case _:
            return False
    if token is None or is_own(state, token):
        return False
    changes = changes_of([("tokens", token.accessor_id, None)], ConsulChanges)
    content = msgspec.msgpack.encode(changes)
    await context.write(ApplyConsulChanges(context.id, content, weight_of(state, changes)))
    return True
