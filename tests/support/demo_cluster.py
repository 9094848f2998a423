"""The cluster of ``lictor demo``, without its tour."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lictor.cli.demo.cluster import DemoCluster, cluster_of, own_command
from lictor.cli.demo.example_service import LOCAL_OPENER, ExampleService, Sidecar, serving
from lictor.cli.demo.topology import APPS, LOOPBACK, MEMBERS, Ports
from support.processes import free_port

from .polling import wait_for


@dataclass
class Demo:
    """Requests go to the published agent, with ``token``."""

    cluster: DemoCluster
    services: dict[str, ExampleService]
    token: str

    @property
    def url(self) -> str:
        return f"http://{LOOPBACK}:{self.cluster.published.http}"

    def call(self, method: str, path: str, body: object = None, *, url: str = "") -> bytes | None:
        """The response's body; ``None`` for a 404."""
        data = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        headers = {"X-Consul-Token": self.token}
        request = urllib.request.Request(
            f"{url or self.url}/v1/{path}", data, headers, method=method
        )
        try:
            with LOCAL_OPENER.open(request, timeout=15) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            with error:
                if error.code == 404:
                    return None
                raise OSError(f"{method} {path}: {error.code} {error.read()!r}") from error

    def get(self, path: str) -> Any:
        return json.loads(self.call("GET", path) or "null")

    def put(self, path: str, body: object = None) -> Any:
        return json.loads(self.call("PUT", path, body) or "null")

    def is_ready(self) -> bool:
        self.cluster.check()
        try:
            return len(self.get("catalog/nodes")) == len(MEMBERS)
        except OSError:
            return False


@contextmanager
def demo_cluster(
    directory: Path, *, mesh: bool, arguments: Sequence[str] = (), token: str = ""
) -> Iterator[Demo]:
    """The demo's agents and services; with ``mesh``, also their sidecars, speaking HTTP."""
    ports = {one.name: Ports(*(free_port() for _ in Ports.__struct_fields__)) for one in MEMBERS}
    with ExitStack() as running:
        cluster = running.enter_context(cluster_of(own_command(), directory, ports))
        for agent in cluster.agents.values():
            agent.arguments += arguments
            agent.start()
        demo = Demo(cluster, {}, token)
        wait_for("five agents", demo.is_ready, seconds=90, interval=0.2)
        for app in APPS:
            sidecar = Sidecar(free_port(), app.upstream, free_port()) if mesh else None
            upstream = sidecar and app.upstream and f"http://{LOOPBACK}:{sidecar.upstream_port}/"
            service = ExampleService(app.name, app.identity, upstream=upstream or "")
            demo.services[app.identity] = running.enter_context(serving(service))
            url = f"http://{LOOPBACK}:{ports[app.member].http}"
            demo.call("PUT", "agent/service/register", service.definition(sidecar=sidecar), url=url)
        if mesh:
            defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
            demo.put("config", defaults)
            cluster.start_sidecars()
        yield demo
