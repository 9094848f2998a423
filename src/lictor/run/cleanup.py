"""Deregisters an instance whose ``lictor run`` was killed, and ends its login.

A shell waits for the end of a pipe, which costs almost no memory, and then runs this module.
If the shell is killed too, as in a container, the registration's heartbeat expires.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.client.core.login import log_out
from lictor.client.core.registration import deregister
from lictor.connect.sidecar.options import AgentAddress
from lictor.process.interpreter import python_command
from lictor.runtime.linux.memfd import memory_file
from lictor.runtime.system import system_runtime

from .agent import AgentLink

SCRIPT: Final = 'trap "" HUP INT TERM; read -r line || exec "$@"'

log = structlog.get_logger("run")


@contextmanager
def cleaned_up_if_killed(
    address: AgentAddress, service_id: str, *, has_login: bool
) -> Iterator[None]:
    """Clean up if this process dies inside the block. ``service_id`` may be empty."""
    shell = None
    with os.fdopen(memory_file("cleanup"), "w+b", buffering=0) as options:
        options.write(msgspec.json.encode((address, service_id, has_login)))
        options.seek(0)
        command = [*python_command(), "-m", __name__, str(options.fileno())]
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


async def _clean_up(address: AgentAddress, service_id: str, *, has_login: bool) -> None:
    async with AsyncExitStack() as last_first:
        agent = AgentLink(address, system_runtime(batched_udp=False))
        last_first.push_async_callback(agent.aclose)
        if has_login:
            token_file = Path(address.settings.token_file)
            last_first.callback(token_file.parent.rmdir)
            last_first.callback(token_file.unlink)
            last_first.push_async_callback(agent.driver.run, log_out())
        if service_id:
            await agent.driver.run(deregister(service_id))


def main() -> None:
    """Deregister the instance in the descriptor that the first argument names."""
    with os.fdopen(int(sys.argv[1]), "rb") as file:
        options = msgspec.json.decode(file.read(), type=tuple[AgentAddress, str, bool])
    address, service_id, has_login = options
    asyncio.run(_clean_up(address, service_id, has_login=has_login))


if __name__ == "__main__":
    main()
