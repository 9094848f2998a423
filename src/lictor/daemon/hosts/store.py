"""Stores a host's credentials in its data directory. All functions block, and raise OSError."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.config import AgentConfig
from lictor.registry.hosts import agent_ca, renewal
from lictor.registry.hosts.certificates import CannotIssue
from lictor.registry.hosts.configured_files import IssuedFiles
from lictor.registry.hosts.credentials import (
    CA_FILE,
    FILE,
    IDENTITY_FILE,
    Credentials,
    damaged,
    require_same_host,
)
from lictor.runtime.interfaces import Disk, Runtime

log = structlog.get_logger("agent")

PENDING_KEY: Final = "host/enrolling-key.pem"
"""Holds the key until there are credentials."""


def save(disk: Disk, data_dir: str, held: Credentials) -> None:
    """Write the files that differ. The copies come last, and each start repairs them."""
    for name, content, mode in (
        (FILE, msgspec.json.encode(held), 0o600),
        (CA_FILE, held.authorities.encode(), 0o644),
        (IDENTITY_FILE, (held.chain + held.key).encode(), 0o600),
    ):
        path = Path(data_dir) / name
        with suppress(FileNotFoundError):
            if disk.read(path) == content:
                continue
        disk.write_atomic(path, content, mode=mode)
    disk.remove(Path(data_dir) / PENDING_KEY)


def prepare(stored: Credentials, config: AgentConfig, runtime: Runtime) -> Credentials | None:
    """The credentials to start with; ``None`` if the agent was given a certificate of another CA.

    Raises:
        InvalidConfig: ``stored`` is damaged.
    """
    path, cert_file = Path(config.data_dir) / FILE, config.tls.internal_rpc.cert_file
    try:
        renewal.root_keys(stored.grant.roots)
        if agent_ca.inspect(stored.chain).public_key != agent_ca.public_key_of(stored.key):
            raise damaged(path, ValueError("the key belongs to another certificate"))
        held = renewal.rescued(stored, wall=runtime.clock.wall())
    except (ValueError, CannotIssue) as error:
        raise damaged(path, error) from error
    save(runtime.disk, config.data_dir, stored)
    configured = runtime.disk.read(Path(cert_file)) if cert_file else b""
    if IssuedFiles(held, cert_file).identity(cert_file, configured) is None:
        log.warning("stored credentials ignored: cert_file is not of their CA", path=str(path))
        return None
    require_same_host(held.grant.placement, config.data_dir, msgspec.structs.asdict(config))
    if held is not stored:
        log.warning("certificate was not valid; this server signed a new one")
    return held
