"""Proxies carry every request while their agent, or its server, restarts."""

import threading
import time
from contextlib import ExitStack
from http.server import ThreadingHTTPServer

import pytest
from support import processes
from support.envoy import Envoy, Reflect, load, streams, wait_for_status, xds_agent, xds_arguments
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import Sidecar, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

SLOW_FAILURE_DETECTION = "-hcl=gossip_lan { suspicion_mult = 60 }"
"""On a busy machine, a restart takes longer than gossip waits by default."""


@pytest.mark.parametrize("on_server", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_restart_of_an_agent_that_does_not_leave_fails_no_request(tmp_path, on_server):
    with ExitStack() as stack:
        agent = server = xds_agent(tmp_path / "server", SLOW_FAILURE_DETECTION)
        stack.callback(server.kill)
        if not on_server:
            arguments = ["-server=false", "-bootstrap-expect=0", "-hcl=leave_on_terminate = false"]
            arguments += [*xds_arguments(), f"-retry-join=127.0.0.1:{server.ports.serf_lan}"]
            agent = processes.lictor(tmp_path / "client", name="client", arguments=arguments)
            stack.callback(agent.kill)
            agent.start()
        app = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Reflect))
        threading.Thread(target=app.serve_forever, daemon=True).start()
        stack.callback(app.shutdown)
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        api = {"Name": "api", "Port": app.server_port}
        api["Check"] = {"HTTP": f"http://127.0.0.1:{app.server_port}/", "Interval": "10s"}
        api["Connect"] = {"SidecarService": {"Port": free_port()}}  # with the default checks
        agent.put("/v1/agent/service/register", api)
        ports = {"web": free_port(), "cron": free_port()}
        for name, port in ports.items():
            register(agent, name, free_port(), upstreams={"api": port})
        for name, kind in (("api", Envoy), ("web", Envoy), ("cron", Sidecar)):
            proxy = kind(agent, [f"-sidecar-for={name}"], tmp_path).launch()
            stack.callback(proxy.stop)
        wait_for("a healthy api", lambda: agent.get("/v1/health/connect/api?passing"))
        for port in ports.values():
            wait_for_status(port, 200)
        with load(ports["web"]) as by_envoy, load(ports["cron"]) as by_built_in:
            agent.stop()
            agent.restart()
            wait_for(
                "both Envoys",
                lambda: [each["State"] for each in streams(agent).values()] == ["synced"] * 2,
            )
            time.sleep(4)  # for a late sync to the catalog to show
        assert (set(by_envoy), set(by_built_in)) == ({200}, {200}), (by_envoy, by_built_in)
