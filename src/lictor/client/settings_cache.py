"""The file with the last good settings: JSON with the prefix, and the values in base64."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import TypeAlias

import msgspec

from .core.outage import log

Location: TypeAlias = str | os.PathLike[str]


class _Content(msgspec.Struct, frozen=True):
    prefix: str
    values: dict[str, bytes]


def load(path: Path, prefix: str) -> dict[str, bytes] | None:
    """The saved values, or ``None``.

    Raises:
        ValueError: the file is something else, which :func:`save` must not overwrite.
    """
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return None
    try:
        saved = msgspec.json.decode(content, type=_Content)
    except msgspec.ValidationError as error:
        raise ValueError(f"{path} is not a cache of settings: {error}") from None
    except msgspec.DecodeError as error:
        if content.strip(b"\0") and not content.startswith(b'{"prefix":'[: len(content)]):
            raise ValueError(f"{path} is not a cache of settings: {error}") from None
        if content:
            log("warning", "ignoring the damaged cache %s: %s", path, error)
        return None
    return saved.values if saved.prefix == prefix else None


def save(path: Path, prefix: str, values: Mapping[str, bytes]) -> None:
    """Replace the file at once. Only its owner may read it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(msgspec.json.encode(_Content(prefix, dict(values))))
            file.flush()
            os.fsync(descriptor)
        Path(name).replace(path)
    finally:
        Path(name).unlink(missing_ok=True)
