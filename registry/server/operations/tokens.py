"""The operator requests that create and delete tokens: ACL bootstrap, login and logout."""

from __future__ import annotations

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.server.acl.token_lifecycle import TokenLifecycle
from lictor.registry.state import consul_owned

from .declarations import Sender, ignores_token, operation, public


class TokenEndpoint:
    """No request needs a permission: each brings its own proof or secret, or works only once."""

    def __init__(self, tokens: TokenLifecycle | None) -> None:
        """``tokens`` is ``None`` without ACLs."""
        self._tokens = tokens

    def _require_acls(self) -> TokenLifecycle:
        if self._tokens is None:
            raise Refused(phrases.ACL_DISABLED, code=ErrorCode.ACL_DISABLED)
        return self._tokens

    @operation(
        acl=ignores_token, at="leader", consul_owns=consul_owned.ACLS, precondition=_require_acls
    )
    async def bootstrap(self, request: BootstrapToken, _: Sender) -> ACLToken:
        """Create the first token. Clients send their configured one, which cannot exist yet."""
        return await self._require_acls().bootstrap(request)

    @operation(acl=public, at="leader", consul_owns=consul_owned.ACLS, precondition=_require_acls)
    async def log_in(self, request: LogIn, _: Sender) -> ACLToken:
        """Create a token for a proof that an auth method accepts."""
        return await self._require_acls().log_in(request)

    @operation(acl=public, at="leader", consul_owns=consul_owned.ACLS, precondition=_require_acls)
    async def log_out(self, request: LogOut, _: Sender) -> bool:
        """Delete a token that a login created."""
        return await self._require_acls().log_out(request)
