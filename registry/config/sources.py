"""Reads and merges configuration sources: the last scalar wins, lists append, maps merge by key."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from lictor.registry import hcl
from lictor.registry.compat.json_config import MalformedJSON, parse_json
from lictor.registry.errors import InvalidConfig
from lictor.registry.hcl.parser import Name, given_twice
from lictor.runtime.os_text import open_error
from lictor.runtime.text import NotText, decode_text

from .agent import AgentConfig
from .decode import decode, valid_part
from .definitions import CHECK, SERVICE
from .ignored_settings import no_effect
from .legacy import LEGACY, lookup, put, take
from .repeats import drops_restriction, repeats_in
from .schema import Kind, ListOf, MapOf, Shape, shape_of
from .secrets.files import file_settings

FORMATS: Final = ("hcl", "json")

_PATHS: Final = (
    *("data_dir", "consul_data_dir", "log_file", "pid_file", "enroll_file"),
    *(
        f"tls.{interface}.{name}"
        for interface in ("defaults", "internal_rpc", "https", "grpc")
        for name in ("ca_file", "ca_path", "cert_file", "key_file")
    ),
)
"""The settings that ``file_relative_paths`` applies to."""


def _file_shape() -> Shape:
    """The schema of a file: settings, their deprecated names, and the other allowed keys."""
    shape = _copy(shape_of(AgentConfig))
    for name, definition in (("service", SERVICE), ("check", CHECK)):
        shape.fields |= {name: definition, f"{name}s": ListOf(definition)}
    for old, _, kind in LEGACY:
        *groups, name = old.split(".")
        inner: Kind = shape
        for group in groups:
            inner = inner.fields[group] if isinstance(inner, Shape) else inner
        if not isinstance(inner, Shape):
            raise TypeError(f"{old} is not in a group of settings")
        inner.fields[name] = kind
    return shape


def _copy(shape: Shape) -> Shape:
    return Shape(
        {
            name: _copy(kind) if isinstance(kind, Shape) else kind
            for name, kind in shape.fields.items()
        },
        keys=shape.keys,
    )


FILE: Final = _file_shape()


def collect(
    paths: Sequence[Path],
    *,
    config_format: str | None,
    read: Callable[[Path], bytes],
    names: Callable[[Path], Sequence[str]],
    warn: Callable[[str], None],
    refuses_repeats: bool = False,
) -> list[tuple[str, dict[str, Any]]]:
    """The name and the settings of each file, in order; a directory expands to the files in it.

    Raises:
        InvalidConfig: a file cannot be read or parsed.
    """
    if config_format not in {None, "", *FORMATS}:
        raise InvalidConfig(f'-config-format takes hcl or json, not "{config_format}"')
    found: list[tuple[str, dict[str, Any]]] = []
    for path in paths:
        for name, content in _expand(path, read=read, names=names):
            kind = config_format or path_format(name)
            if kind is None:
                warn(f"skipping {name}: rename it to *.hcl or *.json, or give -config-format")
                continue
            settings = parse(
                content, source=name, kind=kind, warn=warn, refuses_repeats=refuses_repeats
            )
            anchor(settings, name)
            found.append((name, settings))
    return found


def anchor(settings: dict[str, Any], file: str) -> None:
    """Resolves the relative paths in the ``settings`` of ``file``, if they ask for that."""
    if not settings.get("file_relative_paths"):
        return
    directory = Path(file).absolute().parent
    for setting in _PATHS:
        if value := lookup(settings, setting):
            slash = "/" if value.endswith("/") else ""  # which makes log_file a directory
            put(settings, setting, f"{directory / value}{slash}")
    for secret in file_settings(settings):
        if (value := secret.block[secret.file_key]) and isinstance(value, str):
            secret.block[secret.file_key] = str(directory / value)


def service_files(layers: Sequence[tuple[str, dict[str, Any]]]) -> dict[str, str]:
    """By instance ID, the last file among ``layers`` that defines the service."""
    return {
        service.get("id") or service.get("name", ""): str(Path(file).absolute())
        for file, layer in layers
        for service in layer.get("services", ())
        if file
    }


def path_format(name: str) -> str | None:
    """The format that the extension of ``name`` implies."""
    suffix = name.rpartition(".")[2].lower()
    return suffix if suffix in FORMATS else None


def _expand(
    path: Path, *, read: Callable[[Path], bytes], names: Callable[[Path], Sequence[str]]
) -> list[tuple[str, bytes]]:
    try:
        return [(str(path), read(path))]
    except IsADirectoryError:
        pass
    except OSError as error:
        raise InvalidConfig(open_error(error, str(path))) from error
    found: list[tuple[str, bytes]] = []
    for name in sorted(names(path)):
        try:
            found.append((str(path / name), read(path / name)))
        except IsADirectoryError:
            continue
        except OSError as error:
            message = open_error(error, str(path / name))
            raise InvalidConfig(message) from error
    return found


def parse(
    content: bytes | str,
    *,
    source: str,
    kind: str,
    warn: Callable[[str], None],
    refuses_repeats: bool = False,
) -> dict[str, Any]:
    """Parses one file and checks it against the schema.

    A key with two values gets a warning, unless ``refuses_repeats`` or a restriction is lost.

    Raises:
        InvalidConfig: it is invalid; the message begins with ``source``.
    """

    def refuse(problem: str) -> None:
        raise InvalidConfig(f"{source}: {problem}")

    try:
        text = content if isinstance(content, str) else decode_text(content)
        if kind == "json" or text.lstrip().startswith("{"):
            raw = parse_json(text, members=_members)
        else:
            raw = hcl.parse(text, skipped=refuse, located=True)
    except (hcl.MalformedHCL, MalformedJSON, NotText) as error:
        raise InvalidConfig(f"{source}: {error}") from error
    repeats = list(repeats_in(raw))
    _share(raw, warn)
    found = decode(raw, FILE, source=source)
    for repeat in repeats:
        problem = given_twice(repeat.key)
        if drops_restriction(repeat, valid_part(repeat.as_file(), FILE), found):
            refuse(f"{problem}, and the last value drops a restriction; give the key once")
        if refuses_repeats:
            refuse(problem)
        warn(f"{source}: {problem}; only the last value is used")
    for one, many in (("service", "services"), ("check", "checks")):
        if one in found:
            found.setdefault(many, []).append(found.pop(one))
    return found


def _members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A JSON object, in which the key of a lost value is a ``Name``."""
    found: dict[str, Any] = {}
    names: dict[str, Name] = {}
    for key, member in pairs:
        if found.get(key, member) != member:
            names.setdefault(key, Name(key)).lost += (found[key],)
        found[key] = member
    return {names.get(key, key): member for key, member in found.items()}


def _share(raw: dict[str, Any], warn: Callable[[str], None]) -> None:
    """Drops the keys of ``snapshot_agent`` that belong to a standalone snapshot agent."""
    ours: dict[str, Any] = {}
    others: list[str] = []
    for given in _blocks(take(raw, "snapshot_agent")):
        others += [str(group) for group in given if group not in _SHARED]
        for group, inner in _SHARED.items():
            for block in _blocks(given.get(group)):
                shared = {key: value for key, value in block.items() if key in inner}
                merged = ours.setdefault(group, {})
                for key, value in shared.items():
                    if merged.get(key, value) != value:
                        warn(f"snapshot_agent: {given_twice(key)}; only the last value is used")
                    merged[key] = value
                others += [f"{group}.{key}" for key in block if key not in inner]
    for path in others:
        warn(no_effect(f"snapshot_agent.{path}", "It belongs to Consul's snapshot agent."))
    if ours:
        raw["snapshot_agent"] = ours


def _blocks(found: Any) -> list[dict[str, Any]]:
    """The objects in ``found``: HCL has a list of them, JSON one or a list."""
    listed = found if isinstance(found, list) else [found]
    return [block for block in listed if isinstance(block, dict)]


_SHARED: Final = {
    "snapshot": frozenset({"interval", "retain", "prefix"}),
    "local_storage": frozenset({"path"}),
}
"""The keys of ``snapshot_agent`` that a server uses itself."""


def from_flags(flags: Mapping[str, object]) -> dict[str, Any]:
    """Converts flags, keyed by setting path, to the structure of a file."""
    found: dict[str, Any] = {}
    for path, value in flags.items():
        put(found, path, value)
    return found


def merge(low: dict[str, Any], high: dict[str, Any], kind: Kind = FILE) -> dict[str, Any]:
    """Merges ``high`` over ``low``, modifying neither."""
    merged = dict(low)
    for key, value in high.items():
        earlier = merged.get(key)
        inner: Kind = kind.fields[key] if isinstance(kind, Shape) else "any"
        if isinstance(earlier, dict) and isinstance(inner, Shape):
            merged[key] = merge(earlier, value, inner)
        elif isinstance(earlier, dict) and isinstance(inner, str | MapOf):
            merged[key] = {**earlier, **value}
        elif isinstance(earlier, list):
            merged[key] = [*earlier, *value]
        else:
            merged[key] = value
    return merged
