"""Who an RPC call is made for and what it weighs, for the server's fair queues. Pure."""

from __future__ import annotations

from typing import Final

from lictor.registry.limits.callers import Source
from lictor.registry.limits.workers import write_weight
from lictor.registry.model.commands.kv import CompareAndSetKey, LockKey, SetKey, UnlockKey

from .protocol import AuthenticatedCall, Call, Forward, Operate, Read, Watch, Write, plain_call

LOCAL: Final = frozenset({"", "127.0.0.1", "::1"})
"""Addresses that do not tell one agent's clients from another's."""

VALUE_WRITES: Final = (SetKey, CompareAndSetKey, LockKey, UnlockKey)

MAX_ADDRESS: Final = 64
"""Characters."""


def source_of(call: Call, peer: str) -> Source:
    """The source of ``call``, from the agent at ``peer``. Only a write names its own client."""
    secret = ""
    if type(call) is Forward:
        call = call.call
    if type(call) is AuthenticatedCall:
        secret, call = call.secret, call.call
    if type(call) is Write:
        address = peer if call.origin.address in LOCAL else call.origin.address[:MAX_ADDRESS]
        return secret, address, "RPC", type(call.command).__name__
    if type(call) is Read or isinstance(call, Watch):
        return call.secret, peer, "RPC", type(call.question).__name__
    return secret, peer, "RPC", type(call.order if type(call) is Operate else call).__name__


def weight_of(call: Call, size_bytes: int) -> int:
    """The weight of ``call`` among the large writes; 0 if it is not one."""
    call = plain_call(call)
    if type(call) is not Write:
        return 0
    return write_weight(size_bytes, is_value=type(call.command) in VALUE_WRITES)
