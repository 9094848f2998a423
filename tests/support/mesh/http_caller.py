"""A simulated worker whose application makes HTTP requests to an upstream."""

from msgspec import convert

from lictor.connect.discovery.chain import Chain, ChainResolver, Node, Target
from lictor.connect.proxycfg.snapshot import Cluster

from .authority import authority, uri
from .worker import LOCAL, WorkerHarness, endpoint, snapshot, upstream

ONE, TWO, THREE = (endpoint(port) for port in (1, 2, 3))
FINE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def get(path="/", *lines, method="GET"):
    return "\r\n".join([f"{method} {path} HTTP/1.1", "Host: cache", *lines, "", ""]).encode()


class Calling:
    """The application of ``web``, and sidecars of ``cache`` at some endpoints."""

    def __init__(self, *endpoints, present=None, together=None, **changes):
        self.callers = {}
        news = upstream(*endpoints, protocol="http", **changes)
        leaf = authority().leaf(uri("web"))
        changed = snapshot(leaf, service="web", public=None, upstreams=(news,))
        self.world = WorkerHarness(changed, together=together)
        for one in endpoints if present is None else present:
            self.callers[one] = self.world.sidecar(one, authority().leaf(uri("cache")))

    def open(self):
        return self.world.io.call(LOCAL)

    def settle(self, rounds=6):
        for _ in range(rounds):
            for peers in self.callers.values():
                for peer in list(peers):
                    if not peer.end.was_reset:
                        peer.pump(1)
            self.world.settle()

    def ask(self, app, raw=None, answer=FINE):
        """What the application gets; and which endpoints were asked."""
        app.send(raw or get())
        self.settle()
        requests = []
        for one, peers in self.callers.items():
            for peer in peers:
                if peer.received:
                    requests.append((one, peer.received))
                    peer.received = b""
                    peer.send(answer)
        self.world.settle()
        return app.read(), requests


def resolver(name):
    return Node(
        type="resolver", name=name, resolver=ChainResolver(connect_timeout="5s", target=name)
    )


def target(subset):
    names = {"ID": subset, "Name": subset, "SNI": "", "Service": "cache", "ServiceSubset": subset}
    rest = {"Namespace": "default", "Datacenter": "dc1", "MeshGateway": {}, "Subset": {}}
    return convert(names | rest, Target)


def chain(start, **nodes):
    return Chain(
        service_name="cache",
        namespace="default",
        datacenter="dc1",
        protocol="http",
        start_node=start,
        nodes={"one": resolver("one"), "two": resolver("two"), **nodes},
        targets={name: target(name) for name in ("one", "two")},
    )


CLUSTERS = {
    "one": Cluster(name="one", sni="", endpoints=(ONE,)),
    "two": Cluster(name="two", sni="", endpoints=(TWO,)),
}
