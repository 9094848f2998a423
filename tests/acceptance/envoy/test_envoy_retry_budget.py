"""The retry budget in a real Envoy with several threads."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, get, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import Sidecar, application, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

RESPONSES = {
    b"/": b"200 OK",
    b"/error": b"500 No",
    b"/grpc": b"200 OK\r\ngrpc-status: 14",
    b"/limited": b"429 No\r\nx-envoy-ratelimited: true",
}
OVERFLOW = "lua.retry_budget.overflow"


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``web`` calls ``api``. The application of ``stopped`` is not running, but its sidecar is."""
    directory, seen, numbers = tmp_path_factory.mktemp("budget"), [], itertools.count()

    def api(connection):
        while head := connection.recv(4096):
            seen.append(path := head.split()[1])
            connection.sendall(b"HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n" % RESPONSES[path])

    def route(**destination):
        """Set the route, at a position where no other has used the budget."""
        number = next(numbers)
        destination |= {"NumRetries": 3, "ResponseHeaders": {"Set": {"x-route": str(number)}}}
        unused = [{"Match": {"HTTP": {"PathExact": "/unused"}}, "Destination": destination}]
        routes = [*unused * number, {"Destination": destination}]
        agent.put("/v1/config", {"Kind": "service-router", "Name": "api", "Routes": routes})
        wait_for("the route", lambda: get(port).headers.get("x-route") == str(number))
        settled(caller)
        wait_for_status(port, 200)

    with ExitStack() as stack:
        agent, port = xds_agent(directory), free_port()
        stack.callback(agent.kill)
        never = {"PassiveHealthCheck": {"MaxFailures": 10_000}}
        for entry in (
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
            {"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": never}},
            {"Kind": "service-resolver", "Name": "stopped", "Failover": {"*": {"Service": "api"}}},
            {"Kind": "service-resolver", "Name": "absent", "Failover": {"*": {"Service": "api"}}},
        ):
            agent.put("/v1/config", entry)
        register(agent, "api", stack.enter_context(application(api)).port)
        register(agent, "stopped", free_port())
        register(agent, "web", free_port(), upstreams={"api": port})
        caller = Envoy(agent, ["-sidecar-for=web"], directory, threads=4).launch()
        stack.callback(caller.kill)
        for name in ("api", "stopped"):
            callee = Sidecar(agent, [f"-sidecar-for={name}"], directory)
            stack.callback(callee.stop)
            callee.start()
        caller.start()
        yield SimpleNamespace(port=port, route=route, seen=seen, caller=caller)
        assert not caller.stat("lua.*errors")


def fifty(mesh, path):
    with ThreadPoolExecutor(25) as pool:
        return list(pool.map(get, [mesh.port] * 50, [path] * 50))


@pytest.mark.parametrize(
    ("service", "condition", "path"),
    [
        ("api", "5xx", "/error"),
        ("api", "unavailable", "/grpc"),
        ("api", "envoy-ratelimited", "/limited"),
        ("absent", "5xx", "/error"),
    ],
)
def test_threads_share_the_budget_for_each_kind_of_condition(mesh, service, condition, path):
    mesh.route(Service=service, RetryOn=[condition], RetryBudget={"Percent": 0})
    mesh.seen.clear()
    refused, began = mesh.caller.stat(OVERFLOW), time.monotonic()
    responses = fifty(mesh, path)
    racing_threads = 3
    assert 50 < len(mesh.seen) <= 50 + 10 + racing_threads + time.monotonic() - began
    assert mesh.caller.stat(OVERFLOW) > refused
    for each in responses:
        assert "proxy-authorization" not in each.headers
        assert ("x-envoy-ratelimited" in each.headers) == (path == "/limited")


def test_an_unreached_application_is_retried_with_an_empty_budget(mesh):
    mesh.route(Service="stopped", RetryOn=["5xx"], RetryBudget={"Percent": 0, "MinPerSecond": 0})
    before = mesh.caller.stat("upstream_rq_retry$")
    assert {each.status for each in fifty(mesh, "/")} == {200}
    assert mesh.caller.stat("upstream_rq_retry$") >= before + 50
