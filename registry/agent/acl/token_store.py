"""The files of token persistence.

``acl-tokens.json`` has the tokens that were set through the API, in Consul's format.
``acl-tokens-history.json`` has digests of the configured tokens, to tell a changed configuration
from an unchanged or an old one. File times cannot: tools rewrite files that have not changed.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.runtime.interfaces import Disk

log = structlog.get_logger("agent")

FILE: Final = "acl-tokens.json"
HISTORY_FILE: Final = "acl-tokens-history.json"
FILE_KEYS: Final = {"agent_recovery": "agent_master"}
"""Names in the file that differ from the setting's name."""
MAX_REPLACED: Final = 64


def digest(secret: str) -> str:
    """What the history stores for ``secret``."""
    return sha256(secret.encode(errors="replace")).hexdigest()


class History(msgspec.Struct, frozen=True):
    """The past of one kind of token, as digests."""

    configured: str
    """What the configuration had when it was last read."""
    replaced: tuple[str, ...] = ()
    """Earlier tokens of the configuration or the API, oldest first."""
    is_unordered: bool = False
    """The persisted token is from a release without a history, so it may be the older one."""

    def after(self, earlier: str) -> History:
        """This history, once the token with the digest ``earlier`` has been replaced."""
        replaced = (*(each for each in self.replaced if each != earlier), earlier)
        return History(self.configured, replaced[-MAX_REPLACED:])


class TokenStore:
    """Reads and writes both files. All methods block, and raise OSError."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self._disk = disk
        self.path = directory / FILE
        self._history = directory / HISTORY_FILE

    def load(self) -> tuple[dict[str, str], dict[str, History]]:
        """The tokens by their names in the API, and the histories by setting name."""
        tokens = self._read(self.path, dict[str, str])
        return tokens or {}, self._read(self._history, dict[str, History]) or {}

    def save(self, tokens: Mapping[str, str] | None, histories: Mapping[str, History]) -> None:
        """Write ``tokens``, unless ``None``, first: after a crash a change is then seen again."""
        if tokens is not None:
            named = {FILE_KEYS.get(name, name): secret for name, secret in tokens.items()}
            self._disk.write_atomic(self.path, msgspec.json.encode(named), mode=0o600)
        self._disk.write_atomic(self._history, msgspec.json.encode(histories), mode=0o600)

    def _read[T](self, path: Path, shape: type[T]) -> T | None:
        try:
            return msgspec.json.decode(self._disk.read(path), type=shape)
        except FileNotFoundError:
            return None
        except ValueError as error:  # malformed JSON, or bytes that are not UTF-8
            log.warning("saved tokens not loaded", path=str(path), error=str(error))
            return None
