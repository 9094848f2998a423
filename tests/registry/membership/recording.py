"""Writes ``packets.json``: what real Serf agents and our pools sent in one life together.

``PYTHONPATH=src:tests python tests/registry/membership/recording.py`` needs Debian's ``serf``.
"""

from __future__ import annotations

import asyncio
import base64
import json
import tempfile
from pathlib import Path

from support.polling import eventually
from support.serf_cluster import KEY, TIMEOUT, MixedSerfPool, all_acknowledge

from lictor.registry.membership.driver import Driver
from lictor.registry.membership.streams import StreamReader

FILE = Path(__file__).with_name("packets.json")
MAX_PACKETS = 24
"""Packets kept of each kind and pool."""


class Recorder:
    """Takes down whatever arrives at our pools."""

    def __init__(self) -> None:
        self.datagrams: dict[str, list[bytes]] = {}
        self.streams: dict[int, bytearray] = {}
        self._receive, self._feed = Driver.receive_packet, StreamReader.feed

    def __enter__(self) -> Recorder:
        def receive(driver, datagram, source):
            # by what is inside, so that pings do not crowd out the rest
            content = driver._codec.open(datagram)
            kinds = "-".join(str(each[0]) for each in content[:3])
            kept = self.datagrams.setdefault(kinds, [])
            if len(kept) < 2:
                kept.append(datagram)
            self._receive(driver, datagram, source)

        def feed(reader, content):
            self.streams.setdefault(id(reader), bytearray()).extend(content)
            return self._feed(reader, content)

        Driver.receive_packet, StreamReader.feed = receive, feed
        return self

    def __exit__(self, *_: object) -> None:
        Driver.receive_packet, StreamReader.feed = self._receive, self._feed


async def record(key: bytes | None) -> dict[str, list[str]]:
    with tempfile.TemporaryDirectory() as directory, Recorder() as recorder:
        cluster = MixedSerfPool(Path(directory), key)
        try:
            await cluster.form()
            s0, s1, s2 = cluster.serfs
            await s0.run("event", "deploy", "payload")
            await eventually(lambda: all_acknowledge(s1), within=TIMEOUT)
            await s0.run("tags", "-set", "who=changed")
            await asyncio.sleep(3)
            await s2.run("leave")
            s1.end()
            await asyncio.sleep(12)
        finally:
            await cluster.end()
    datagrams = sorted({each for kept in recorder.datagrams.values() for each in kept}, key=len)
    step = max(1, len(datagrams) // MAX_PACKETS)
    streams = sorted({bytes(each) for each in recorder.streams.values()}, key=len)
    return {
        "datagrams": [base64.b64encode(each).decode() for each in datagrams[::step]],
        "streams": [
            base64.b64encode(each).decode() for each in streams[:: max(1, len(streams) // 8)]
        ],
    }


async def main() -> None:
    found = {"plain": await record(None), "encrypted": await record(KEY)}
    FILE.write_text(json.dumps({"key": base64.b64encode(KEY).decode(), **found}, indent=1) + "\n")
    for name, each in found.items():
        print(name, {kind: len(packets) for kind, packets in each.items()})


if __name__ == "__main__":
    asyncio.run(main())
