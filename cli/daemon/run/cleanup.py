"""Deregisters an instance whose ``lictor run`` was killed.

A shell waits for the end of a pipe, which costs almost no memory, and then runs this module.
If the shell is killed too, as in a container, the registration's heartbeat expires.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import aclosing, contextmanager
from typing import Final

import msgspec
import structlog

from lictor.cli.daemon.proxy.options import AgentAddress
from lictor.client.core.registration import deregister
from lictor.runtime.linux.memfd import memory_file

from .agent import AgentLink

SCRIPT: Final = 'trap "" HUP INT TERM; read -r line || exec "$@"'

log = structlog.get_logger("run")


@contextmanager
def deregistered_if_killed(address: AgentAddress, service_id: str) -> Iterator[None]:
    """Have ``service_id`` deregistered if this process dies inside the block."""
    shell = None
    with os.fdopen(memory_file("cleanup"), "w+b", buffering=0) as options:
        options.write(msgspec.json.encode((address, service_id)))
        options.seek(0)
        command = [sys.executable, "-P", "-m", __name__, str(options.fileno())]
        try:
            shell = subprocess.Popen(  # noqa: S603 - our own script and interpreter
                ["/bin/sh", "-c", SCRIPT, "lictor-run-cleanup", *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[options.fileno()],
                start_new_session=True,
            )
        except OSError as error:
            log.warning("after a kill, the registration stays until it expires", error=str(error))
    try:
        yield
    finally:
        if shell is not None:
            shell.communicate(b"\n")


async def _clean_up(address: AgentAddress, service_id: str) -> None:
    async with aclosing(AgentLink(address)) as agent:
        await agent.driver.run(deregister(service_id))


def main() -> None:
    """Deregister the instance in the descriptor that the first argument names."""
    with os.fdopen(int(sys.argv[1]), "rb") as file:
        options = msgspec.json.decode(file.read(), type=tuple[AgentAddress, str])
    asyncio.run(_clean_up(*options))


if __name__ == "__main__":
    main()
