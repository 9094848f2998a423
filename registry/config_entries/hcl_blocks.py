"""Config entries that are written in HCL."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from lictor.connect.discovery.config_entries import EnvoyExtension, Mesh, MeshSettings
from lictor.connect.discovery.extension_arguments import AuthzArguments, LuaArguments
from lictor.registry.hcl.parser import given_twice
from lictor.registry.hcl.typed import Converter, field_types, folded

from .kinds import KINDS

REFINED: Final[dict[type, Mapping[str, Any]]] = {
    Mesh: field_types(MeshSettings),
    EnvoyExtension: {"arguments": LuaArguments | AuthzArguments},
}
"""The real types of the config entry fields that are stored as untyped maps."""

BODIES: Final[dict[str, type]] = {name: kind.body for name, kind in KINDS.items()}


def entry_document(
    parsed: Any, types: Mapping[str, type] = BODIES, *, is_lenient: bool = False
) -> Any:
    """Convert a config entry from parsed HCL to JSON values, guided by the type of its kind.

    Raises ValueError if a key has two values, or if a deny has two ``HTTP`` blocks.
    """
    kind = parsed.get("Kind", parsed.get("kind")) if isinstance(parsed, dict) else None
    document = Converter(REFINED, is_lenient).convert(parsed, types.get(str(kind), Any))
    _refuse_narrowed_denies(parsed)
    return document


def _refuse_narrowed_denies(value: Any) -> None:
    """Raise ValueError for a deny permission with two ``HTTP`` blocks.

    The blocks read as two denies, but once combined they deny only the requests that match both.
    """
    for each in value if isinstance(value, list) else ():
        _refuse_narrowed_denies(each)
    if isinstance(value, dict):
        denies = any(folded(key) == "action" and it == "deny" for key, it in value.items())
        matches = [(key, it) for key, it in value.items() if denies and folded(key) == "http"]
        if sum(len(it) if isinstance(it, list) else 1 for _, it in matches) > 1:
            raise ValueError(f"{given_twice(matches[-1][0])}: give each deny its own permission")
        _refuse_narrowed_denies(list(value.values()))
