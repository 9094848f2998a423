"""Operator requests that bootstrap ACLs, log in and log out."""

from __future__ import annotations

from typing import override

from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.base import Origin

from .base import OperatorRequest


class BootstrapToken(OperatorRequest, frozen=True, tag="MakeFirstToken"):
    """Bootstrap ACLs: once, or again with a reset file on the leader."""

    result = ACLToken

    origin: Origin
    secret: str = ""
    """Empty to generate one."""


class LogIn(OperatorRequest, frozen=True, tag="LogIn"):
    """Log in with an auth method. Result: the new ``ACLToken``."""

    result = ACLToken

    method: str
    proof: str
    meta: dict[str, str]
    origin: Origin

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"LogIn(method={self.method!r})"


class LogOut(OperatorRequest, frozen=True, tag="LogOut"):
    """Delete the token with this secret, if a login created it."""

    result = bool

    secret: str
    origin: Origin

    @override
    def __repr__(self) -> str:
        return "LogOut(...)"
