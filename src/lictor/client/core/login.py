"""Logins at an auth method, for ``lictor login`` and ``lictor run``."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from math import inf
from typing import override

import msgspec

from .requests import write
from .steps import Request, Steps


class IssuedToken(msgspec.Struct, frozen=True, rename="pascal"):
    """The token of a login."""

    secret_id: str = msgspec.field(name="SecretID")
    accessor_id: str = msgspec.field(name="AccessorID", default="")
    create_time: datetime | None = None
    expiration_time: datetime | None = None

    @property
    def lifetime(self) -> float:
        """Seconds. Both times are the leader's, so the caller's wall clock does not matter."""
        if self.create_time is None or self.expiration_time is None:
            return inf
        return self.expiration_time.timestamp() - self.create_time.timestamp()

    @override
    def __repr__(self) -> str:
        return f"IssuedToken(accessor_id={self.accessor_id!r}, ...)"  # no secret


def login_body(method: str, bearer_token: str, meta: Mapping[str, str]) -> dict[str, object]:
    """The request of a login."""
    return {"AuthMethod": method, "BearerToken": bearer_token, "Meta": dict(meta) or None}


def log_in(method: str, bearer_token: str, meta: Mapping[str, str]) -> Steps[IssuedToken]:
    """Exchange ``bearer_token`` for an ACL token. Raises AgentError."""
    body = login_body(method, bearer_token, meta)
    response = yield from write("POST", "/v1/acl/login", body=body)
    return response.decode(IssuedToken)


def log_out() -> Steps[None]:
    """Delete the token that the request is sent with. Raises AgentError."""
    yield Request("POST", "/v1/acl/logout")
