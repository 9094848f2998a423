"""HTTP in the mesh, and other frameworks' TLS, on real loopback."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import NamedTuple

import aiohttp
import pytest
from aiohttp import web as http
from support.jwt_issuer import Issuer
from support.mesh.agent import MATCH, ScriptedAgent
from support.mesh.native_services import Authority, agent_of, health_path, instance, rule

from lictor.connect.client import Mesh, MeshConnector, serve_app
from lictor.runtime.system import system_runtime

PERMISSIONS = [
    {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": ["GET"]}},
]
READS = rule("web", "api", permissions=PERMISSIONS)


class Scene(NamedTuple):
    """``api``, which ``web`` calls, and its agent."""

    agent: ScriptedAgent
    api: Mesh
    web: Mesh

    async def deny(self):
        """Return when ``api`` knows that ``web`` may not call it any more."""
        await self.publish(MATCH, {"api": [rule("web", "api", "deny")]})

    async def publish(self, path, answer):
        """Return when ``api`` has its agent's new ``answer``."""
        self.agent.set(path, answer)
        state = self.api._state
        assert await state._next(state.runtime.clock.now() + 10)


@pytest.fixture(scope="module")
def authority():
    return Authority()


@asynccontextmanager
async def api_and_web(authority, *rules, default_allow=False, entries=()):
    """A session of ``web``, and an app that ``api`` serves."""
    runtime = system_runtime()
    api_agent = agent_of("api", authority, rules=rules, default_allow=default_allow)
    web_agent = agent_of("web", authority, others=["api"])
    for name, entry in dict(entries).items():
        api_agent.set(f"/v1/config/{name}", entry)

    async def hello(request):
        caller = api.peer_of(request.transport).service
        seen = {"Seen": ",".join(name for name in request.headers if "_" in name)}
        echoed = {name: request.headers.get(name, "") for name in ("X-User", "Authorization")}
        return http.Response(text=f"{caller} asked for {request.path}", headers=seen | echoed)

    app = http.Application()
    app.router.add_route("*", "/{path:.*}", hello)
    async with (
        Mesh(api_agent, "api", runtime=runtime) as api,
        Mesh(web_agent, "web", runtime=runtime) as web,
        aiohttp.ClientSession(connector=MeshConnector(web)) as session,
    ):
        listener = await serve_app(api, app, "127.0.0.1", 0)
        web_agent.set(health_path("api"), [instance("api", *listener.address)])
        yield Scene(api_agent, api, web), session


async def test_requests_are_routed_and_authorized_one_by_one(authority):
    async with api_and_web(authority, READS) as (_, session):
        async with session.get("http://api.mesh/users/7?x=1") as response:
            assert await response.text() == "web asked for /users/7"
        for method, path in (
            ("GET", "/admin/x"),
            ("GET", "/%61dmin"),
            ("GET", "//admin"),
            ("GET", "/x/../admin"),
            ("GET", "/x%2F..%2Fadmin"),
            ("GET", "/admin/wipe/../../users"),  # the app would route it to /admin
            ("GET", "/admin/%2e%2e/users"),
            ("PUT", "/users/7"),
        ):
            url = f"http://api.mesh{path}"
            async with session.request(method, aiohttp.client.URL(url, encoded=True)) as response:
                assert (response.status, await response.text()) == (403, "RBAC: access denied")
        async with session.get("http://api.dc1.mesh:1234/") as response:
            assert response.status == 200


SLASHES, UNDERSCORES = "PathWithEscapedSlashesAction", "HeadersWithUnderscoresAction"


@pytest.mark.parametrize(
    ("settings", "path", "status", "header"),
    [
        ({}, "/a", 200, ("Seen", "X_User")),
        ({UNDERSCORES: "DROP_HEADER"}, "/a", 200, ("Seen", "")),
        ({UNDERSCORES: "REJECT_REQUEST"}, "/a", 400, None),
        ({SLASHES: "REJECT_REQUEST"}, "/a%2Fb", 400, None),
        ({SLASHES: "KEEP_UNCHANGED"}, "/a%2Fb", 200, None),
        ({SLASHES: "UNESCAPE_AND_REDIRECT"}, "/a%2Fb?c", 307, ("Location", "/a/b?c")),
        ({SLASHES: "UNESCAPE_AND_FORWARD"}, "/a%2Fb", 403, None),  # the app routes by the raw path
        ({"InsecureDisablePathNormalization": True}, "/%61dmin", 200, None),
    ],
)
async def test_the_mesh_entry_normalizes_requests(authority, settings, path, status, header):
    entries = {"mesh/mesh": {"HTTP": {"Incoming": {"RequestNormalization": settings}}}}
    url = aiohttp.client.URL(f"http://api.mesh{path}", encoded=True)
    async with (
        api_and_web(authority, READS, entries=entries) as (_, session),
        session.get(url, headers={"X_User": "eve"}, allow_redirects=False) as response,
    ):
        assert response.status == status
        assert header is None or header in response.headers.items()


async def test_allowed_requests_count_against_the_rate_limits(authority):
    async def get(path):
        async with session.get(f"http://api.mesh{path}") as response:
            return response.status, response.headers.get("x-envoy-ratelimited")

    limits = {"RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1, "RequestsMaxBurst": 2}}}
    entries = {"service-defaults/api": limits}
    async with api_and_web(authority, READS, entries=entries) as (scene, session):
        found = [await get(path) for path in ("/admin", "/admin", "/a", "/a")]
        assert found == [(403, None), (403, None), (200, None), (200, None)]
        assert (429, "true") in [await get("/a") for _ in range(20)]
        await scene.publish("/v1/config/service-defaults/api", {})
        assert await get("/a") == (200, None)


async def test_a_repeated_header_cannot_hide_a_value(authority):
    header = {"Name": "X-Role", "Exact": "user"}
    rule_ = rule(
        "web", "api", permissions=[{"Action": "allow", "HTTP": {"Header": [header]}}]
    )  # fmt: skip
    async with api_and_web(authority, rule_) as (_, session):
        for values, status in ((["user"], 200), (["admin", "user"], 403), (["admin"], 403)):
            headers = [("X-Role", value) for value in values]
            async with session.get("http://api.mesh/", headers=headers) as response:
                assert response.status == status
        headers = {"X-Role": "user", "X_Role": "admin"}
        async with session.get("http://api.mesh/", headers=headers) as response:
            assert response.status == 403


async def test_a_deny_holds_for_every_value_of_a_header(authority):
    denied = {"Action": "deny", "HTTP": {"Header": [{"Name": "X-Role", "Exact": "zoë"}]}}
    rule_ = rule("web", "api", permissions=[denied, *PERMISSIONS])
    async with api_and_web(authority, rule_) as (_, session):
        for values, status in ((["a"], 200), (["zoë"], 403), (["zoë"] * 2, 403), (["a, zoë"], 403)):
            headers = [("X-Role", value) for value in values]
            async with session.get("http://api.mesh/", headers=headers) as response:
                assert response.status == status


async def test_a_caller_cannot_supply_an_identity_header(authority):
    async with api_and_web(authority, READS) as (_, session):
        headers = {"x_forwarded_client_cert": "URI=forged", "x_other": "1"}
        async with session.get("http://api.mesh/", headers=headers) as response:
            assert response.headers["Seen"] == "x_other"


async def raw_response(scene, request):
    reader, writer = await scene.web.dial("api")
    writer.write(request.encode())
    head = await reader.readuntil(b"\r\n\r\n")
    writer.close()
    return head.decode()


async def test_a_trailer_does_not_become_a_header(authority):
    async with api_and_web(authority, READS) as (scene, _):
        request = "GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        head = await raw_response(scene, f"{request}0\r\nX-User: forged\r\n\r\n")
        assert head.startswith("HTTP/1.1 200 ")
        assert "forged" not in head


async def test_an_absolute_target_cannot_name_another_host(authority):
    denied = {"Action": "deny", "HTTP": {"Header": [{"Name": ":authority", "Exact": "admin"}]}}
    rule_ = rule("web", "api", permissions=[denied, *PERMISSIONS])
    async with api_and_web(authority, rule_) as (scene, _):
        for target, host, status in (
            ("/", "a", 200),
            ("/", "admin", 403),
            ("http://admin/", "a", 403),
        ):
            head = await raw_response(scene, f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n")
            assert head.startswith(f"HTTP/1.1 {status} ")


async def test_a_new_rule_counts_for_the_next_request_on_an_open_connection(authority):
    async with api_and_web(authority, READS) as (scene, session):
        async with session.get("http://api.mesh/") as response:
            assert response.status == 200
        await scene.deny()
        with pytest.raises(aiohttp.ClientError):
            await session.get("http://api.mesh/")


async def test_a_denied_client_sees_a_closed_connection(authority):
    async with api_and_web(authority) as (_, session):
        with pytest.raises(aiohttp.ClientError):
            await session.get("http://api.mesh/")


async def test_an_unreachable_service_raises_aiohttps_error(authority):
    async with api_and_web(authority, READS) as (scene, session):
        scene.web._state._followed["nobody", ""] = 0.0  # patience is over
        with pytest.raises(aiohttp.ClientConnectorError, match="nobody has no healthy instance"):
            await session.get("http://nobody.mesh/")


async def test_non_mesh_hosts_connect_as_usual(authority):
    async def plain(_):
        return http.Response(text="plain")

    app = http.Application()
    app.router.add_get("/", plain)
    runner = http.AppRunner(app)
    await runner.setup()
    site = http.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
    async with api_and_web(authority) as (_, session), session.get(url) as response:
        assert await response.text() == "plain"
    await runner.cleanup()


# -- other frameworks -----------------------------------------------------------------------------


@asynccontextmanager
async def served(authority, handler, *rules):
    """A port at which asyncio's own server uses ``api``'s context."""
    runtime = system_runtime()
    agent = agent_of("api", authority, rules=rules)
    async with (
        Mesh(agent, "api", runtime=runtime) as api,
        Mesh(agent_of("web", authority), "web", runtime=runtime) as web,
    ):
        server = await asyncio.start_server(handler, "127.0.0.1", 0, ssl=api.server_context())
        async with server:
            yield Scene(agent, api, web), server.sockets[0].getsockname()[1]


async def open_tls(port, context):
    return await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname="")


async def echo(reader, writer):
    try:
        while content := await reader.read(100):
            writer.write(content)
    except OSError:
        pass
    finally:
        writer.close()


async def test_asyncio_tls_verifies_both_peers(authority):
    async with served(authority, echo) as (scene, port):
        reader, writer = await open_tls(port, scene.web.client_context("api"))
        writer.write(b"hello")
        assert await reader.read(100) == b"hello"
        assert scene.web.peer_of(writer).service == "api"
        with pytest.raises(OSError, match="svc/api and not db"):
            await open_tls(port, scene.web.client_context("db"))
        await scene.deny()
        writer.write(b"more")
        assert await ends(reader)
        writer.close()
        reader, writer = await open_tls(port, scene.web.client_context("api"))
        assert await ends(reader)
        writer.close()


async def ends(reader):
    try:
        return await reader.read(100) == b""
    except OSError:
        return True


async def test_blocking_sockets_are_refused(authority):
    async with served(authority, echo) as (scene, _):
        with pytest.raises(TypeError, match="not blocking sockets"):
            scene.web.client_context("api").wrap_socket(None)


async def test_a_jwt_is_required_and_its_payload_forwarded(authority):
    issuer = Issuer()
    provider = issuer.entry(Forwarding={"HeaderName": "X-User"}, CreateIndex=1, ModifyIndex=1)
    required = rule("web", "api", "allow") | {"JWT": {"Providers": [{"Name": "staff"}]}}
    async with api_and_web(authority) as (scene, session):
        scene.agent.set("/v1/config/jwt-provider/staff", provider)
        scene.agent.set(MATCH, {"api": [required]})
        state = scene.api._state
        assert await state._next(state.runtime.clock.now() + 10)
        for token, status in ((Issuer().token(), 403), ("", 403), (issuer.token(), 200)):
            headers = {"Authorization": f"Bearer {token}", "X-User": "mine"}
            async with session.get("http://api.mesh/", headers=headers) as response:
                assert response.status == status
        assert response.headers["X-User"] == token.split(".")[1]
        assert not response.headers["Authorization"]


@pytest.mark.parametrize("path", ["/a", "/admin"])
async def test_a_chunked_request_in_http_1_0_is_the_last_of_its_connection(authority, path):
    async with api_and_web(authority, READS) as (scene, _):
        reader, writer = await scene.web.dial("api")
        head = f"GET {path} HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n"
        writer.write(f"{head}\r\n0\r\n\r\nGET /b HTTP/1.0\r\n\r\n".encode())
        assert (await reader.read()).count(b"HTTP/1.") == 1
        writer.close()
