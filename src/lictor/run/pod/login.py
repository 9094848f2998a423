"""The token of one pod, for which the node proxy logs in with its own Kubernetes token."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from contextlib import aclosing, suppress
from pathlib import Path
from typing import NoReturn

from msgspec.structs import replace

from lictor.client.core.steps import Steps
from lictor.connect.records import POD_NAME
from lictor.connect.sidecar.options import AgentAddress
from lictor.connect.units.model import BEARER_PATH, LOGINS_PATH, Unit
from lictor.process.files import saving
from lictor.run.agent import AgentLink, socket_address
from lictor.run.login import Login
from lictor.run.options import LoginPlan
from lictor.runtime.interfaces import Runtime
from lictor.sync.pods.names import AUTH_METHOD, UID_META


class PodLogin:
    """Keeps the token of ``unit`` in the file ``name``, where its Envoy and a later proxy find it.

    ``agent`` is the path of the agent's socket. Methods raise ClientError or OSError.
    """

    def __init__(self, agent: str, runtime: Runtime, unit: Unit, name: str) -> None:
        assert unit.pod is not None
        self._runtime, self._path = runtime, Path(LOGINS_PATH, name)
        self._anonymous = socket_address(agent)
        self.address: AgentAddress = socket_address(agent, str(self._path))
        meta = {"pod": unit.meta[POD_NAME], "namespace": unit.pod.namespace, UID_META: unit.pod.uid}
        plan = LoginPlan(method=AUTH_METHOD, bearer_token_file=BEARER_PATH, meta=meta)
        self._login = Login(self._send, runtime.clock, self._store, plan)

    async def open(self) -> None:
        """Log in, unless a proxy that has crashed left a token: the servers may be down."""
        try:
            self._login.resume(self._path.read_text())
        except FileNotFoundError:
            await self._login.open()

    async def keep_renewed(
        self, move: Callable[[], Awaitable[None]], on_renewal: Callable[[Exception | None], None]
    ) -> NoReturn:
        """See :meth:`Login.keep_renewed`, and :attr:`Login.on_renewal`."""
        self._login.on_renewal = on_renewal
        await self._login.keep_renewed(move)

    async def close(self) -> None:
        """Log out."""
        self._path.unlink(missing_ok=True)
        await self._login.close()

    async def _send[T](self, steps: Steps[T], token: str) -> T:
        address = replace(self._anonymous, settings=replace(self._anonymous.settings, token=token))
        async with aclosing(AgentLink(address, self._runtime)) as agent:
            return await agent.driver.run(steps)

    def _store(self, secret: str) -> None:
        with saving(self._path, mode=0o644) as file:  # only root can enter the folder's ancestors
            file.write(secret.encode())


def remove_other_logins(containers: Container[str]) -> None:
    """Remove the files of the pods that have ended while no proxy ran."""
    for path in Path(LOGINS_PATH).iterdir():
        if path.name.partition("-")[0] not in containers:
            with suppress(FileNotFoundError):
                path.unlink()
