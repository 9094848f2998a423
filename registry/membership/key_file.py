"""The keyring file: mode 0600, atomically replaced whenever a query changes the keys.

Beside it, ``<name>-history`` has a digest of each key that was ever configured, primary or removed.
Such a key in ``encrypt`` is from an old file; any other is a later change than the keyring.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

import structlog

from lictor.runtime.interfaces import Disk

from .errors import KeyringError
from .keyring import Keyring
from .serf.keyring_queries import write_failed_response

log = structlog.get_logger("membership")

MAX_HISTORY: Final = 4096


class KeyFile:
    """Persists one keyring."""

    def __init__(self, disk: Disk, path: Path, keyring: Keyring) -> None:
        self._disk = disk
        self._path = path
        self._history_path = path.with_name(f"{path.name}-history")
        self._keyring = keyring

    async def keep(self, answer: bytes) -> bytes:
        """Write the keys; return ``answer``, or an error response if the write failed.

        A successful response promises that the key survives a restart.
        """
        try:
            await self._disk.run(partial(self.write, self._keyring.keys))
        except OSError as error:
            log.exception("failed to write keyring", path=str(self._path))
            return write_failed_response(error)
        return answer

    def write(self, keys: Sequence[bytes]) -> None:
        """Store ``keys``, the primary first. Blocks, and raises OSError."""
        before: Sequence[bytes] = ()
        with suppress(FileNotFoundError, KeyringError):  # it is about to be replaced
            before = Keyring.load(self._disk.read(self._path)).keys
        self.remember([*before[:1], *(key for key in before if key not in keys)])
        self._disk.write_atomic(self._path, Keyring(keys).dump(), mode=0o600)
        self.remember(keys[:1])  # last: after a crash, a newly configured key is still new

    def history(self) -> list[bytes]:
        """The digests, oldest first; none in the data directory of an earlier release."""
        with suppress(FileNotFoundError):
            return self._disk.read(self._history_path).split()
        return []

    def has_had(self, key: bytes) -> bool:
        """Whether ``key`` was ever configured, primary or removed here."""
        return _digest(key) in self.history()

    def remember(self, keys: Iterable[bytes]) -> None:
        """Add ``keys`` to the history. The oldest entry stays: it is the likeliest in a file."""
        before = self.history()
        if (digests := list(dict.fromkeys([*before, *map(_digest, keys)]))) != before:
            del digests[1:-MAX_HISTORY]
            self._disk.write_atomic(self._history_path, b"\n".join(digests), mode=0o600)


def choose_keyring(disk: Disk, path: Path, stored: Keyring, configured: bytes) -> Keyring:
    """The keyring to start with, given the one at ``path`` and the key of ``encrypt``.

    A new key is stored only once a peer has used it, so that a typing error loses no key.
    """
    file = KeyFile(disk, path, stored)
    history = file.history()
    if not history or _digest(configured) in history or configured == stored.primary:
        _or_log(partial(file.remember, [configured, stored.primary]))
        if configured not in stored.keys:
            log.warning(
                "the keyring file overrides encrypt, which is not known to be newer",
                path=str(path),
                fix="set encrypt to the cluster's key; if it is that, delete the file and restart",
            )
        return stored
    # An installed key is part of a rotation, in which peers may still use the others.
    keyring = Keyring([configured, *(stored.keys if configured in stored.keys else ())])
    log.warning("encrypt has changed, and overrides the keyring file", path=str(path))

    def store() -> None:
        disk.run(partial(_or_log, partial(file.write, keyring.keys)))

    keyring.on_confirmed = store
    return keyring


def _or_log(write: Callable[[], None]) -> None:
    try:
        write()
    except OSError as error:  # the next start comes to the same result
        log.warning("failed to write keyring", error=str(error))


def _digest(key: bytes) -> bytes:
    return sha256(key).hexdigest().encode()
