"""Service definitions in files: the ``service`` and ``services`` of an agent's configuration.

They are read by the agent's own parser, so both accept, refuse and warn about the same keys.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.config import sources
from lictor.registry.config.definitions import service
from lictor.registry.config.ignored_settings import no_effect, warn_about_ignored
from lictor.registry.config.warnings import about_service
from lictor.registry.errors import InvalidConfig


def read_definitions(
    paths: Sequence[str], *, refuses_repeats: bool = False
) -> list[dict[str, Any]]:
    """The services defined in files and directories, as API request bodies.

    Warnings go to stderr. A file that is neither ``.hcl`` nor ``.json`` is skipped with one.

    Raises:
        Failure: a file cannot be read or is invalid, or a path defines no service.
    """
    found: list[dict[str, Any]] = []
    for path in paths:
        try:
            defined = _defined_at(Path(path), refuses_repeats=refuses_repeats)
        except InvalidConfig as error:
            raise Failure(f"Error: {error}") from error
        if not defined:
            raise Failure(f'Error: {path} defines no "service" or "services"')
        found += defined
    return found


def _defined_at(path: Path, *, refuses_repeats: bool) -> list[dict[str, Any]]:
    layers = sources.collect(
        [path],
        config_format=None,
        read=Path.read_bytes,
        names=os.listdir,
        warn=_warn,
        refuses_repeats=refuses_repeats,
    )
    given = [each for _, layer in layers for each in layer.get("services", ())]
    warn_about_ignored({"services": given}, sources.FILE, warn=_warn)
    for key in sorted({key for _, layer in layers for key in layer} - {"services"}):
        _warn(no_effect(key, "This command reads only services."))
    defined = [service(each) for each in given]
    for each in defined:
        for warning in about_service(each):
            _warn(warning)
    return defined


def _warn(text: str) -> None:
    echo(text, err=True)
