"""A container without labels that keeps calling Redis's port at some addresses of the example."""

from __future__ import annotations

import time

from containers.example import EXTRA, OWN_SUBNET, ExampleStory, remove_extras
from containers.labels import docker
from containers.stack import PROJECT
from containers.story import expect

ADDRESSES = [f"10.86.0.{number}" for number in range(10, 20)]
"""The example's Redis has the first."""
REDIS = f"{PROJECT}-redis-1"
CLOSE_SECONDS = REPORT_SECONDS = 15.0
MISSES = 6
"""Failed calls in a row that show a closed port. Together they outlast a repeated ARP request."""
PROBE = """
import os, socket, sys, threading, time
def probe(address):
    for _ in range(3000):
        began = time.time()
        with socket.socket() as one:
            one.settimeout(0.3)
            error = one.connect_ex((address, 6379))
        os.write(1, f"{address} {began} {error}\\n".encode())
        time.sleep(max(0, began + 0.3 - time.time()))
for address in sys.argv[1:]:
    threading.Thread(target=probe, args=[address]).start()
"""


class NeighborStory(ExampleStory):
    """The example with that neighbor. Once a port was seen closed, no call may get in again."""

    def play(self) -> None:
        """Start the example, and play the :meth:`scenes`."""
        self.addresses = {REDIS: ADDRESSES[0]}
        self.closed_since: dict[str, float] = {}
        redis = {"networks": {"default": {"ipv4_address": ADDRESSES[0]}}}
        self.stack.override({"services": {"redis": redis}, "networks": {"default": OWN_SUBNET}})
        with self.steps("up, with a neighbor that calls all the time"):
            self.stack.up()
            self.until("traffic", self.is_meshed)
        try:
            self.neighbor = self.run("--detach", code=PROBE, words=ADDRESSES).strip()
            self.until_closed(REDIS)
            self.scenes()
            self.expect_no_entry()
        finally:
            remove_extras()

    def scenes(self) -> None:
        """What happens while the neighbor calls."""
        raise NotImplementedError

    def start_redis(self, name: str, *flags: str, image: str = "") -> str:
        """Start a labelled Redis at the next address, and return the container's name."""
        container = f"{PROJECT}-{name}"
        address = self.addresses[container] = ADDRESSES[len(self.addresses)]
        docker(
            *("run", "--detach", f"--name={container}", f"--label={EXTRA}"),
            *(f"--network={PROJECT}_default", f"--ip={address}", "--label=lictor.mesh=tcp"),
            *(*flags, image or self.redis_image()),
        )
        return container

    def redis_image(self) -> str:
        """The image of the example's Redis."""
        return docker("inspect", "--format={{.Config.Image}}", REDIS).strip()

    def until_closed(self, container: str) -> None:
        """Wait until Redis answers inside the container, and the neighbor's calls fail."""
        self.until("Redis", lambda: "PONG" in docker("exec", container, "redis-cli", "ping"))
        began = time.time()

        def is_closed() -> bool:
            last = self.calls(container, began)[-MISSES:]
            return len(last) == MISSES and not any(got_in for _, got_in in last)

        self.until(f"{container} is closed", is_closed, seconds=CLOSE_SECONDS)
        entries = [at for at, got_in in self.calls(container, began) if got_in]
        self.closed_since.setdefault(container, max(entries, default=began))

    def expect_no_entry(self) -> None:
        """The neighbor still calls, and has got into no container since that was closed."""
        now = time.time()
        for container, since in self.closed_since.items():
            self.until("a call", lambda it=container: bool(self.calls(it, now)), interval=0.1)
            entries = [at - since for at, got_in in self.calls(container, since) if got_in]
            expect(not entries, f"{container} stays closed; calls got in after {entries} s")

    def calls(self, container: str, after: float) -> list[tuple[float, bool]]:
        """When each later call to the container began, and whether it got in."""
        rows = map(str.split, docker("logs", f"--since={after:.3f}", self.neighbor).splitlines())
        return [
            (float(at), error == "0")
            for address, at, error in rows
            if address == self.addresses[container] and float(at) > after
        ]
