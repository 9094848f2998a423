"""Fetches and unpacks the snapshot archives of Consul."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from io import BytesIO
from typing import Final

from lictor.registry.errors import Refused
from lictor.registry.snapshots.archive import CHUNK_BYTES, Damaged, verify
from lictor.registry.snapshots.consul.reader import Reader

from .consul import ConsulClient, ConsulRefused

TIMEOUT: Final = 300.0
RETRIES: Final = 2
"""A Consul follower sometimes answers 500, because its leader has reset the forwarded request."""


async def fetch(consul: ConsulClient) -> bytes:
    """A snapshot archive with every write that Consul has acknowledged."""
    for _ in range(RETRIES):
        try:
            return await _read(consul)
        except ConsulRefused as error:
            if error.status != HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
    return await _read(consul)


async def _read(consul: ConsulClient) -> bytes:
    return (await consul.read("/v1/snapshot", timeout=TIMEOUT)).body


def unpack(archive: bytes, reader: Reader, pause: Callable[[], None]) -> None:
    """Feed the state in ``archive`` to ``reader``, with a ``pause`` after each short step."""

    def feed(chunk: bytes) -> None:
        for start in range(0, len(chunk), CHUNK_BYTES):
            reader.feed(chunk[start : start + CHUNK_BYTES])
            pause()

    verify(BytesIO(archive), feed)


@contextmanager
def refusing_damage() -> Iterator[None]:
    """Turn the errors of :func:`unpack` and of its reader into ``Refused``."""
    try:
        yield
    except (Damaged, ValueError) as error:
        raise Refused(f"cannot read Consul's snapshot: {error}") from error
