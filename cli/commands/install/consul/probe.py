"""A program that tries the agent's start-up steps while Consul still runs on the host.

``rehearsal.py`` runs the program in a temporary systemd unit. The program reads a :class:`Probe`
from standard input, prints each problem, and exits with 1 if there is any.
"""

from __future__ import annotations

import errno
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import msgspec

from lictor.cli.commands.install.preview import bind_errors
from lictor.daemon.host_env import load_on_host
from lictor.daemon.preflight import check_host
from lictor.process.terminal import echo
from lictor.registry.config import AgentConfig, InvalidConfig


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's program and configuration to try, and facts about the running Consul process."""

    program: str
    paths: tuple[str, ...]
    fragments: tuple[str, ...]
    ports: frozenset[int]
    """The ports on which Consul listens. They become free when Consul stops."""
    variables: frozenset[str]
    """The names of Consul's environment variables."""


def problems(probe: Probe) -> Iterator[str]:
    """Yield each reason why the agent could not start with this process's user and sandbox."""
    try:
        subprocess.run([probe.program, "version"], stdout=subprocess.DEVNULL, check=True)  # noqa: S603
        import_module("lictor.daemon.main")
        socket.socket(socket.AF_UNIX).close()  # the agent tells systemd that it is ready
        config = load_on_host(paths=list(map(Path, probe.paths)), fragments=probe.fragments).config
        check_host(config)
    except (InvalidConfig, OSError, ImportError, subprocess.CalledProcessError) as error:
        yield str(error)
        return
    for address, protocol, refusal in bind_errors(config, as_server=config.server):
        if not (refusal.errno == errno.EADDRINUSE and address.port in probe.ports):
            yield f"cannot listen on {address.text} ({protocol}): {refusal.strerror}"
    for setting, path in _written_files(config):
        folder = Path(path) if path.endswith("/") else Path(path).parent
        if not os.access(folder, os.W_OK | os.X_OK):
            yield f"cannot create a file in {folder}, for {setting}"


def _written_files(config: AgentConfig) -> list[tuple[str, str]]:
    sockets = (it for it in (*config.listeners.http, *config.listeners.https) if it.is_unix)
    files = [("addresses", it.host) for it in sockets]
    files += [("pid_file", config.pid_file), ("log_file", config.log_file)]
    return [each for each in files if each[1]]


def main() -> int:
    """Print the problems and return 1, or else print any warnings and return 0."""
    probe = msgspec.json.decode(sys.stdin.buffer.read(), type=Probe)
    if found := list(problems(probe)):
        echo(*found)
        return 1
    if lacking := sorted(probe.variables - os.environ.keys()):
        echo(f"a script gave Consul these variables, which Lictor will lack: {', '.join(lacking)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
