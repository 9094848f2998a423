"""Long connections through two real Envoys: a new failover, upgrades and server-sent events."""

import json
import time
from contextlib import ExitStack, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import application, dial, echo, ends, intend, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``api`` (HTTP) and ``db`` (TCP) call each other. ``api`` ignores upgrades at ``/plain``."""
    directory, declined = tmp_path_factory.mktemp("upstreams"), []

    def api(connection):
        head = connection.recv(4096)
        if b" /events " in head:
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            for _ in range(40):
                connection.sendall(b"data: 1\n\n")
                time.sleep(1)
            return
        if b" /plain " in head:
            connection.settimeout(0.3)
            with suppress(TimeoutError):
                head += connection.recv(4096)
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            with suppress(OSError):
                head += connection.recv(4096)
            declined.append(head)
            return
        protocol = head.lower().partition(b"upgrade: ")[2].split()[0]
        connection.sendall(
            b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: %s\r\n\r\n" % protocol
        )
        echo(connection)

    with ExitStack() as stack:
        agent, ports = xds_agent(directory), {"api": free_port(), "db": free_port()}
        stack.callback(agent.kill)
        defaults = {"Protocol": "http", "Meta": {"lictor-upgrade-types": "Chat/2"}}
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", **defaults})
        envoys = {}
        for name, serve, other in (("api", api, "db"), ("db", echo, "api")):
            app = stack.enter_context(application(serve))
            register(agent, name, app.port, upstreams={other: ports[other]})
            envoys[name] = Envoy(agent, [f"-sidecar-for={name}"], directory).launch()
            stack.callback(envoys[name].kill)
        for each in envoys.values():
            each.start()
        yield SimpleNamespace(agent=agent, ports=ports, envoys=envoys, declined=declined)


@pytest.fixture(autouse=True)
def settled_proxies(mesh):
    settled(*mesh.envoys.values())


def echoes(connection):
    connection.sendall(b"ping")
    return connection.recv(100) == b"ping"


def test_a_failover_keeps_open_connections_and_a_redirect_ends_them(mesh):
    caller, reloads = mesh.envoys["api"], "extension_config_discovery.*tcp_proxy.*config_reload"
    resolver = {"Kind": "service-resolver", "Name": "db"}

    def is_applied(before):
        with dial(mesh.ports["db"]) as new:
            assert echoes(new)
        return caller.stat(reloads) > before

    with dial(mesh.ports["db"]) as held:
        assert echoes(held)
        for settings in ({"Failover": {"*": {"Service": "spare"}}}, {}):
            before = caller.stat(reloads)
            mesh.agent.put("/v1/config", resolver | settings)
            wait_for("the new resolver", partial(is_applied, before))
            assert echoes(held)
        assert not caller.stat("listener_manager.listener_(modified|in_place_updated)")
        written = mesh.agent.put("/v1/config", resolver | {"Redirect": {"Service": "spare"}})
        assert "--drain-time-s" in written.headers["x-lictor-warnings"]
        assert ends(held)


def upgrade(path, protocol):
    return b"GET %s HTTP/1.1\r\nHost: api\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n" % (
        path,
        protocol,
    )


@pytest.mark.parametrize("protocol", [b"SPDY/3.1", b"tcp", b"chat/2"])
def test_a_common_or_listed_upgrade_is_tunneled(mesh, protocol):
    with dial(mesh.ports["api"]) as connection:
        connection.sendall(upgrade(b"/", protocol))
        assert connection.recv(4096).split()[1] == b"101"
        assert echoes(connection)


def test_bytes_behind_a_declined_upgrade_do_not_reach_the_application(mesh):
    with dial(mesh.ports["api"]) as connection:
        connection.sendall(upgrade(b"/plain", b"SPDY/3.1") + b"GET /unchecked HTTP/1.1\r\n\r\n")
        time.sleep(0.1)  # also in a later packet, while the application decides
        connection.sendall(b"GET /unchecked HTTP/1.1\r\n\r\n")
        (received,) = wait_for("the request", lambda: mesh.declined)
    assert b"/unchecked" not in received


@pytest.mark.parametrize("name", ["h2c", "HTTP/2.0", "connect", "two words"])
def test_an_upgrade_that_would_avoid_intentions_cannot_be_listed(mesh, name):
    entry = {"Kind": "service-defaults", "Name": "x", "Meta": {"lictor-upgrade-types": name}}
    assert "lictor-upgrade-types" in mesh.agent.request("PUT", "/v1/config", json.dumps(entry)).text


def test_a_denied_subscriber_stops_receiving(mesh):
    with dial(mesh.ports["api"]) as connection, connection.makefile("rb") as events:
        connection.sendall(b"GET /events HTTP/1.1\r\nHost: api\r\n\r\n")
        assert events.readline().split()[1] == b"200"
        intend(mesh.agent, "db", "api", "deny")
        assert events.read().count(b"data:") < 15
    intend(mesh.agent, "db", "api", "allow")
