"""Keys as environment variables. Pure.

Invariant: no error and no ``repr`` has a value, because values may be secrets.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from lictor.client.core.kv import key_path
from lictor.client.core.records import Entry
from lictor.client.errors import InvalidSettings
from lictor.shell import command_line

from .protected_variables import why_protected

MAX_VARIABLE_BYTES: Final = 128 << 10
"""Of ``NAME=value`` with its terminator. Source: Linux, ``MAX_ARG_STRLEN``."""
MAX_TOTAL_BYTES: Final = 1 << 20
"""Half of what Linux allows with its default stack; the rest is for what is inherited."""
POINTER_BYTES: Final = 8

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SEPARATORS: Final = str.maketrans("-./", "___")

Revision: TypeAlias = dict[str, int]
"""By prefix, a checksum of its keys' names and modify indexes. It reveals no value."""


@dataclass(frozen=True)
class Variables:
    """The variables that the keys of one ``revision`` stand for."""

    values: dict[str, str] = field(repr=False)
    revision: Revision
    is_confirmed: bool = True
    """False if the keys are the agent's last known ones."""
    empty: frozenset[str] = frozenset()
    """The folders that have no key for a variable."""

    def differences(self, other: Variables) -> list[str]:
        """The names that are added, removed or changed in ``other``, sorted."""
        return sorted({name for name, _ in self.values.items() ^ other.values.items()})


def folder(prefix: str) -> str:
    """``prefix`` with one final slash, so that ``web`` excludes ``web2``. Raises ValueError."""
    if not prefix.strip("/"):
        raise ValueError("it must name a folder of keys, such as config/web/")
    return key_path(prefix.strip("/")) + "/"


def variables_from(keys: Mapping[str, Sequence[Entry]], allowed: Sequence[str] = ()) -> Variables:
    """The variables for ``keys``, which are listed by folder. A later folder overrides.

    Raises:
        InvalidSettings: a key cannot be a variable, or is protected and not ``allowed``.
    """
    chosen: dict[str, Entry] = {}
    revision: Revision = {}
    empty = set()
    for prefix, entries in keys.items():
        settings = [entry for entry in entries if _is_setting(entry.key, prefix, keys)]
        if not settings:
            empty.add(prefix)
        chosen |= _by_name(prefix, settings)
        versions = [(entry.key, entry.modify_index) for entry in settings]
        revision[prefix] = zlib.crc32(ascii(versions).encode())
    total = 0
    for name, entry in chosen.items():
        size = len(f"{name}=\0") + len(entry.value)
        total += size + POINTER_BYTES
        if why := why_protected(name, allowed):
            flag = command_line("-env-allow={}", name)
            raise _invalid(entry, f"{name} {why}; to permit that, add {flag}")
        if b"\0" in entry.value:
            raise _invalid(entry, "its value has a NUL byte, which no variable can hold")
        if size > MAX_VARIABLE_BYTES:
            raise _invalid(entry, f"a variable holds at most {MAX_VARIABLE_BYTES >> 10} KiB")
        if total > MAX_TOTAL_BYTES:
            raise _invalid(entry, f"with it, the variables exceed {MAX_TOTAL_BYTES >> 20} MiB")
    values = {name: os.fsdecode(entry.value) for name, entry in chosen.items()}
    return Variables(values, revision, empty=frozenset(empty))


def _is_setting(key: str, prefix: str, prefixes: Iterable[str]) -> bool:
    """Not a folder, not hidden like ``.lock``, and not below a longer one of ``prefixes``."""
    if key.endswith("/") or "/." in f"/{key.removeprefix(prefix)}":
        return False
    return not any(len(other) > len(prefix) and key.startswith(other) for other in prefixes)


def _by_name(prefix: str, entries: Iterable[Entry]) -> dict[str, Entry]:
    named: dict[str, Entry] = {}
    for entry in entries:
        name = entry.key.removeprefix(prefix).translate(_SEPARATORS)
        if not _NAME.fullmatch(name):
            rule = "use ASCII letters, digits and _ - . / in its name, and no digit first"
            raise _invalid(entry, rule)
        name = name.upper()
        if name in named:
            raise _invalid(entry, f"the key {named[name].key!r} also sets {name}")
        named[name] = entry
    return named


def _invalid(entry: Entry, reason: str) -> InvalidSettings:
    return InvalidSettings(repr(entry.key), reason)  # a key may have control characters
