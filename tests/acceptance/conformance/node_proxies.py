"""The column in which node proxies carry both sides, with a token file for each service.

``v2`` has a node proxy of its own, as if on another host, because rows stop that of ``v1``. That
one also serves ``db`` and every service that a row adds.
"""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

from support.node_proxy import NodeProxy

from .mesh import BUILT_IN, Mesh

FILTERS = {
    "web": 'Proxy.DestinationServiceID == "web"',
    "v2": 'Proxy.DestinationServiceID == "v2"',
    "v1": 'Proxy.DestinationServiceID != "v2" and Service not matches "^(shop|bank)-"',
}
"""By the first instance of each node proxy. The site's own services have sidecars."""


class Served:
    """One instance of a node proxy, with the methods of a sidecar."""

    def __init__(self, proxy: NodeProxy, instance: str) -> None:
        self._proxy, self._instance = proxy, instance
        self.log_path = proxy.log_path

    @property
    def process(self):
        return self._proxy.process

    def start(self, *, seconds: float = 60.0) -> None:
        if self.process is None or self.process.poll() is not None:
            self._proxy.launch()
        self._proxy.until_ready(self._instance, seconds=seconds)

    def stop(self) -> None:
        if self._instance in FILTERS:  # a further one drains when it is deregistered
            self._proxy.stop()

    def status(self):
        return self._proxy.status_of(self._instance)

    def until_removed(self) -> None:
        def has_ended() -> bool:
            lines = self.log_path.read_text().splitlines()
            own = [each for each in lines if f"proxy={self._instance}-sidecar-proxy" in each]
            return not own or "service removed" in own[-1]

        if self.process is not None:
            self._proxy.until(has_ended, f"the end of {self._instance}")


class NodeProxies(Mesh):
    def __init__(self, site) -> None:
        super().__init__(site, caller=BUILT_IN, callee=BUILT_IN)
        self._tokens = Path(mkdtemp(dir=site.directory))
        self._running: dict[str, NodeProxy] = {}

    def add_service(self, agent: str, body: dict, stack: ExitStack) -> Served:
        name, instance = body["Name"], body.get("ID", body["Name"])
        (self._tokens / "new").write_text(self.token_of(name))
        (self._tokens / "new").replace(self._tokens / f"{name}.token")
        if instance in FILTERS:
            self._running[instance] = self._launch(agent, FILTERS[instance])
        served = Served(self._running[instance if instance in FILTERS else "v1"], instance)
        if instance not in FILTERS:
            stack.callback(served.until_removed)
        stack.enter_context(self.registered(agent, self._registrar(body), body))
        return served

    def processes(self):
        return self._running.values()

    def _launch(self, agent: str, expression: str) -> NodeProxy:
        site = self.site
        flags = [f"-filter={expression}", f"-token-dir={self._tokens}", "-workers=2"]
        flags += [f"-http-addr={site.https_url(agent)}", f"-ca-file={site.ca_file}"]
        proxy = NodeProxy(site.agents[agent], flags, site.directory, token=self.token_of("lister"))
        self.stack.callback(proxy.stop)
        return proxy.launch()
