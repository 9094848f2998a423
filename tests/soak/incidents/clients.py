"""The clients of an incident: a writer that records what was acknowledged, and watches."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from math import inf

WRITES = "shop/writes/"
WRITE_INTERVAL = 0.5
WAIT = 600
"""Seconds that a watch blocks: far longer than a recovery may take, so no timeout repairs one."""


@dataclass
class Write:
    """One key that is written once."""

    key: str
    sent: float
    acknowledged: float = inf


class Writer:
    """Writes new keys through random agents."""

    def __init__(self, site, rng):
        self._site = site
        self._rng = rng
        self.writes = []
        self.discarded = []
        """Spans of time whose writes an operator gave up by restoring a snapshot."""

    async def write(self, name, *, timeout=3.0):
        """Write one key through an agent; return it if that was acknowledged."""
        world = self._site.world
        write = Write(f"{WRITES}{len(self.writes)}", world.now)
        self.writes.append(write)
        with suppress(OSError):  # nothing is known of this write
            api = self._site.api(name, "shop")
            response = await api.request("PUT", f"/v1/kv/{write.key}", "1", timeout=timeout)
            if response.body == b"true":
                write.acknowledged = world.now
                return write.key
        return None

    async def run(self):
        while True:
            await self.write(self._rng.choice(self._site.names))
            await asyncio.sleep(self._rng.uniform(0, 2 * WRITE_INTERVAL))

    @property
    def acknowledged(self):
        return [each for each in self.writes if each.acknowledged < inf]

    def durable(self):
        """The writes that must be stored: acknowledged, and not overlapping a discarded span."""
        return [
            each
            for each in self.acknowledged
            if not any(each.acknowledged >= a and each.sent <= b for a, b in self.discarded)
        ]


class Watch:
    """A loop of blocking queries, as Consul's clients run it."""

    def __init__(self, api, path):
        self._api = api
        self.path = path
        self.latest = None
        """The JSON of the last successful response."""

    async def run(self, after=0.0):
        await asyncio.sleep(after)
        index = 0
        while True:
            separator = "&" if "?" in self.path else "?"
            path = f"{self.path}{separator}index={index}&wait={WAIT}s"
            try:
                response = await self._api.request("GET", path, timeout=2 * WAIT)
            except OSError:
                response = None
            if response is None or response.status != 200:
                await asyncio.sleep(2.0)
                continue
            self.latest = response.json()
            returned = int(response.headers["x-consul-index"])
            index = returned if returned >= index else 0
            await asyncio.sleep(0.1)
