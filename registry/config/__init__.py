"""Agent configuration. :func:`load` reads files and flags, then merges and validates them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec

from lictor.registry.errors import InvalidConfig
from lictor.runtime.credentials import decode_secret
from lictor.runtime.interfaces import uuid4

from . import sources, validation
from .agent import AgentConfig, Listen, Listeners
from .build import DEV, build, duration_problems
from .debug import debug_config
from .ignored_settings import no_effect, warn_about_ignored
from .legacy import migrate
from .ranges import within_ranges
from .secrets.files import ReadSecret, read_secrets, stand_in
from .templates import InterfaceAddress, Interfaces
from .unused_settings import unused_settings
from .warnings import notices

__all__ = [
    "AgentConfig",
    "InterfaceAddress",
    "InvalidConfig",
    "Listen",
    "Listeners",
    "Loaded",
    "debug_config",
    "load",
]


class Loaded(NamedTuple):
    """A configuration, and the warnings to show to the operator."""

    config: AgentConfig
    warnings: tuple[str, ...]


def _no_interfaces() -> Sequence[InterfaceAddress]:
    return ()


def _no_file(path: Path) -> bytes:
    raise FileNotFoundError(path)


def load(
    *,
    files: Sequence[Path] = (),
    directories: Sequence[Path] = (),
    fragments: Sequence[str] = (),
    flags: Mapping[str, object] | None = None,
    dev: bool = False,
    config_format: str | None = None,
    read: Callable[[Path], bytes],
    names: Callable[[Path], Sequence[str]],
    hostname: str,
    rng: Random,
    interfaces: Interfaces = _no_interfaces,
    defaults: Callable[[Mapping[str, Any]], Mapping[str, object]] = lambda _: {},
    read_secret: ReadSecret | None = None,
    is_other_host: bool = False,
) -> Loaded:
    """Reads, merges and validates all sources. Later sources override earlier ones.

    Args:
        files: Read in this order; a directory expands to the files in it.
        directories: Read after ``files``.
        fragments: HCL texts, read after the files.
        flags: Values by setting path, typed as in files (durations are text). They override all.
        dev: Whether to start from the defaults of dev mode.
        config_format: The format of every file; ``None`` to use the file extensions.
        read: Reads a file; raises ``OSError`` (``IsADirectoryError`` for a directory).
        names: Lists a directory.
        hostname: The default node name.
        rng: Generates the node ID in dev mode, which does not persist one.
        interfaces: Returns the host's addresses, ``lo`` included.
        defaults: Takes the merged sources, and returns the values below them, like ``flags``.
        read_secret: Reads the file of a secret; by default through ``read``.
        is_other_host: Whether to look at nothing of this host but the sources. The result has
            stand-ins for addresses and secrets, so it serves only for checking.

    Raises:
        InvalidConfig: a source is unreadable or the result is invalid.
    """
    warnings: list[str] = []
    layers = sources.collect(
        [*files, *directories],
        config_format=config_format,
        read=read,
        names=names,
        warn=warnings.append,
    )
    if warnings and not (layers or fragments or flags or dev):
        raise InvalidConfig(f"no configuration file was read: {warnings[0]}")
    layers += [
        ("", sources.parse(text, source=f"flags-{at}.hcl", kind="hcl", warn=warnings.append))
        for at, text in enumerate(fragments)
    ]
    given: dict[str, Any] = {}
    problems: list[str] = []
    for file, layer in (*layers, ("", sources.from_flags(flags or {}))):
        problems += duration_problems(layer, file)
        given = sources.merge(given, layer)
    _refuse_two_uis(given)
    migrate(given, warn=warnings.append)
    if is_other_host:
        read, read_secret = _no_file, stand_in
    given = deepcopy(given)  # it shares blocks with the caller's flags
    read_secrets(given, read_secret or (lambda path: decode_secret(read(path))))
    warn_about_ignored(given, sources.FILE, warn=warnings.append)
    merged = sources.from_flags(DEV if dev else defaults(given))
    config = build(
        sources.merge(merged, given),
        dev=dev,
        hostname=hostname,
        interfaces=None if is_other_host else interfaces,
        problems=problems,
    )
    config = msgspec.structs.replace(config, service_files=sources.service_files(layers))
    if dev and not config.node_id:
        config = msgspec.structs.replace(config, node_id=uuid4(rng))
    validation.check(config, read=read)
    config = within_ranges(config, given, warn=warnings.append)
    warnings.extend(unused_settings(config, given))
    if config.bootstrap:
        setting = "bootstrap = true" if given.get("bootstrap") else "bootstrap_expect = 1"
        warnings.append(
            f"{setting}: this server elects itself; a second one with this setting would "
            "split the cluster"
        )
    warnings.extend(
        no_effect(f"tagged_addresses.{tag}", "It is set by the `advertise_addr` settings.")
        for tag, address in given.get("tagged_addresses", {}).items()
        if config.tagged_addresses[tag] != address
    )
    warnings.extend(notices(config, is_enrolled=bool(merged) and not dev))
    return Loaded(config, tuple(warnings))


def _refuse_two_uis(given: Mapping[str, Any]) -> None:
    if given.get("ui") and given.get("ui_dir"):
        raise InvalidConfig(
            "ui and ui_dir exclude each other: ui serves the built-in web UI, and ui_dir your "
            "own files"
        )
