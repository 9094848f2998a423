"""``-protocol``: declares the service's protocol, unless its ``service-defaults`` has one."""

from __future__ import annotations

import json
from typing import Any, Final

import structlog

from lictor.client.errors import AgentError, NotFound, PermissionDenied, Unreachable
from lictor.connect.proxycfg.agent_api import ALLOW_LAST_KNOWN
from lictor.error_codes import ErrorCode
from lictor.runtime.interfaces import Clock

from .agent import AgentLink
from .options import RunFailed
from .waiting import Deadline

KIND: Final = "service-defaults"
RETRY_INTERVAL: Final = 10.0
OUTAGE: Final = frozenset(
    {ErrorCode.NO_LEADER, ErrorCode.NO_SERVERS, ErrorCode.UNAVAILABLE, ErrorCode.OVERLOADED}
    | {ErrorCode.DATACENTER_UNREACHABLE, ErrorCode.TOKEN_UNRESOLVED}
)
"""The status does not tell: a refused entry gets 500 too."""

log = structlog.get_logger("run")


class Declaration:
    """That ``service`` speaks ``protocol``, as the user's ``setting`` says."""

    def __init__(
        self, agent: AgentLink, service: str, protocol: str, *, setting: str = "-protocol"
    ) -> None:
        self._setting = setting
        self._agent = agent
        self._service = service
        self._protocol = protocol
        self._entry = f"{KIND}/{service}"

    async def make(self, deadline: Deadline) -> bool:
        """Return False if the servers are down, which must not stop a start. Raises RunFailed."""
        is_outage = False

        async def attempt() -> str:
            nonlocal is_outage
            try:
                return await self._attempt()
            except AgentError as error:
                if not isinstance(error, Unreachable) and error.code not in OUTAGE:
                    raise RunFailed(self._explain(error)) from error
                log.warning("the protocol is declared once the servers respond", error=str(error))
                is_outage = True
                return ""

        await deadline.wait(attempt)
        return not is_outage

    async def make_after_outage(self, clock: Clock) -> None:
        """Try until the servers respond. A refusal does not stop a program that is serving."""
        try:
            while not await self.make(Deadline(clock, 0)):
                await clock.sleep(RETRY_INTERVAL)
        except RunFailed as error:
            log.error("the protocol is not declared", error=str(error))  # noqa: TRY400

    async def _attempt(self) -> str:
        entry = await self._read()
        if declared := entry.get("Protocol"):
            if declared == self._protocol:
                return ""
            raise RunFailed(
                f"{self._setting}={self._protocol} differs from {declared}, the protocol in"
                f" {self._entry}; change one of the two"
            )
        if "ModifyIndex" in entry and await self._is_applied():
            chain = await self._agent.get(f"/v1/discovery-chain/{self._service}")
            if chain["Chain"]["Protocol"] == self._protocol:  # that of proxy-defaults
                return ""
            raise RunFailed(
                f"lictor apply manages {self._entry}, and would undo {self._setting}; add"
                f' Protocol = "{self._protocol}" to its file, and apply that'
            )
        query = {"cas": str(entry.get("ModifyIndex", 0))}
        entry["Protocol"] = self._protocol
        response = await self._agent.request("PUT", "/v1/config", query, body=entry)
        if not response.value():
            return f"another write of {self._entry}"
        log.info("protocol declared", protocol=self._protocol)
        for each in json.loads(response.headers.get("x-lictor-warnings", "[]")):
            log.warning("the protocol has a warning", problem=each)
        return ""

    async def _read(self) -> dict[str, Any]:
        try:
            query = {"durations": "text", **ALLOW_LAST_KNOWN}
            return dict(await self._agent.get(f"/v1/config/{self._entry}", query))
        except NotFound:
            return {"Kind": KIND, "Name": self._service}

    async def _is_applied(self) -> bool:
        body = {"Items": [self._entry]}
        response = await self._agent.request("POST", "/v1/lictor/apply/claims", body=body)
        return bool(response.value().get("Claims"))

    def _explain(self, error: AgentError) -> str:
        advice = f'; use a token with the service identity "{self._service}", or write the entry'
        advice = advice if isinstance(error, PermissionDenied) else ""
        return f"cannot declare {self._setting} in {self._entry}: {error}{advice}"
