"""Reaches the privileged parent of the proxy, and starts one if the sync has the privileges."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from lictor.connect.units import control
from lictor.connect.units.control import Desired, Status
from lictor.sync.errors import SyncError
from lictor.sync.term import log

START_PAUSE: Final = 1.0
"""Seconds between two starts of a parent."""
CAPABILITIES: Final = {
    "KILL": 5, "SETGID": 6, "SETUID": 7, "NET_ADMIN": 12, "SYS_PTRACE": 19, "SYS_ADMIN": 21,
}  # fmt: skip
"""What a parent needs, with the bit of each. Source: ``linux/capability.h``."""


class NoParent(SyncError):
    """No parent has taken the containers. The message says what the operator can do."""


def is_privileged(process_status: str) -> bool:
    """Whether a process with this text in ``/proc/PID/status`` can start a parent."""
    match = re.search(r"^CapEff:\s*([0-9a-f]+)$", process_status, re.MULTILINE)
    held = int(match[1], 16) if match else 0
    return all(held >> bit & 1 for bit in CAPABILITIES.values())


def advice(environment: Mapping[str, str], *, is_in_container: bool) -> str:
    """How to get a parent for a sync that cannot start one."""
    if is_in_container:
        return (
            "start the service lictor-proxy of deploy/lictor.yml, with"
            " `docker compose up --build --detach`, or read its log"
        )
    if "INVOCATION_ID" in environment:  # systemd sets it
        return (
            "run `lictor install`, which adds the unit lictor-sync-proxy, or read that unit's log"
        )
    return "run the sync as root, or run `lictor sync proxy` as root with the same -data-dir"


class ParentLink:
    """The parent of ``data_dir``. ``now`` is a monotonic clock."""

    def __init__(self, data_dir: Path, now: Callable[[], float], *, can_start: bool) -> None:
        self._data_dir, self._now, self._can_start = data_dir, now, can_start
        self._child: subprocess.Popen[bytes] | None = None
        self._started = -inf

    def exchange(self, desired: Desired, *, is_in_container: bool) -> Status:
        """Have ``desired`` applied, and renew the hold. Raises NoParent."""
        if self._child is not None and (code := self._child.poll()) is not None:
            log.warning("the proxy's parent ended", code=code)
            self._child = None
        try:
            return control.exchange(self._data_dir, desired)
        except (FileNotFoundError, ConnectionRefusedError) as error:
            if not self._can_start:
                cure = advice(os.environ, is_in_container=is_in_container)
                raise NoParent(f"the mesh's proxy does not run: {cure}") from error
            self._start()
            raise NoParent("the mesh's proxy has not started: read the sync's log") from error
        except OSError as error:
            raise NoParent(f"cannot reach the mesh's proxy in {self._data_dir}: {error}") from error

    def renew_hold(self) -> None:
        """Only renew the hold. Any thread may call this."""
        with suppress(OSError):  # the next exchange reports it
            control.renew_hold(self._data_dir)

    def _start(self) -> None:
        if self._child is not None or self._now() < self._started + START_PAUSE:
            return
        self._started = self._now()
        try:
            self._child = control.start_parent(self._data_dir)
        except OSError as error:
            raise NoParent(f"cannot start the mesh's proxy: {error}") from error
        log.info("started the proxy's parent", pid=self._child.pid)
