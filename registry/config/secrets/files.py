"""Secrets in files of their own: beside each key that takes a secret, ``KEY_file`` takes a path.

No error shows a secret.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias

from lictor.registry.config.keys import fields
from lictor.registry.config.legacy import lookup
from lictor.registry.config.security import ACLTokens
from lictor.registry.errors import InvalidConfig
from lictor.runtime.os_text import os_reason
from lictor.runtime.text import NotText

ReadSecret: TypeAlias = Callable[[Path], str]
"""Gives the one line of a file. Raises OSError or ValueError."""

VAULT_TOKEN: Final = "connect.ca_config.token"  # noqa: S105 - the name of a setting

_SUFFIX: Final = "_file"
_ACL_TOKENS: Final = tuple(
    each.name.removesuffix(_SUFFIX) for each in fields(ACLTokens) if each.name.endswith(_SUFFIX)
)
_LIKE_A_SECRET: Final = re.compile(
    r"(^|/)([0-9a-fA-F-]{36}|(hv)?[bs]\.[\w.-]{20,})$|=$|^[A-Za-z0-9+][A-Za-z0-9+/]{31}$"
)
"""A path that ends in a token of ours or of Vault, or is a gossip key, padded or not."""


@dataclass(frozen=True, slots=True, repr=False)
class FileSetting:
    """A setting that names the file of a secret."""

    name: str
    """The path of the setting for the secret itself."""
    block: dict[str, Any]
    key: str
    file_key: str
    """The keys of the secret and of its file, as ``block`` spells them."""


def file_settings(settings: dict[str, Any]) -> Iterator[FileSetting]:
    """Each setting of the decoded ``settings`` that names the file of a secret."""
    for name, block in _secrets(settings):
        key = name.rpartition(".")[2]
        spelled = {_plain(each): each for each in block}  # watches and ca_config are not decoded
        if (file_key := spelled.get(_plain(key + _SUFFIX))) is not None:
            yield FileSetting(name, block, spelled.get(_plain(key), key), file_key)


def _secrets(settings: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """The path of each setting that takes a secret, and the block that would have it."""
    yield "encrypt", settings
    for name in _ACL_TOKENS:
        yield f"acl.tokens.{name}", lookup(settings, "acl.tokens") or {}
    yield VAULT_TOKEN, lookup(settings, "connect.ca_config") or {}
    for group in ("services", "checks", "watches"):
        for at, block in enumerate(settings.get(group, ())):
            yield f"{group}[{at}].token", block
            if group == "services" and (sidecar := lookup(block, "connect.sidecar_service")):
                yield f"services[{at}].connect.sidecar_service.token", sidecar


def _plain(key: str) -> str:
    return str(key).replace("_", "").lower()


def read_secrets(settings: dict[str, Any], read: ReadSecret) -> None:
    """Put the content of each secret's file into the merged and migrated ``settings``.

    Vault's token is only checked. The CA reads that file itself, so that the token stays out of
    the replicated state.

    Raises:
        InvalidConfig: a file is unusable, or a secret has both a value and a file.
    """
    for setting in list(file_settings(settings)):
        name, block, path = setting.name, setting.block, setting.block[setting.file_key]
        if not isinstance(path, str):
            raise InvalidConfig(f"{name}{_SUFFIX} must be a string")
        if path and block.get(setting.key):
            raise InvalidConfig(f"{name} and {name}{_SUFFIX} are both set; remove one")
        if name == VAULT_TOKEN:
            if path:
                _secret(name, path, read)
            continue
        if path:
            block[setting.key] = _secret(name, path, read)
        if "[" in name:  # a definition goes on in the API's form, which has no files
            del block[setting.file_key]


def _secret(name: str, path: str, read: ReadSecret) -> str:
    try:
        return read_required(Path(path), read)
    except ValueError as error:
        raise InvalidConfig(f"{name}{_SUFFIX}: {error}") from error


def read_required(path: Path, read: ReadSecret) -> str:
    """The secret in ``path``. Raises ValueError, also if the file is empty."""
    try:
        secret = read(path)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and _LIKE_A_SECRET.search(str(path)):
            raise ValueError("there is no such file; give a path, not the secret") from None
        raise ValueError(f"cannot read {path}: {os_reason(error)}") from error
    except NotText:  # its message has a byte of the secret
        raise ValueError(f"cannot read {path}: it is not text in UTF-8 or UTF-16") from None
    except ValueError as error:
        raise ValueError(f"cannot read {path}: {error}") from None
    if not secret:
        raise ValueError(f"{path} is empty")
    return secret


def stand_in(_path: Path) -> str:
    """Stands for a secret that is not on this host. It is valid as a token and as a gossip key."""
    return "A" * 32
