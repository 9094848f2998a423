"""A router between network namespaces, with delay, loss, a limited rate and silent drops.

It copies packets between TUN devices, because not every kernel has netem.
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import socket
import struct
import threading
import time
from typing import NamedTuple

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
MAX_QUEUE_TIME = 0.1
"""A packet that would wait longer for its host's link is dropped."""


class Link(NamedTuple):
    """The quality of the path between any two hosts."""

    round_trip_ms: float = 0
    loss_percent: float = 0
    """In each direction."""
    mbit: float = float("inf")
    """What a host can send in a second, to all others together."""


class Router:
    """Connects the ``Namespace`` of each IPv4 address in ``hosts``, which share a /24."""

    def __init__(self, hosts):
        self.link = Link()
        self.dropped = set()
        """The pairs of source and destination address whose packets vanish."""
        self._devices = {address: _attach(host, address) for address, host in hosts.items()}
        self._busy_until = dict.fromkeys(self._devices.values(), 0.0)
        self._in_flight, self._order = [], itertools.count()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def isolate(self, address):
        """Drop all packets from and to ``address``."""
        for other in self._devices:
            self.dropped |= {(address, other), (other, address)}

    def heal(self):
        self.dropped = set()

    def close(self):
        self._is_closed = True
        self._thread.join()
        for device in self._devices.values():
            os.close(device)

    def _run(self):
        devices, in_flight = list(self._devices.values()), self._in_flight
        while not self._is_closed:
            timeout = max(in_flight[0][0] - time.monotonic(), 0) if in_flight else 0.2
            for device in select.select(devices, (), (), timeout)[0]:
                self._route(device, os.read(device, 2048))
            while in_flight and in_flight[0][0] <= time.monotonic():
                os.write(*heapq.heappop(in_flight)[2:])

    def _route(self, device, packet):
        link, now = self.link, time.monotonic()
        path = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
        if packet[0] >> 4 != 4 or path[1] not in self._devices or path in self.dropped:
            return
        sent = max(now, self._busy_until[device]) + len(packet) * 8 / (link.mbit * 1e6)
        if sent > now + MAX_QUEUE_TIME:
            return
        self._busy_until[device] = sent
        if random.random() * 100 >= link.loss_percent:
            due = sent + link.round_trip_ms / 2000
            heapq.heappush(
                self._in_flight, (due, next(self._order), self._devices[path[1]], packet)
            )


def _attach(host, address):
    device = host(os.open, "/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN | IFF_NO_PI))
    host.run(f"ip address add {address}/32 dev eth0")
    host.run("ip link set eth0 txqueuelen 10000 up")
    # the default of most hosts; BBR would hardly notice loss
    host.run(f"ip route add {address.rpartition('.')[0]}.0/24 dev eth0 congctl cubic")
    return device
