"""Derives the shapes of config entries from their types. As a program, it writes their module."""

import subprocess
import sys
from pathlib import Path
from types import UnionType
from typing import Union, get_args, get_origin

import msgspec

from lictor.connect.discovery.config_entries import EnvoyExtension, Mesh, MeshSettings
from lictor.connect.discovery.extension_arguments import AuthzArguments, LuaArguments
from lictor.registry.config_entries import shapes
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.hcl.typed import field_types

REFINED = {
    Mesh: field_types(MeshSettings),
    EnvoyExtension: {"arguments": LuaArguments | AuthzArguments},
}
"""The real types of the config entry fields that are stored as untyped maps."""

BODIES = {name: kind.body for name, kind in KINDS.items()}


def shape_of(hint):
    """``None`` if its blocks are converted as those of an unknown type are."""
    options = get_args(hint) if get_origin(hint) in {Union, UnionType} else (hint,)
    fields = None
    for option in options:
        if get_origin(option) in {tuple, list}:
            item = shape_of(get_args(option)[0])
            return None if item is None else [item]
        if get_origin(option) is dict:
            return {"*": shape_of(get_args(option)[1])}
        if isinstance(option, type) and issubclass(option, msgspec.Struct):
            fields = (fields or {}) | field_types(option) | REFINED.get(option, {})
    if fields is None:
        return None
    return {name: shape for name, it in fields.items() if (shape := shape_of(it)) is not None}


def derived():
    return {kind: shape_of(body) for kind, body in sorted(BODIES.items())}


if __name__ == "__main__":
    path = Path(shapes.__file__)
    head, start, _ = path.read_text().partition("SHAPES: Final[dict[str, Any]] = ")
    path.write_text(f"{head}{start}{derived()!r}\n")
    subprocess.run([sys.executable, "-m", "ruff", "format", path], check=True)
