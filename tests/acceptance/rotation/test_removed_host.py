"""A removed host's agent closes each kind of proxy before it exits."""

from contextlib import ExitStack

import pytest
from support.envoy import Reflect
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import ALWAYS_PASSING
from support.site.processes import ProcessSite

from acceptance.rotation.holders import serve, succeeds

pytestmark = [pytest.mark.needs_envoy, pytest.mark.timeout(300)]


class EmptySite(ProcessSite):
    async def build(self):
        await self.form()
        await self.secure()


def start_proxy(site, stack, agent, name, *, port=1, upstreams=()):
    """Register the service ``name``, and start the kind of proxy that it is named after."""
    proxy = {"Upstreams": upstreams, "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
    service = {"Name": name, "Port": port, "Connect": {"SidecarService": sidecar}}
    token = site.run(site.grant(name, ServiceIdentities=[{"ServiceName": name}]))
    site.run(site.api(agent, name).put("/v1/agent/service/register", service))
    (directory := site.directory / name).mkdir()
    if name == "node":
        flags = [f'-filter=Proxy.DestinationServiceName == "{name}"']
        process = NodeProxy(site.agents[agent], flags, directory, token=token)
    else:
        flag = f"-sidecar-for={name}"
        process = site.new_proxy(agent, token, directory, flag, is_envoy=name == "envoy")
    process.launch()
    stack.callback(process.kill if name == "envoy" else process.stop)


def test_no_proxy_of_a_removed_host_reaches_its_upstream(tmp_path):
    with EmptySite(tmp_path, servers=("s0",), clients=("c0",)) as site, ExitStack() as stack:
        operator = site.api("s0", "management")
        entry = {"Kind": "service-intentions", "Name": "web"}
        site.run(
            operator.put("/v1/config", entry | {"Sources": [{"Name": "*", "Action": "allow"}]})
        )
        start_proxy(site, stack, "s0", "web", port=serve(stack, Reflect).server_port)
        ports = {name: free_port() for name in ("sidecar", "node", "envoy")}
        for name, port in ports.items():
            upstream = {"DestinationName": "web", "LocalBindPort": port}
            start_proxy(site, stack, "c0", name, upstreams=[upstream])
        wait_for("all calls", lambda: all(map(succeeds, ports.values())), seconds=120, interval=0.5)

        assert site.run(operator.request("DELETE", "/v1/lictor/host/c0")).status == 200

        assert site.agents["c0"].process.wait(60) == 78
        assert [name for name, port in ports.items() if succeeds(port)] == []
