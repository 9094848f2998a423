"""The state of xDS streams, as ``/v1/lictor/xds`` and ``connect proxy-status`` show it."""

from __future__ import annotations

from typing import Final

import msgspec

TESTED_ENVOY_VERSIONS: Final = ("1.40.0",)
"""The versions that the tests run against, newest first."""

SYNCED: Final = "synced"
PENDING: Final = "pending"
"""A response is not acknowledged yet, or the first configuration is not ready."""
REJECTED: Final = "rejected"
CLOSED: Final = "closed"


def shortened(error: str, limit: int) -> str:
    """``error`` on one line, without its middle if it is long: Envoy gives the reason last."""
    text = " ".join(error.split())
    return (
        text if len(text) <= limit else f"{text[: limit // 3]} ... {text[-(limit * 2 // 3 - 5) :]}"
    )


class Rejected(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A resource that the client rejected with a NACK."""

    name: str
    version: str
    error: str


class TypeStatus(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The state of one resource type."""

    state: str
    accepted: dict[str, str]
    """The acknowledged versions, by resource name."""
    rejected: list[Rejected]


class StreamStatus(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One stream, open or recently closed."""

    proxy_id: str = msgspec.field(name="ProxyID")
    service: str
    kind: str
    data_plane: str
    """``envoy`` or ``grpc``."""
    version: str
    protocol: str
    """``delta`` or ``sotw``."""
    state: str
    connected_at: str
    types: dict[str, TypeStatus]
    """By discovery service: ``CDS`` and so on."""
    unsupported: list[str]
    """Settings that could not be followed."""
    errors: list[str]
    """Failing watches, and why the stream was closed."""
    stale_nonces: int
    unknown_types: list[str]
