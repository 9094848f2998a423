"""Keeps the token of a login in a private file, which every part of a run follows."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from lictor.client.core.steps import Steps
from lictor.client.errors import Refused
from lictor.connect.sidecar.options import AgentAddress
from lictor.error_codes import ErrorCode
from lictor.process.files import saving
from lictor.runtime.interfaces import Runtime

from .agent import AgentLink
from .login import Login
from .options import LoginPlan, RunFailed
from .waiting import Deadline


@asynccontextmanager
async def logged_in(
    address: AgentAddress, runtime: Runtime, plan: LoginPlan, deadline: Deadline
) -> AsyncIterator[tuple[Login, AgentAddress]]:
    """A login for the block, and ``address`` with its token file. Raises RunFailed."""

    async def send[T](steps: Steps[T], token: str) -> T:
        settings = replace(address.settings, token=token)
        async with aclosing(AgentLink(replace(address, settings=settings), runtime)) as agent:
            return await agent.driver.run(steps)

    async def attempt() -> str:
        await login.open()
        return ""

    async with AsyncExitStack() as held:
        try:
            folder = held.enter_context(tempfile.TemporaryDirectory(prefix="lictor-run-"))
            path = Path(folder, "token")
            login = Login(send, runtime.clock, partial(_store, path), plan)
            held.push_async_callback(login.close)
            await deadline.wait(attempt)
        except Refused as error:
            reason = error.body
            if error.code is ErrorCode.ACL_NOT_FOUND:
                reason += "; check that -login-method names an auth method of this datacenter"
            raise RunFailed(f"the login at {plan.method} failed: {reason}") from error
        except OSError as error:
            raise RunFailed(f"cannot store the login's token; set TMPDIR: {error}") from error
        yield login, replace(address, settings=replace(address.settings, token_file=str(path)))


def _store(path: Path, secret: str) -> None:
    with saving(path) as file:
        file.write(secret.encode())
