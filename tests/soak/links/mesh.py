"""Connections through both proxies end if a host vanishes, but not for a pause or short outage."""

import queue
import select
import socket
import time
from contextlib import ExitStack, closing

from support import sidecars
from support.envoy import Envoy
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import Sidecar

SHORT_OUTAGE, MAX_HANG = 15, 135
LAST_BYTES = 1_000_000


class Mesh(ExitStack):
    """With one kind of proxy, a caller on ``c1`` and a service on each of ``c2`` and ``s1``."""

    def __init__(self, cluster, kind):
        super().__init__()
        self.name, self._kind, self._hosts = kind.__name__.lower(), kind, cluster.hosts
        self._ports = {"c2": free_port(), "s1": free_port()}
        self._accepted = queue.Queue()

    def start(self):
        upstreams = [
            {"DestinationName": f"{self.name}-{name}", "LocalBindPort": port}
            for name, port in self._ports.items()
        ]
        for name in self._ports:
            self._start_service(self._hosts[name], [])
        self._start_service(self._hosts["c1"], upstreams)
        for port in self._ports.values():
            self._hosts["c1"].namespace(wait_for, "a call", lambda p=port: sidecars.outcome(p))

    def _start_service(self, host, upstreams):
        name = f"{self.name}-{host.name}"
        app = self.enter_context(closing(host.namespace(sidecars.Application, self._serve)))
        sidecar = {"Checks": sidecars.ALWAYS_PASSING, "Proxy": {"Upstreams": upstreams}}
        service = {"Name": name, "Port": app.port, "Connect": {"SidecarService": sidecar}}
        host.put("/v1/agent/service/register", service)
        sidecars.intend(host, f"{self.name}-c1", name, "allow")
        proxy = self._kind(host, [f"-sidecar-for={name}"], host.directory, token=host.token)
        self.callback(proxy.kill if self._kind is Envoy else proxy.stop)
        host.namespace(proxy.start)

    def _serve(self, connection):
        if (first := connection.recv(4)) == b"hold":
            self._accepted.put(connection.dup())
        else:
            connection.sendall(first)

    def connect(self, name):
        """The caller's and the service's end of a new connection."""
        caller = self.enter_context(self._hosts["c1"].namespace(sidecars.dial, self._ports[name]))
        caller.sendall(b"hold")
        service = self.enter_context(self._accepted.get(timeout=sidecars.TIMEOUT))
        service.settimeout(sidecars.TIMEOUT)
        return caller, service


def fill(sender):
    """Send until every buffer on the way is full; return how much that was."""
    sent = 0
    while select.select((), [sender], (), 1)[1]:
        sent += sender.send(bytes(65536))
        assert sent < 1e9, "no backpressure"
    return sent


def receive(receiver, size):
    while size:
        chunk = receiver.recv(min(size, 1 << 20))
        assert chunk, "a connection between live hosts has ended"
        size -= len(chunk)


def send(ends, action):
    for end, name in ends.items():
        if name.endswith(action):
            end.sendall(b"x")


def vanished_host(cluster):
    with Mesh(cluster, Sidecar) as built_in, Mesh(cluster, Envoy) as envoy:
        ends, paused = {}, []
        for mesh in (built_in, envoy):
            mesh.start()
            for sender, receiver in (mesh.connect("s1"), reversed(mesh.connect("s1"))):
                paused.append((receiver, fill(sender)))
            caller, service = mesh.connect("s1")
            service.sendall(bytes(LAST_BYTES))
            service.setsockopt(socket.IPPROTO_TCP, socket.TCP_LINGER2, 1)
            service.close()  # its kernel forgets it, and answers the next probe with a reset
            paused.append((caller, LAST_BYTES))
            for action in ("waits", "sends", "sends late"):
                for role, end in zip(("caller", "service"), mesh.connect("c2"), strict=True):
                    ends[end] = f"{mesh.name}: the {role} {action}"

        cluster.router.isolate(cluster.hosts["c2"].ip)
        send(ends, "sends")
        time.sleep(SHORT_OUTAGE)
        cluster.router.heal()
        send(ends, ("waits", "late"))
        for end in ends:
            receive(end, 1)
        time.sleep(1)  # for the acknowledgements

        cluster.router.isolate(cluster.hosts["c2"].ip)
        began = time.monotonic()
        send(ends, "sends")
        assert not select.select(ends, (), (), 60)[0], "a connection has ended early"
        send(ends, "late")
        while ends and time.monotonic() < began + MAX_HANG:
            for end in select.select(ends, (), (), 1)[0]:
                assert sidecars.ends(end)
                print(f"{ends.pop(end)}: ended after {time.monotonic() - began:.0f} s")
        cluster.router.heal()
        for receiver, size in paused:
            receive(receiver, size)
        assert not ends, f"still open: {list(ends.values())}"
