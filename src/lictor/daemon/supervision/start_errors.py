"""Decides whether an agent that did not start should be started again. Pure."""

from __future__ import annotations

import errno
from typing import Final

from lictor.raft.errors import DataDirectoryInUse, DiskFull, OutOfResources, StorageError
from lictor.registry.config.addresses import MissingAddress
from lictor.registry.errors import InvalidConfig, InvalidRequest, Refused, Unavailable

_PERMANENT: Final = (InvalidConfig, InvalidRequest, Refused, StorageError)
_TRANSIENT: Final = (
    MissingAddress, Unavailable, DataDirectoryInUse, DiskFull, OutOfResources, MemoryError,
)  # fmt: skip
_WRONG_PATH: Final = frozenset(
    {errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EISDIR, errno.EEXIST}
)
_SHORTAGE: Final = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.EIO}
)
_SQLITE_SHORTAGE: Final = ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_BUSY", "SQLITE_NOMEM")


def is_permanent(error: BaseException) -> bool:
    """Whether ``error`` lasts until an operator changes a file. An unknown kind does not."""
    if isinstance(error, OSError):
        return error.errno in _WRONG_PATH
    return isinstance(error, _PERMANENT) and not _has_transient_cause(error)


def _has_transient_cause(error: BaseException | None) -> bool:
    return error is not None and (
        isinstance(error, _TRANSIENT)
        or getattr(error, "errno", None) in _SHORTAGE
        or getattr(error, "sqlite_errorname", "").startswith(_SQLITE_SHORTAGE)
        or _has_transient_cause(error.__cause__)
    )
