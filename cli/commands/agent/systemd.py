"""``lictor systemd``: what the agent's units run to reload it and to prepare its stop."""

from __future__ import annotations

import os
import socket
import subprocess
from typing import Final

from lictor.cli.commands.base import Group
from lictor.cli.console.flags import TEXT, flag
from lictor.process.control import DONE, SOCKET_VARIABLE, Request
from lictor.process.errors import Failure
from lictor.runtime.os_text import os_reason

REBOOT_TARGETS: Final = ("reboot.target", "kexec.target", "soft-reboot.target")
RELOAD_TIMEOUT: Final = 120.0
STOP_TIMEOUT: Final = 25.0
"""Seconds to wait for the agent's response."""

systemd = Group(
    "systemd",
    help="""
    Commands that the agent's systemd units run. By hand, use systemctl.

    They reach the agent at the socket that LICTOR_CONTROL_SOCKET names.

    $ lictor systemd reload
    """,
)


@systemd.command("reload", summary="Reload the agent's configuration, and wait for the result")
def reload() -> None:
    """Reloads the agent's configuration, and fails if the agent refuses it.

    $ lictor systemd reload
    """
    if not _send(_socket_path(), Request.RELOAD, timeout=RELOAD_TIMEOUT):
        raise Failure("Error: no agent has the control socket. If its unit is new, restart it.")


@systemd.command("prepare-stop", summary="Notify the agent of a restart or a shutdown")
@flag("-unit", TEXT, "The agent's unit. Without it, only a shutdown is reported.", default="")
def prepare_stop(unit: str) -> None:
    """Notifies the agent if systemd is restarting it or shutting the host down.

    Before a restart, the agent asks the servers to keep its services in discovery.
    Before a shutdown, it withdraws them. Otherwise nothing happens.

    $ lictor systemd prepare-stop -unit=lictor.service
    """
    path = _socket_path()
    if request := planned_stop(_list_jobs(), unit):
        _send(path, request, timeout=STOP_TIMEOUT)


def planned_stop(listing: str, unit: str) -> Request | None:
    """Why ``unit`` stops, given systemd's jobs as lines of ID, unit, type and state."""
    jobs = {tuple(line.split()[1:3]) for line in listing.splitlines()}
    if any((target, "start") in jobs for target in REBOOT_TARGETS):
        return Request.REBOOT
    if ("shutdown.target", "start") in jobs:
        return Request.POWEROFF
    return Request.RESTART if (unit, "restart") in jobs else None


def _list_jobs() -> str:
    command = ("systemctl", "list-jobs", "--full", "--no-legend")
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
    if done.returncode:
        raise Failure(f"Error listing systemd's jobs: {done.stderr.strip()}")
    return done.stdout


def _socket_path() -> str:
    if not (path := os.environ.get(SOCKET_VARIABLE)):
        raise Failure(f"Error: {SOCKET_VARIABLE} is not set. Outside a unit, use systemctl.")
    return path


def _send(path: str, request: Request, *, timeout: float) -> bool:
    """Have ``request`` carried out; return False if no agent listens. Raises Failure."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout)
            connection.connect(path)
            connection.sendall(f"{request}\n".encode())
            with connection.makefile(encoding="utf-8", errors="replace") as stream:
                response = stream.read()
    except FileNotFoundError, ConnectionRefusedError:
        return False
    except OSError as error:
        raise Failure(f"Error reaching the agent at {path}: {os_reason(error)}") from error
    if response != DONE:
        raise Failure(f"Error: {response or 'the agent did not respond; its log says why'}")
    return True
