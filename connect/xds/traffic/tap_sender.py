"""Sends the requests that one Envoy has collected for taps to the leader."""

from __future__ import annotations

import structlog

from lictor.connect.traffic.tap import Tap, TapAssignment, TapBatch, TapBuffer, TapReport
from lictor.connect.traffic.tap_forwarder import SEND_TIMEOUT, TapForwarder
from lictor.connect.xds.local_agent import LocalAgent
from lictor.registry.errors import RegistryError
from lictor.registry.model.operator.mesh import FeedTaps
from lictor.registry.rpc.timeouts import within

log = structlog.get_logger("xds")


class TapSender:
    """The forwarder of one proxy, with the token that it has at present."""

    def __init__(self, agent: LocalAgent, buffer: TapBuffer) -> None:
        self._agent = agent
        self._buffer = buffer
        self.token = ""
        runtime = agent.runtime
        self.forwarder = TapForwarder(runtime.clock, runtime.rng, self._collect, self._send)

    async def _collect(self, taps: tuple[Tap, ...]) -> tuple[TapBatch, ...]:
        return self._buffer.collect(taps)

    async def _send(self, report: TapReport) -> TapAssignment | None:
        call = self._agent.backend(self.token).operate(FeedTaps(report))
        try:
            taps: TapAssignment = await within(
                self._agent.runtime.clock, SEND_TIMEOUT, call, peer="the leader"
            )
        except RegistryError as error:
            log.debug("tapped requests not sent", proxy=report.proxy_id, error=str(error))
            return None
        return taps
