"""Service and check definitions for the agent's tests."""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition
from lictor.runtime.probe.response import Response

SECOND = 1_000_000_000


def service(**fields: Any) -> ServiceDefinition:
    return msgspec.convert(fields, ServiceDefinition)


def check(**fields: Any) -> CheckDefinition:
    return msgspec.convert(fields, CheckDefinition)


def ttl(seconds: float, **fields: Any) -> dict[str, Any]:
    return {"TTL": int(seconds * SECOND), **fields}


def answer(status: int = 200, reason: str = "OK", body: bytes = b"hello") -> Response:
    return Response(status=status, reason=reason, body=body)
