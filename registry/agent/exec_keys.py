"""The keys of remote ``exec``, which are in Consul during a migration."""

from __future__ import annotations

from typing import Protocol

from lictor.error_codes import ErrorCode
from lictor.registry.backend.interface import Operator, Registry
from lictor.registry.errors import Refused
from lictor.registry.model.commands.kv import LockKey
from lictor.registry.model.migration.forwarding import KEY, ForwardedRequest, ForwardedResponse
from lictor.registry.model.operator.migration import ForwardToConsul
from lictor.registry.model.questions.kv import ReadKey


class KeyStore(Registry, Operator, Protocol):
    """The servers, which have the keys or forward to their owner."""


async def read_value(servers: KeyStore, key: str) -> bytes | None:
    """The value of ``key``; ``None`` if it does not exist. Raises RegistryError."""
    try:
        answer = await servers.read(ReadKey(key))
    except Refused as error:
        request = ForwardedRequest("GET", KEY, key, {"raw": ""})
        if response := await _forward(servers, error, request):
            return response.body if response.status == 200 else None
        answer = await servers.read(ReadKey(key))
    return None if answer.value is None else answer.value.value or b""


async def acquire(servers: KeyStore, lock: LockKey) -> bool:
    """Write and acquire a key; return whether it was acquired. Raises RegistryError."""
    try:
        return bool(await servers.write(lock))
    except Refused as error:
        request = ForwardedRequest("PUT", KEY, lock.key, {"acquire": lock.session}, lock.value)
        if response := await _forward(servers, error, request):
            return response.body.strip() == b"true"
    return bool(await servers.write(lock))


async def _forward(
    servers: KeyStore, error: Refused, request: ForwardedRequest
) -> ForwardedResponse | None:
    """Consul's response, if ``error`` calls for it; ``None`` if the migration has just finished."""
    if error.code is not ErrorCode.OWNED_BY_CONSUL:
        raise error.detached()
    response: ForwardedResponse | None = await servers.operate(ForwardToConsul(request))
    if response is not None and response.status not in {200, 404}:
        raise Refused(f"Consul refused it: {response.body.decode(errors='replace')}")
    return response
