"""Generates the pages of what users write: services, checks, config entries and extensions.

Each page has a table for every nested block, under the path that first leads to it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache

from lictor.connect.discovery import extension_arguments
from lictor.connect.discovery.config_entries import EnvoyExtension
from lictor.connect.records import go_name
from lictor.registry.acl.authorizer import Grant, compile_rights
from lictor.registry.config.definitions import CHECK, SERVICE
from lictor.registry.config.schema import Shape
from lictor.registry.config_entries.kind import ANY_TOKEN, Kind
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.model.definitions import (
    CheckDefinition,
    ServiceCheckDefinition,
    ServiceDefinition,
)
from lictor.registry.model.records import ServiceIntentions

from .field_tables import Linker, field_table
from .fields import Field, fields_of, objects_of, reachable
from .markup import Place, code_list, filled, finished, paragraphs, prose, purpose, table

KIND_PAGES = {name: f"config-entries/{name}.md" for name in sorted(KINDS)}
ENTRIES = {name: kind.body for name, kind in KINDS.items()} | {
    "service-intentions": ServiceIntentions
}
"""The struct of each kind, as it is read."""

_EXTENSIONS = "envoy-extensions.md"
_SHARED = {
    ServiceCheckDefinition: Place("checks.md", "Fields"),
    EnvoyExtension: Place(_EXTENSIONS, "Fields"),
}
"""Blocks that have a page of their own."""

_PRIVILEGED = {
    "service-defaults": "Envoy JSON and most extensions",
    "service-router": "Header values that can read the proxy's host",
    "service-splitter": "Header values that can read the proxy's host",
}
"""The settings of each kind that ``registry/acl/proxy_settings.py`` guards."""


def _blocks(root: type, page: str) -> dict[type, Place]:
    found = reachable([root], known=_SHARED)
    return {struct: Place(page, path or "Fields") for struct, path in found.items()}


@cache
def places() -> dict[type, Place]:
    """Where each struct of these pages is first described."""
    roots = {ServiceDefinition: "services.md", CheckDefinition: "checks.md"}
    # a block that gateways share with services is best read on the service's page
    for name in sorted(KIND_PAGES, key=lambda name: not name.startswith("service-")):
        roots[ENTRIES[name]] = KIND_PAGES[name]
    found = dict(_SHARED)
    for root, page in roots.items():
        found = _blocks(root, page) | found
    return found


def _linker(blocks: Mapping[type, Place], page: str) -> Linker:
    def link(struct: type) -> str:
        return (blocks.get(struct) or _SHARED[struct]).link("object", page)

    return link


def _tables(root: type, page: str, shape: Shape | None = None) -> Iterator[str]:
    """The table of ``root``, then a heading and a table for each block below it."""
    blocks = _blocks(root, page)
    for struct, place in blocks.items():
        shown = fields_of(struct)
        path = [] if struct is root else place.heading.split(".")
        if path:
            yield f"### {place.heading}"
            yield _other_uses(struct, blocks)
        elif kind := root.__struct_config__.tag:
            shown = (Field("Kind", str, f"Must be `{kind}`.", "required", nullable=False), *shown)
        keys = _file_keys(shape, path) if shape else None
        yield field_table(shown, _linker(blocks, page), is_input=True, file_keys=keys)


def _other_uses(block: type, blocks: Mapping[type, Place]) -> str:
    paths = [
        f"{place.heading}.{field.name}".removeprefix("Fields.")
        for struct, place in blocks.items()
        for field in fields_of(struct)
        if block in objects_of(field)
    ]
    paths.remove(blocks[block].heading)
    return f"This table also describes {code_list(paths)}." if paths else ""


def _file_keys(shape: Shape, path: list[str]) -> dict[str, str]:
    """The keys that files have for the block at ``path``, by the API's names."""
    keys = {name: key for key, name in reversed(shape.api_names.items())}
    if not path:
        # an older or ignored key is accepted, but not passed on under its own name
        return {go_name(key): key for key in shape.fields} | keys
    if path[0] not in keys:
        return {}
    inner = shape.fields[keys[path[0]]]
    return _file_keys(inner if isinstance(inner, Shape) else inner.shape, path[1:])


def services_page() -> str:
    page = "services.md"
    return filled(page, fields=paragraphs(*_tables(ServiceDefinition, page, SERVICE)))


def checks_page() -> str:
    page = "checks.md"
    alone, inside = fields_of(CheckDefinition), fields_of(ServiceCheckDefinition)

    def rows(shown: list[Field], keys: Mapping[str, str]) -> str:
        return field_table(shown, _linker({}, page), is_input=True, file_keys=keys)

    return filled(
        page,
        fields=rows([each for each in alone if each in inside], _file_keys(CHECK, [])),
        alone=rows([each for each in alone if each not in inside], _file_keys(CHECK, [])),
        inside=rows([each for each in inside if each not in alone], _file_keys(SERVICE, ["Check"])),
    )


def extensions_page() -> str:
    own = field_table(fields_of(EnvoyExtension), _linker({}, _EXTENSIONS), is_input=True)
    return filled(
        _EXTENSIONS,
        fields=own,
        lua=paragraphs(*_tables(extension_arguments.LuaArguments, _EXTENSIONS)),
        authz=paragraphs(*_tables(extension_arguments.AuthzArguments, _EXTENSIONS)),
    )


def kinds_page() -> str:
    rows = [(f"[`{name}`]({page})", purpose(page)) for name, page in KIND_PAGES.items()]
    return filled("config-entries.md", kinds=table(("kind", "purpose"), rows))


def kind_page(name: str) -> str:
    page = KIND_PAGES[name]
    tables = _tables(ENTRIES[name], page)
    return finished(page, prose(page), _permissions(KINDS[name]), "## Fields", *tables)


def _permissions(kind: Kind) -> str:
    def needed(resource: str, access: str) -> str:
        return f"`{resource}:{access}`" + ("" if resource == "mesh" else " on its name")

    read = "no permission" if kind.read is ANY_TOKEN else needed(kind.read.resource, "read")
    any_service = compile_rights((Grant("", 'service "a" { policy = "write" }'),), "deny")
    if kind.read is not ANY_TOKEN and kind.read.allows(any_service, "b"):
        read += ", or `service:write` on any service"
    write = needed(kind.write, "write")
    if kind.write == "service" and kind.name != "service-defaults":
        write += ", and `service:read` on the services that it sends traffic to"
    if setting := _PRIVILEGED.get(kind.name):
        guide = "../../reference/acl-enforcement.md#code-and-paths-in-proxy-settings"
        write += f". [{setting}]({guide}) also need `mesh:write`"
    return f"Reading this [config entry](../config-entries.md) needs {read}. Writing needs {write}."
