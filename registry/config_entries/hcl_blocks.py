"""Config entries that are written in HCL."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from lictor.connect.discovery.config_entries import EnvoyExtension, Mesh, MeshSettings
from lictor.connect.discovery.extension_arguments import AuthzArguments, LuaArguments
from lictor.registry.hcl.typed import Converter, field_types

from .kinds import KINDS

REFINED: Final[dict[type, Mapping[str, Any]]] = {
    Mesh: field_types(MeshSettings),
    EnvoyExtension: {"arguments": LuaArguments | AuthzArguments},
}
"""The types of the fields that are stored as opaque maps."""

BODIES: Final[dict[str, type]] = {name: kind.body for name, kind in KINDS.items()}


def entry_document(
    parsed: Any, types: Mapping[str, type] = BODIES, *, is_lenient: bool = False
) -> Any:
    """A parsed entry as JSON values, by the type of its kind. Raises as ``Converter.convert``."""
    kind = parsed.get("Kind", parsed.get("kind")) if isinstance(parsed, dict) else None
    return Converter(REFINED, is_lenient).convert(parsed, types.get(str(kind), Any))
