"""Errors of the Connect-native client."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from lictor.connect.errors import ConnectError


class MeshFailure(OSError, ConnectError):
    """Base class of mesh errors. An ``OSError``, like any other network failure."""

    number = errno.EIO

    def __init__(self, why: str) -> None:
        super().__init__(self.number, why)


class NotReady(MeshFailure):
    """The agent has not supplied the leaf certificate, the roots or the intentions yet."""

    number = errno.EAGAIN


class NoEndpoint(MeshFailure):
    """The service has no healthy mesh-capable instance."""

    number = errno.EHOSTUNREACH


class NotReached(MeshFailure):
    """No endpoint that was tried was reachable and had the expected identity."""

    number = errno.ECONNREFUSED


@contextmanager
def missing_extra(extra: str, user: str) -> Iterator[None]:
    """Turn a failed import in the block into one that names the ``extra`` that ``user`` needs."""
    try:
        yield
    except ModuleNotFoundError as error:
        advice = f"{user} needs {error.name}: install the extra lictor[{extra}]"
        raise ModuleNotFoundError(advice, name=error.name) from error
