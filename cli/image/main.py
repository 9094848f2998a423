"""Prepares a container's folders, drops root, and runs the command.

The image installs this as ``lictor-entrypoint``, and also as ``lictor`` and ``consul``, so a
script or a replaced entry point takes the same path. Only the replacement for Consul's image
changes users and owners, and runs the command under the name ``consul``.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from pathlib import Path
from typing import Final

from lictor.process.errors import Failure
from lictor.process.terminal import echo

from . import users
from .folders import PROGRAMS, READ, WRITE, Folders, owner_of, require_writable
from .mounts import Mounts

NAMES: Final = ("lictor", "consul")

INIT: Final = ("/usr/bin/dumb-init", "--single-child", "--")
"""Reaps what script checks leave behind, and passes signals to its child alone."""

FILE_COMMANDS: Final = frozenset({"debug", "login", "snapshot", "tls"})
"""Scripts for Consul's image run these as root, to write to folders that only root can."""


def main(root: Path = Path("/")) -> None:
    """Replace this process with the container's command."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # process 1 ignores it
    try:
        command = _prepare(root, Path(sys.argv[0]).name, sys.argv[1:])
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and exec keeps that
            signal.signal(number, signal.SIG_DFL)
        os.execvp(command[0], command)  # noqa: S606 - the container's own command
    except Failure as failure:
        sys.exit(failure.message)
    except OSError as error:
        sys.exit(f"==> Cannot start the container's command: {error}")


def _prepare(root: Path, called: str, words: list[str]) -> list[str]:
    env, is_entry = os.environ, called not in NAMES
    folders = Folders(root, env, Mounts(os.fsdecode(Path("/proc/self/mountinfo").read_bytes())))
    program, *arguments = _command(words) if is_entry else [called, *words]
    folders.choose_working_directory([program, *arguments])
    is_ours = program in NAMES
    is_agent = is_ours and arguments[:1] == ["agent"]
    writes_files = called == "consul" and not FILE_COMMANDS.isdisjoint(arguments[:1])
    # The key of a certificate is for an agent, which could not read it if it were root's.
    makes_key = writes_files and arguments[:2] == ["tls", "cert"] and users.can_switch()
    keeps_user = (writes_files and not makes_key) or not folders.replaces_consul
    switches = not keeps_user and users.choose_user(users.current_user(), env, ()) is not None
    if switches:
        users.require_right_to_switch()

    if (is_entry or is_agent) and (local_config := env.get("CONSUL_LOCAL_CONFIG")):
        folders.save_local_config(local_config)
    data = None
    if is_agent:
        from .agent import plan_agent  # slow to import, and a health check needs none of it

        names_program = not is_entry or words[:1] not in ([], ["agent"])
        given = arguments[1:] if words else None
        arguments[1:], data = plan_agent(given, folders, env, names_program=names_program)

    name = program if folders.replaces_consul else "lictor"
    command = [str(root / PROGRAMS / name) if is_ours else program, *arguments]
    if os.getpid() == 1:
        command = [*INIT, *command]
    user = users.choose_user(users.current_user(), env, folders.owners(data or folders.data))
    if keeps_user or user is None:
        return _agent_as_current_user(command, folders, data) if is_agent else command

    if is_entry or is_agent:
        _hand_over_folders(folders, user, data, is_script=not is_ours)
    users.hand_over_streams(user)
    if env.get("HOME") == "/root":
        env["HOME"] = str(folders.home)
    return [*users.switch_command(user, env, is_script=makes_key or not is_ours), *command]


def _agent_as_current_user(command: list[str], folders: Folders, data: Path | None) -> list[str]:
    if data:
        require_writable(data)
    if os.geteuid() == 0:
        echo("==> The agent runs as root, as the container's settings ask.", err=True)
    elif folders.replaces_consul and users.file_access("CapAmb"):
        return [*users.WITHOUT_FILE_ACCESS, *command]
    return command


def _hand_over_folders(
    folders: Folders, user: users.User, data: Path | None, *, is_script: bool
) -> None:
    """A script may write a configuration, and then start an agent when root is already dropped."""
    if os.environ.get("CONSUL_LOCAL_CONFIG") and owner_of(folders.local_config) != user.uid:
        os.lchown(folders.local_config, *user)
    folders.take_over(folders.config, user, WRITE if is_script else READ)
    if data:
        folders.take_over_data(data, user)
    elif is_script:
        folders.take_over(folders.data, user, WRITE)


def _command(words: list[str]) -> list[str]:
    """The entry point's arguments, starting with a program."""
    from lictor.cli.main import COMMANDS

    first, *rest = words or ["agent"]
    if first == "agent":  # under this name it retries -join: containers start in any order
        return ["consul", first, *rest]
    if first in NAMES or first.endswith(tuple(f"/bin/{name}" for name in NAMES)):
        return [Path(first).name, *rest]
    # A command of Lictor's goes before a program of the same name, such as `watch`.
    if first not in COMMANDS and ("/" in first or shutil.which(first)):
        return words
    return ["lictor", first, *rest]
