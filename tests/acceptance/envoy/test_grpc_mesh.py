"""gRPC in the mesh: call by call through Envoy, and without any proxy."""

import json
import subprocess
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, grpc_application, grpc_client, streams, xds_agent
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import intend, register

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_envoy]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``web`` calls ``cart``, with the instances a and b; ``spare`` has no sidecar."""
    directory, port = tmp_path_factory.mktemp("grpc"), free_port()
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        agent.put(
            "/v1/config",
            {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "grpc"}},
        )
        for name in "ab":
            register(agent, "cart", stack.enter_context(grpc_application(name)), instance=name)
        spare = stack.enter_context(grpc_application("spare"))
        agent.put("/v1/agent/service/register", {"Name": "spare", "Port": spare})
        register(agent, "web", free_port(), upstreams={"cart": port})
        envoys = [
            Envoy(agent, [f"-sidecar-for={n}"], directory).launch() for n in ("a", "b", "web")
        ]
        for envoy in envoys:
            stack.callback(envoy.kill)
        for envoy in envoys:
            envoy.start()
        yield SimpleNamespace(agent=agent, port=port)


def bootstrap(mesh, directory, *flags):
    path = directory / "xds.json"
    command = [*lictor_command(), "connect", "grpc-bootstrap", f"-http-addr={mesh.agent.address}"]
    subprocess.run([*command, f"-out={path}", *flags], check=True)
    assert path.stat().st_mode & 0o077 == 0
    return path


def test_calls_on_one_connection_are_balanced_routed_and_authorized_one_by_one(mesh):
    deny = {"Action": "deny", "HTTP": {"PathExact": "/shop.Cart/Empty"}}
    abort = {"Fault": {"Abort": {"Status": 404}}}
    route = {"Match": {"HTTP": {"PathExact": "/shop.Cart/Old"}}, "Destination": abort}
    entries = {
        "service-intentions": {"Sources": [{"Name": "web", "Permissions": [deny]}]},
        "service-router": {"Routes": [route]},
    }
    with grpc_client(f"127.0.0.1:{mesh.port}") as answers:
        wait_for("both instances", lambda: answers() == {"a": 6, "b": 6})
        for kind, fields in entries.items():
            mesh.agent.put("/v1/config", {"Kind": kind, "Name": "cart", **fields})
        wait_for("the denial", lambda: answers("/shop.Cart/Empty") == {"PERMISSION_DENIED": 12})
        wait_for("the route", lambda: answers("/shop.Cart/Old") == {"UNIMPLEMENTED": 12})
        assert answers() == {"a": 6, "b": 6}
    for kind in entries:
        mesh.agent.request("DELETE", f"/v1/config/{kind}/cart")


def test_a_proxyless_client_is_balanced_and_fails_over(mesh, tmp_path):
    resolver = {"Kind": "service-resolver", "Name": "cart", "Failover": {"*": {"Service": "spare"}}}
    maintenance = "/v1/agent/service/maintenance/{}?enable={}".format
    with grpc_client("xds:///cart", bootstrap=bootstrap(mesh, tmp_path)) as answers:
        wait_for("both instances", lambda: answers() == {"a": 6, "b": 6})
        mesh.agent.put("/v1/config", resolver)
        try:
            mesh.agent.put(maintenance("a", "true"))
            wait_for("the healthy one", lambda: answers() == {"b": 12})
            mesh.agent.put(maintenance("b", "true"))
            wait_for("the failover", lambda: answers() == {"spare": 12})
        finally:
            for name in "ab":
                mesh.agent.put(maintenance(name, "false"))
        wait_for("the return", lambda: answers() == {"a": 6, "b": 6})
        stream = streams(mesh.agent)["client-grpc"]
        assert (stream["DataPlane"], stream["Protocol"]) == ("grpc", "sotw")
        assert stream["State"] != "rejected", json.dumps(stream)
    mesh.agent.request("DELETE", "/v1/config/service-resolver/cart")


def test_a_proxyless_client_with_a_certificate_is_subject_to_intentions(mesh, tmp_path):
    path = bootstrap(mesh, tmp_path, "-service=kiosk", f"-cert-dir={tmp_path / 'certs'}")
    with grpc_client("xds:///cart", "secure", bootstrap=path) as answers:
        wait_for("both instances", lambda: answers() == {"a": 6, "b": 6})
        intend(mesh.agent, "kiosk", "cart", "deny")
        wait_for("the denial", lambda: answers() == {"PERMISSION_DENIED": 12})


def test_a_proxyless_client_makes_no_call_without_a_required_outbound_extension(mesh, tmp_path):
    def require(entry, listener):
        lua = {"Name": "builtin/lua", "Required": True}
        lua["Arguments"] = {"Listener": listener, "Script": "function envoy_on_request(h) end"}
        mesh.agent.put("/v1/config", entry | {"EnvoyExtensions": [lua] if listener else []})

    own = {"Kind": "service-defaults", "Name": "till"}
    shared = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "grpc"}}
    path = bootstrap(mesh, tmp_path, "-service=till", f"-cert-dir={tmp_path / 'certs'}")
    with grpc_client("xds:///cart", "secure", bootstrap=path) as answers:
        for entry, harmless in ((own, "inbound"), (shared, "")):
            require(entry, "outbound")
            wait_for("the closure", lambda: answers() == {"UNAVAILABLE": 12})
            assert "builtin/lua" in json.dumps(streams(mesh.agent)["till-grpc"])
            require(entry, harmless)
            wait_for("both instances", lambda: answers() == {"a": 6, "b": 6})
