"""Which intentions close the connections of a real Envoy: a deny, and only its caller's."""

import ssl
import time
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import application, dial, echo, ends, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CALLERS = ("web", "a-caller-whose-name-is-longer-than-32-bytes-by-13")


UPGRADE = b"Connection: upgrade\r\nUpgrade: websocket\r\n\r\n"
LOGGED = b"X-Request-Id: caf\xe9\r\nX-Forwarded-For: 192.0.2.1\r\n"
"""Envoy copies these into its access log: one is not UTF-8, and one is not the peer's address."""


def websocket(connection):
    connection.recv(4096)
    connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE)
    echo(connection)


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``db`` behind an Envoy, and ``billing`` behind a terminating gateway; ``chat`` is HTTP."""
    directory = tmp_path_factory.mktemp("connections")
    with ExitStack() as stack:
        agent, app = xds_agent(directory), stack.enter_context(application(echo))
        stack.callback(agent.kill)
        ports, callers = {"db": register(agent, "db", app.port), "billing": free_port()}, {}
        billing = {"Name": "billing", "Address": "127.0.0.1", "Port": app.port}
        agent.put("/v1/agent/service/register", billing)
        linked = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "billing"}]}
        agent.put("/v1/config", linked)
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "chat", "Protocol": "http"})
        ports["chat"] = register(agent, "chat", stack.enter_context(application(websocket)).port)
        gateway = ["-gateway=terminating", "-register", "-service=out"]
        envoys = {
            "db": Envoy(agent, ["-sidecar-for=db"], directory),
            "chat": Envoy(agent, ["-sidecar-for=chat"], directory),
            "billing": Envoy(
                agent, [*gateway, f"-address=127.0.0.1:{ports['billing']}"], directory
            ),
        }
        for each in envoys.values():
            stack.callback(each.launch().kill)
        for name in CALLERS:
            leaf = agent.get(f"/v1/agent/connect/ca/leaf/{name}")
            (directory / name).write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
            callers[name] = context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.load_cert_chain(directory / name)
        for each in envoys.values():
            each.start()
        domain = agent.get("/v1/connect/ca/roots")["TrustDomain"]
        yield SimpleNamespace(
            agent=agent, ports=ports, envoys=envoys, callers=callers, domain=domain
        )


@pytest.fixture(autouse=True)
def settled_proxies(mesh):
    settled(*mesh.envoys.values())


def intend(mesh, service, actions):
    """Replace the intentions of ``service``, and wait until its Envoy has them."""
    envoy = mesh.envoys[service]
    reloads = "extension_config_discovery.*(connections|rbac).*config_reload"
    before = envoy.stat(reloads)
    sources = [{"Name": name, "Action": action} for name, action in actions.items()]
    mesh.agent.put(
        "/v1/config", {"Kind": "service-intentions", "Name": service, "Sources": sources}
    )
    wait_for("new filters", lambda: envoy.stat(reloads) > before)
    settled(envoy, drained=False)


def connect(mesh, caller, service):
    sni = f"{service}.default.dc1.internal.{mesh.domain}"
    return mesh.callers[caller].wrap_socket(dial(mesh.ports[service]), server_hostname=sni)


def echoes(connection):
    with suppress(ConnectionError, ssl.SSLError):
        connection.sendall(b"ping")
        return connection.recv(100) == b"ping"
    return False


def drains(mesh, service):
    return mesh.envoys[service].stat("listener_manager.listener_(modified|in_place_updated)")


@pytest.mark.parametrize("service", ["db", "billing"])
@pytest.mark.parametrize("deny", [{"web": "deny"}, {CALLERS[1]: "allow", "*": "deny"}])
def test_only_a_denied_callers_connection_is_closed(mesh, service, deny):
    intend(mesh, service, {"stranger": "deny"})
    before = drains(mesh, service)
    with connect(mesh, "web", service) as web, connect(mesh, CALLERS[1], service) as other:
        assert (echoes(web), echoes(other)) == (True, True)
        many = dict.fromkeys((*CALLERS, *(f"new-{n}" for n in range(25))), "allow")
        intend(mesh, service, many | {"*": "deny"})
        assert (echoes(web), echoes(other)) == (True, True)
        intend(mesh, service, deny)
        wait_for("the denied to be closed", lambda: not echoes(web))
        assert echoes(other)
    assert drains(mesh, service) == before


def upgrade(connection):
    """The status with which a WebSocket is answered; ``None`` if the connection is closed."""
    with suppress(ConnectionError, ssl.SSLError, IndexError):
        connection.sendall(b"GET / HTTP/1.1\r\nHost: chat\r\n" + LOGGED + UPGRADE)
        return int(connection.recv(4096).split()[1])
    return None


def test_only_a_denied_callers_stream_is_closed(mesh):
    def new_request():
        with connect(mesh, "web", "chat") as connection:
            return upgrade(connection)

    intend(mesh, "chat", {"stranger": "deny"})
    before = drains(mesh, "chat")
    with connect(mesh, "web", "chat") as web, connect(mesh, CALLERS[1], "chat") as other:
        assert (upgrade(web), upgrade(other)) == (101, 101)
        intend(mesh, "chat", {"web": "deny"})
        wait_for("the denied to be closed", lambda: not echoes(web))
        wait_for("403 again", lambda: new_request() == 403)
        assert echoes(other)
    assert drains(mesh, "chat") == before


@pytest.mark.parametrize("service", ["db", "chat", "billing"])
def test_a_silent_denied_caller_is_closed(mesh, service):
    intend(mesh, service, {"unknown": "deny"})
    before = drains(mesh, service)
    with connect(mesh, "web", service) as web, connect(mesh, CALLERS[1], service) as other:
        assert service != "chat" or (upgrade(web), upgrade(other)) == (101, 101)
        assert (echoes(web), echoes(other)) == (True, True)
        intend(mesh, service, {"web": "deny"})
        web.settimeout(20)
        assert ends(web)
        if "Cannot close single connections" not in mesh.envoys[service].log():  # seccomp
            assert echoes(other)
            assert drains(mesh, service) == before


def test_access_logs_are_switched_without_a_drain(mesh):
    envoy = mesh.envoys["chat"]

    def is_logged():
        logged = envoy.log().count('"response_code":403')
        with connect(mesh, CALLERS[1], "chat") as connection:
            assert upgrade(connection) == 403
        time.sleep(0.2)  # Envoy flushes its logs every 50 ms
        return envoy.log().count('"response_code":403') > logged

    intend(mesh, "chat", {CALLERS[1]: "deny"})
    settled(envoy)  # the deny may end in a drain
    before = [drains(mesh, each) for each in mesh.envoys]
    for enabled in (True, False):
        logs = {"AccessLogs": {"Enabled": enabled}}
        mesh.agent.put("/v1/config", {"Kind": "proxy-defaults", "Name": "global", **logs})
        wait_for("the switch", lambda enabled=enabled: is_logged() == enabled)
    assert [drains(mesh, each) for each in mesh.envoys] == before


def test_a_deny_ends_streams_without_the_access_log_service(mesh):
    intend(mesh, "chat", {"somebody": "deny"})
    before, config = drains(mesh, "chat"), {"envoy_access_log_service": False}
    mesh.agent.put("/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": config})
    wait_for("a new listener", lambda: drains(mesh, "chat") > before)
    settled(mesh.envoys["chat"])
    with connect(mesh, "web", "chat") as web:
        assert upgrade(web) == 101
        intend(mesh, "chat", {"web": "deny"})
        assert ends(web)
    mesh.agent.request("DELETE", "/v1/config/proxy-defaults/global")
