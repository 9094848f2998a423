"""Gives the loader of the configuration an enrolled host's defaults, enrolling it if need be."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from lictor.cli.console.terminal import echo
from lictor.registry.config.enrolled import enrolled_defaults
from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import InvalidConfig
from lictor.registry.hosts.credentials import Credentials, read_credentials
from lictor.runtime.system import SystemDisk, system_runtime


def host_defaults(
    given: Mapping[str, Any], *, interfaces: Interfaces, enroll_file: str
) -> dict[str, object]:
    """The settings below the ``given`` ones. Raises InvalidConfig."""
    if not given.get("data_dir"):
        if enroll_file:
            raise InvalidConfig("-enroll-file needs -data-dir, which keeps the host's key")
        return {}
    try:
        held = read_credentials(given["data_dir"], Path.read_bytes)
        if held is None and enroll_file:
            held = asyncio.run(_enroll(Path(enroll_file), given, interfaces))
    except OSError as error:
        if enroll_file:
            raise InvalidConfig(f"Cannot enroll: {error}") from error
        return {}  # `lictor validate` may run as another user; a start fails with the reason
    return enrolled_defaults(held, given, interfaces)


async def _enroll(file: Path, given: Mapping[str, Any], interfaces: Interfaces) -> Credentials:
    from .enroll import enroll  # loads cryptography

    runtime = system_runtime()
    try:
        return await enroll(
            file,
            given,
            runtime,
            hostname=socket.gethostname(),
            interfaces=interfaces,
            report=lambda line: echo(f"==> {line}", err=True),
        )
    finally:
        if isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()
