"""Operator requests that bootstrap ACLs, log in, log out, and try ACL writes."""

from __future__ import annotations

from typing import override

import msgspec

from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.acl import ACLWrite
from lictor.registry.model.commands.base import Origin
from lictor.remarks import Remark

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


class ACLDryRun(msgspec.Struct, frozen=True):
    """The result of :class:`TryACLWrites`."""

    remarks: tuple[tuple[Remark, ...], ...] = ()
    """For each write, in order."""
    primary: str = ""
    """The datacenter to ask instead, if the writes would go there."""


class TryACLWrites(OperatorRequest, frozen=True, tag="TryACLWrites"):
    """Try one ACL write, or several of policies and roles in order. Nothing changes."""

    result = ACLDryRun
    since_rpc = 16

    writes: tuple[ACLWrite, ...]
