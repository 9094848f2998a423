"""Enrolls the host as its agent would, but first, so that a refusal leaves the host unchanged.

The invitation is never written to disk.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from lictor.daemon.hosts.enroll import MAX_FILE_BYTES, decode_invitation, read_invitation, redeem
from lictor.daemon.hosts.store import PENDING_KEY
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.errors import InvalidConfig, Unavailable
from lictor.registry.hosts.invitation_text import InvitationText
from lictor.registry.rpc.host_channel import Unverified
from lictor.runtime.system import SystemDisk, system_runtime

from .facts import Facts
from .system import as_owner_of


def find_invitation(file: str, facts: Facts) -> InvitationText | None:
    """The one in ``file``, which a member may have deleted. Raises Failure or InvalidConfig."""
    if file == "-":
        try:
            return decode_invitation(sys.stdin.buffer.read(MAX_FILE_BYTES))
        except ValueError as error:
            raise Failure(f"Error: cannot enroll with standard input: {error}") from error
    try:
        with closing(SystemDisk()) as disk:
            return read_invitation(Path(file), disk)
    except InvalidConfig as error:
        if facts.credentials is not None and isinstance(error.__cause__, FileNotFoundError):
            return None
        raise


def enroll(invitation: InvitationText, settings: Mapping[str, object], facts: Facts) -> None:
    """Store the host's first credentials. Raises InvalidConfig or OSError."""
    key = facts.data_dir / PENDING_KEY
    created = [path for path in key.parents if not path.exists()]
    facts.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    given = {**facts.given, **settings, "data_dir": str(facts.data_dir)}
    with as_owner_of(facts.data_dir):
        try:
            asyncio.run(_redeem(invitation, given, facts))
        except InvalidConfig as error:
            cause = error.__cause__
            # Without an answer, the servers may have recorded the key: the next run needs it.
            if isinstance(cause, Unverified) or not isinstance(cause, Unavailable):
                key.unlink(missing_ok=True)
                for path in filter(Path.exists, created):
                    path.rmdir()
            raise


async def _redeem(invitation: InvitationText, given: Mapping[str, Any], facts: Facts) -> None:
    runtime = system_runtime()
    try:
        await redeem(
            invitation,
            given,
            runtime,
            hostname=facts.hostname,
            interfaces=lambda: facts.addresses,
            report=echo,
        )
    finally:
        if isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()
