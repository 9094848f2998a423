"""The two ends of a tap in a simulated cluster: a client of the stream, and a proxy."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress

import msgspec

from lictor.connect.proxy.parent.status_reporter import PATH
from lictor.connect.traffic.tap import (
    FEED_PATH,
    TAPPED_HEADER,
    TapAssignment,
    TapBuffer,
    TappedRequest,
)
from lictor.connect.traffic.tap_forwarder import SEND_TIMEOUT, TapForwarder
from lictor.connect.traffic.telemetry import REPORT_INTERVAL, ProxyReport
from support.network_client import Exchange
from support.polling import eventually


class Reader(Exchange):
    """One connection to the stream. HTTP/1.0, so that the body is not chunked."""

    @classmethod
    async def open(cls, cluster, target, token="", agent="c"):
        transport, reader = await cluster.connect(agent, cls)
        head = f"GET /v1/lictor/tap/{target} HTTP/1.0\r\nX-Consul-Token: {token}\r\n\r\n"
        transport.write(head.encode())
        reader.transport = transport
        await eventually(lambda: reader.updates or reader.closed.done())
        return reader

    @property
    def updates(self):
        return [json.loads(line) for line in re.findall(rb"(?m)^\{.*\n", self.received)]

    @property
    def requests(self):
        return [each for update in self.updates for each in update.get("Requests", ())]

    @property
    def dropped(self):
        return self.updates[-1].get("Dropped", 0)

    @property
    def states(self):
        listed = [update["Instances"] for update in self.updates if "Instances" in update]
        return {each["ID"]: each["State"] for each in listed[-1]}

    async def attached(self):
        await eventually(lambda: set(self.states.values()) == {"attached"})
        return self


async def _until_teardown(work):
    with suppress(ConnectionError):
        await work()


class Proxy:
    """The shipped buffer and forwarder, over the HTTP API of the agent ``c``."""

    def __init__(self, cluster, proxy_id, service, token=""):
        self.cluster, self.token = cluster, token
        self.status = ProxyReport(proxy_id=proxy_id, service=service, data_plane="builtin")
        self.buffer, self.sent, self.copies = TapBuffer(), 0, 1
        runtime = cluster.world.host("c").runtime
        self.forwarder = TapForwarder(runtime.clock, runtime.rng, self._collect, self._send)
        self.tasks = [
            asyncio.ensure_future(_until_teardown(each))
            for each in (self.forwarder.run, self._report)
        ]

    def serve(self, count=1, **fields):
        usual = {"time": "", "protocol": "http", "outcome": "ok"}
        for _ in range(count):
            self.buffer.offer(TappedRequest(**usual | fields))

    async def _put(self, path, record):
        body = msgspec.json.encode(record)
        return await self.cluster.response("c", "PUT", path, body, token=self.token)

    async def _report(self):
        while True:
            if TAPPED_HEADER.lower() in (await self._put(PATH, self.status)).headers:
                self.forwarder.wake(self.status)
            await asyncio.sleep(REPORT_INTERVAL)

    async def _collect(self, taps):
        return self.buffer.collect(taps)

    async def _send(self, report):
        self.sent += 1
        responses = []
        with suppress(TimeoutError):
            async with asyncio.timeout(SEND_TIMEOUT):
                responses = [await self._put(FEED_PATH, report) for _ in range(self.copies)]
        if responses and responses[-1].status == 200:
            return msgspec.json.decode(responses[-1].body, type=TapAssignment)
        return None
