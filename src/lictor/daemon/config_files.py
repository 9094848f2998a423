"""Follows the agent's configuration files: their tokens, and ``auto_reload_config``.

Each file, also that of one token, is followed on its own, so that a half-edited one does not hold
back another's token.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial, reduce
from pathlib import Path
from typing import Any, Final, TypeAlias

import structlog

from lictor.registry.config import InvalidConfig, sources
from lictor.registry.config.legacy import migrate
from lictor.registry.config.secrets.files import read_required
from lictor.registry.config.secrets.tokens import FileTokens, Holder, tokens_in
from lictor.runtime.credentials import POLL_INTERVAL, FollowedFiles, Stamps, file_stamps
from lictor.runtime.interfaces import Clock

from .host_env import read_secret_file

log = structlog.get_logger("agent")

Layer: TypeAlias = dict[str, Any]
TokenSettings: TypeAlias = dict[Holder, str | Path]
"""Each holder's token, or the path of the token's file."""

_REMOVED: Final = "token removed from the configuration files; it is used until a reload"


class ConfigFiles:
    """The files and directories in ``paths``, which the HCL texts ``fragments`` override.

    Create it before the configuration is loaded, so that no change falls in between.
    """

    def __init__(
        self, paths: Sequence[Path], fragments: Sequence[str] = (), config_format: str | None = None
    ) -> None:
        self._paths = paths
        self._format = config_format
        self._fragments = [_parse(text.encode(errors="replace"), "hcl") or {} for text in fragments]
        self._files: dict[str, FollowedFiles[Layer | None]] = {}
        self._layers: dict[str, Layer] = {}
        """The last valid content of each file."""
        self._invalid: set[str] = set()
        self._stamps = self.stamps()
        self._tokens = self._read()
        self._token_files: dict[Path, FollowedFiles[str]] = {}
        self._unusable: set[Path] = set()
        self._is_started = False  # the start reports an unusable file itself
        self._secrets = self._read_token_files()
        self._is_started = True

    def stamps(self) -> Stamps:
        """Those of the files that the agent reads, in its order: not of logs or backup copies."""
        return {
            name: stamp
            for path in self._paths
            for name, stamp in sorted(file_stamps([path]).items())
            if self._format or sources.path_format(name)
        }

    def changed_tokens(self) -> FileTokens:
        """The tokens that were added or replaced since the last call."""
        changed = self._changed_settings()
        before, self._secrets = self._secrets, self._read_token_files()
        tokens = {holder: token for holder, token in changed.items() if isinstance(token, str)}
        for (holder, path), secret in self._secrets.items():
            if secret and (holder in changed or secret != before.get((holder, path), secret)):
                tokens[holder] = secret
        return tokens

    def _read_token_files(self) -> dict[tuple[Holder, Path], str]:
        """The last usable content of each holder's file; empty if there was none."""
        named = [(holder, path) for holder, path in self._tokens.items() if isinstance(path, Path)]
        secrets = {path: self._secret(path) for path in {path for _, path in named}}
        self._token_files = {path: it for path, it in self._token_files.items() if path in secrets}
        self._unusable.intersection_update(secrets)
        return {(holder, path): secrets[path] for holder, path in named}

    def _secret(self, path: Path) -> str:
        if path not in self._token_files:
            read = partial(read_required, path, read_secret_file)
            try:
                self._token_files[path] = FollowedFiles([path], read, on_error=_log_unusable)
            except ValueError as error:
                if self._is_started and path not in self._unusable:
                    _log_unusable(error)
                self._unusable.add(path)
                return ""
        return self._token_files[path].current()

    def _changed_settings(self) -> TokenSettings:
        stamps = self.stamps()
        if stamps == self._stamps and not self._has_read_errors():
            return {}
        before, invalid, self._stamps = self._tokens, self._invalid, stamps
        # A token that another file has overridden is not new: that file may be half written.
        known = {each for layer in self._layers.values() for each in _tokens([layer]).items()}
        self._tokens = self._read()
        for name in sorted(self._invalid - invalid):
            log.warning("configuration file is unreadable or invalid; its tokens stay", path=name)
        for kind, name in sorted(before.keys() - self._tokens.keys()):
            if kind == "acl.tokens":
                log.warning(_REMOVED, kind=name)
        return dict(self._tokens.items() - before.items() - known)

    def _has_read_errors(self) -> bool:
        return any(name not in self._files or self._files[name].error for name in self._invalid)

    def _read(self) -> TokenSettings:
        # A pipe has an empty stamp, and can be read only once.
        found = {name: self._current(name) for name, stamp in self._stamps.items() if stamp != ()}
        self._files = {name: file for name, file in self._files.items() if name in found}
        self._invalid = {name for name, layer in found.items() if layer is None}
        self._layers = {
            name: self._layers.get(name, {}) if layer is None else layer
            for name, layer in found.items()
        }
        return _tokens([*self._layers.values(), *self._fragments])

    def _current(self, name: str) -> Layer | None:
        if name not in self._files:
            try:
                self._files[name] = FollowedFiles([name], partial(self._load, name))
            except OSError:
                return None
        layer = self._files[name].current()
        return None if self._files[name].error else layer

    def _load(self, name: str) -> Layer | None:
        content = Path(name).read_bytes()
        if not content:  # `command > file` empties it first
            return self._layers.get(name, {})
        mentions_token = b"token" in content.replace(b"\0", b"").lower()  # it may be UTF-16
        if not (mentions_token or self._layers.get(name)):
            return {}
        layer = _parse(content, self._format or sources.path_format(name) or "hcl")
        if layer is not None:
            sources.anchor(layer, name)
        return layer


def _log_unusable(error: Exception) -> None:
    log.warning("token file is unusable; the previous token stays", error=str(error))


def _tokens(layers: Sequence[Layer]) -> TokenSettings:
    merged: Layer = reduce(sources.merge, layers, {})
    migrate(merged, warn=_ignore)
    return tokens_in(merged)


def _parse(content: bytes, kind: str) -> Layer | None:
    """The settings; ``None`` if they are invalid.

    The parser's message may quote a secret. A start or a reload shows it.
    """
    try:
        return sources.parse(content, source="", kind=kind, warn=_ignore)
    except InvalidConfig:
        return None


def _ignore(warning: str) -> None:
    """The start has shown the warnings."""


async def reload_on_change(
    applied: Stamps, look: Callable[[], Stamps], reload: Callable[[], None], clock: Clock
) -> None:
    """Call ``reload`` whenever ``look`` has settled on something new, until cancelled."""
    previous = applied
    while True:
        await clock.sleep(POLL_INTERVAL)
        current = look()
        if current == previous != applied:  # a certificate and its key are written one by one
            applied = current
            reload()
        previous = current
