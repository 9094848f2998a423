"""Containers that keep calling Redis's port, and what they have logged."""

from __future__ import annotations

import time
from itertools import pairwise

from support.polling import wait_for

from containers.example import EXTRA
from containers.labels import docker
from containers.projects import python_image
from containers.story import expect

DIAL = """
import collections, select, socket, sys, time
pending, poller = collections.OrderedDict(), select.epoll()
began = time.monotonic()
for count in range(1_000_000):
    call = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    call.connect_ex((sys.argv[1], 6379))
    pending[call.fileno()] = call
    poller.register(call, select.EPOLLOUT)
    for descriptor, events in poller.poll(0):
        with pending.pop(descriptor) as done:
            if events == select.EPOLLOUT:
                print("connected", time.time(), flush=True)
    if len(pending) > 100:
        pending.popitem(last=False)[1].close()
    if count % 100 == 0:
        print("dialed", time.time(), flush=True)
    began = max(began, time.monotonic() - 0.01) + 0.001
    time.sleep(max(0, began - time.monotonic()))
"""
"""Begins a connection every millisecond, and logs each hundredth attempt."""
PING = """
import os, socket, sys, threading, time
def ping(event, count):
    for _ in range(50_000):
        try:
            with socket.create_connection((sys.argv[1], 6379), 0.2) as link:
                link.settimeout(0.5 if count == 1 else 30)
                for _ in range(count):
                    link.sendall(b"PING\\r\\n")
                    if link.recv(99) != b"+PONG\\r\\n":
                        raise ConnectionResetError
                    os.write(1, f"{event} {time.time()}\\n".encode())
                    time.sleep(0.05)
        except OSError:
            os.write(1, f"{event}-failed {time.time()}\\n".encode())
            time.sleep(0.05)
threading.Thread(target=ping, args=["new", 1]).start()
ping("kept", 50_000)
"""
"""Logs each answer over a ``new`` connection, and over one that is ``kept`` until it fails."""


class Caller:
    """A container in ``network`` that runs ``code`` against ``address``."""

    def __init__(self, code: str, network: str, address: str, *flags: str) -> None:
        program = python_image(), "python3", "-c", code, address
        flags = "--detach", f"--label={EXTRA}", f"--network={network}", *flags
        self.id = docker("run", *flags, *program).strip()

    def times(self, event: str, after: float = 0.0) -> list[float]:
        """When it logged ``event``, in seconds since the Unix epoch."""
        rows = map(str.split, docker("logs", f"--since={after:.3f}", self.id).splitlines())
        return [float(at) for logged, at in rows if logged == event and float(at) > after]

    def first(self, event: str, after: float = 0.0) -> float:
        """Wait until it logs ``event``, and return the time."""
        return wait_for(event, lambda: self.times(event, after), interval=0.3)[0]

    def remove(self) -> None:
        """End the container."""
        docker("rm", "--force", self.id)


class Dialer(Caller):
    """An unlabelled neighbor that dials ``address`` every millisecond, once this has returned."""

    def __init__(self, network: str, address: str) -> None:
        super().__init__(DIAL, network, address)
        self.first("dialed")

    def expect_no_connection(self) -> int:
        """Check that the neighbor still dials and has never got in; return its attempts."""
        self.first("dialed", time.time())
        entries = self.times("connected")
        expect(not entries, f"no connection, and not {len(entries)} from {entries[:1]} on")
        return 100 * len(self.times("dialed"))


class Pinger(Caller):
    """A labelled container that asks Redis at ``address`` twenty times a second."""

    def __init__(self, network: str, address: str) -> None:
        labels = "--label=lictor.mesh=tcp", "--label=lictor.service=pinger"
        super().__init__(PING, network, address, *labels)

    def longest_pause(self, after: float) -> float:
        """Wait until new connections work, and return the most seconds between two answers."""
        self.first("new", time.time() + 1)
        return max(end - start for start, end in pairwise([after, *self.times("new", after)]))
