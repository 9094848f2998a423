"""ASGI applications in the mesh, called with httpx, on real loopback."""

from __future__ import annotations

import asyncio
import inspect
import logging
import signal
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress
from types import SimpleNamespace

import aiohttp
import h2.config
import h2.connection
import h2.events
import httpx
import pytest
import uvicorn
from aiohttp import web as aiohttp_web
from support.jwt_issuer import Issuer
from support.mesh.agent import MATCH
from support.mesh.native_services import (
    ROOTS,
    Authority,
    agent_of,
    health_path,
    instance,
    leaf_path,
    rule,
)
from support.polling import eventually

from lictor.connect.client import (
    Mesh,
    MeshConnector,
    MeshTransport,
    Unwelcome,
    caller,
    current_mesh,
    drain,
    serve_app,
    serve_asgi,
)
from lictor.runtime.system import system_runtime

ALL = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
ALLOWED = rule("web", "api", "allow")


def denying(**http):
    return rule("web", "api", permissions=[{"Action": "deny", "HTTP": http}, ALL])


NO_ADMIN = denying(PathPrefix="/admin/")


class Recorder:
    """Records its scopes. ``/stream`` sends a line for each item of ``lines``, until ``None``."""

    def __init__(self):
        self.scopes, self.events, self.lines = [], [], asyncio.Queue()

    async def __call__(self, scope, receive, send):
        if scope["type"] == "lifespan":
            scope["state"]["pool"] = "open"
            for _ in range(2):
                self.events.append(kind := (await receive())["type"])
                await send({"type": f"{kind}.complete"})
            return
        self.scopes.append(scope)
        if scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.accept"})
            while (message := await receive())["type"] == "websocket.receive":
                await send({"type": "websocket.send", "text": message["text"]})
            return
        body, more = b"", True
        while more:
            message = await receive()
            body, more = body + message.get("body", b""), message.get("more_body")
        await send({"type": "http.response.start", "status": 200})
        while scope["path"] == "/stream" and (line := await self.lines.get()):
            await send({"type": "http.response.body", "body": line, "more_body": True})
        await send({"type": "http.response.body", "body": body})
        self.events.append("response")


@pytest.fixture(autouse=True)
def _short_drain(monkeypatch):
    monkeypatch.setattr(drain, "QUIET", 0)


@pytest.fixture(scope="module")
def authority():
    return Authority()


@asynccontextmanager
async def two_services(authority, *rules, entries=()):
    runtime = system_runtime()
    agent = agent_of("api", authority, rules=rules)
    web_agent = agent_of("web", authority, others=["api"])
    for name, entry in dict(entries).items():
        agent.set(f"/v1/config/{name}", entry)

    async def publish(*rules):
        agent.set(MATCH, {"api": list(rules)})
        assert await api._state._next(runtime.clock.now() + 10)

    def announce(address):
        web_agent.set(health_path("api"), [instance("api", *address)])

    async with (
        Mesh(web_agent, "web", runtime=runtime) as web,
        httpx.AsyncClient(transport=MeshTransport(web), base_url="http://api.mesh") as client,
        Mesh(agent, "api", runtime=runtime) as api,
    ):
        yield SimpleNamespace(
            api=api, web=web, agent=agent, client=client, publish=publish, announce=announce
        )


@asynccontextmanager
async def served(authority, *rules, app=None, entries=(), **options):
    async with two_services(authority, *rules, entries=entries) as scene:
        scene.app = app or Recorder()
        listener = await serve_asgi(scene.api, scene.app, "127.0.0.1", 0, **options)
        scene.announce(listener.address)
        yield scene


@asynccontextmanager
async def plain_uvicorn(authority, *rules, entries=(), **options):
    if "ssl_context_factory" not in inspect.signature(uvicorn.Config).parameters:
        pytest.skip("this uvicorn takes no TLS context")
    async with two_services(authority, *rules, entries=entries) as scene:
        scene.app, context = Recorder(), scene.api.server_context(requests=True)
        config = uvicorn.Config(
            scene.app, port=0, log_config=None, ssl_context_factory=lambda *_: context, **options
        )
        server = uvicorn.Server(config)
        serving = asyncio.create_task(server.serve())
        while not (server.started or serving.done()):  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(0.01)
        scene.announce(server.servers[0].sockets[0].getsockname())
        try:
            yield scene
        finally:
            await scene.client.aclose()
            server.should_exit = True
            await serving


either_server = pytest.mark.parametrize("serve", [served, plain_uvicorn])


async def status_of(scene, target, *fields, body=""):
    """The status for a request that is sent exactly as written."""
    reader, writer = await scene.web.dial("api")
    lines = [f"GET {target} HTTP/1.1", "Host: a", *fields, "", body]
    writer.write("\r\n".join(lines).encode())
    head = await reader.readuntil(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1])


@either_server
async def test_a_denied_request_does_not_reach_the_application(authority, serve):
    async with serve(authority, NO_ADMIN) as scene:
        denied = await scene.client.get("/admin/x")
        assert (denied.status_code, denied.text) == (403, "RBAC: access denied")
        for target in (
            "/%61dmin/x",
            "//admin/x",
            "/x/../admin/x",
            "/admin%2Fx",
            "/admin/x/../../users",
            "/admin/%2e%2e/users",
            "http://a/admin/x",
            "/x#/admin/",
        ):
            assert await status_of(scene, target) == 403, target
        two_lengths = "Content-Length: 5", "Transfer-Encoding: chunked"
        assert await status_of(scene, "/", *two_lengths, body="0\r\n\r\n") == 400
        assert scene.app.scopes == []


async def test_the_scope_has_what_was_authorized_and_nothing_forged(authority):
    async with served(authority, NO_ADMIN) as scene:
        fields = (
            "X-Forwarded-For: 192.0.2.1",
            "X-Forwarded-Proto: http",
            "X-Forwarded-Client-Cert: URI=forged",
            "X_Forwarded_Client_Cert: URI=forged",
            "X-Envoy-Decorator-Operation: forged",
            "X-A: 1",
            "X-A: zoë",
            "Transfer-Encoding: chunked",
        )
        trailer = "0\r\nX-User: forged\r\n\r\n"
        assert await status_of(scene, "http://a/caf%C3%A9?q=%41", *fields, body=trailer) == 200
    (scope,) = scene.app.scopes
    assert (scope["path"], scope["raw_path"]) == ("/café", b"/caf%C3%A9")
    assert scope["query_string"] == b"q=%41"
    assert (scope["client"][0], scope["scheme"]) == ("127.0.0.1", "https")
    assert [value for name, value in scope["headers"] if name == b"x-a"] == [b"1", "zoë".encode()]
    assert "forged" not in repr(scope["headers"])
    assert caller(scope).service == "web"
    assert scope["state"] == {"pool": "open"}
    with pytest.raises(Unwelcome):
        caller({"type": "http"})


def normalization(**settings):
    return {"mesh/mesh": {"HTTP": {"Incoming": {"RequestNormalization": settings}}}}


async def test_an_escaped_slash_is_no_separator_unless_it_was_one_to_the_permissions(authority):
    entries = normalization(PathWithEscapedSlashesAction="KEEP_UNCHANGED")
    async with served(authority, NO_ADMIN, entries=entries) as scene:
        assert await status_of(scene, "/admin%2fx") == 200
        await scene.publish(ALLOWED)
        assert await status_of(scene, "/admin%2fx") == 200
    assert [scope["path"] for scope in scene.app.scopes] == ["/admin%2fx", "/admin/x"]


@either_server
async def test_redirects_and_rate_limits_are_a_sidecars(authority, serve):
    limits = {"RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1, "RequestsMaxBurst": 2}}}
    entries = normalization(PathWithEscapedSlashesAction="UNESCAPE_AND_REDIRECT")
    entries["service-defaults/api"] = limits
    async with serve(authority, ALLOWED, entries=entries) as scene:
        moved = await scene.client.get("/a%2Fb?c")
        assert (moved.status_code, moved.headers["location"]) == (307, "/a/b?c")
        answers = [await scene.client.get("/") for _ in range(20)]
    found = {(each.status_code, each.headers.get("x-envoy-ratelimited")) for each in answers}
    assert found == {(200, None), (429, "true")}


async def test_a_repeated_header_cannot_hide_a_value(authority):
    async with served(authority, denying(Header=[{"Name": "X-Role", "Exact": "zoë"}])) as scene:
        for values, status in ((["a"], 200), (["zoë", "a"], 403), (["a", "zoë"], 403)):
            assert await status_of(scene, "/", *(f"X-Role: {each}" for each in values)) == status


async def test_a_jwt_is_required_and_its_claims_are_in_the_scope(authority):
    issuer = Issuer()
    provider = issuer.entry(Forwarding={"HeaderName": "X-User"}, CreateIndex=1, ModifyIndex=1)
    async with served(authority) as scene:
        scene.agent.set("/v1/config/jwt-provider/staff", provider)
        await scene.publish(ALLOWED | {"JWT": {"Providers": [{"Name": "staff"}]}})
        for token, status in ((Issuer().token(), 403), (issuer.token(sub="ann"), 200)):
            headers = {"Authorization": f"Bearer {token}", "X-User": "mine"}
            assert (await scene.client.get("/", headers=headers)).status_code == status
    (scope,) = scene.app.scopes
    headers = dict(scope["headers"])
    assert (headers[b"x-user"].decode(), b"authorization" in headers) == (
        token.split(".")[1],
        False,
    )
    assert scope["lictor.claims"]["staff"]["sub"] == "ann"


async def test_the_first_token_of_a_new_key_is_accepted(authority, tmp_path):
    keys = tmp_path / "keys.json"
    old, new, source = Issuer(), Issuer(key_id="new"), {"Local": {"Filename": str(keys)}}
    keys.write_text(old.jwks)
    async with served(authority) as scene:
        provider = old.entry(JSONWebKeySet=source, CreateIndex=1, ModifyIndex=1)
        scene.agent.set("/v1/config/jwt-provider/staff", provider)
        await scene.publish(ALLOWED | {"JWT": {"Providers": [{"Name": "staff"}]}})
        assert await status_of(scene, "/", f"Authorization: Bearer {old.token()}") == 200
        keys.write_text(new.jwks)
        assert await status_of(scene, "/", f"Authorization: Bearer {new.token()}") == 200


@pytest.mark.parametrize("deny", [rule("web", "api", "deny"), denying(PathExact="/stream")])
async def test_a_later_deny_ends_websockets_and_streams(authority, deny):
    async with (
        served(authority, NO_ADMIN) as scene,
        aiohttp.ClientSession(connector=MeshConnector(scene.web)) as session,
    ):
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect("http://api.mesh/admin/x")
        assert scene.app.scopes == []
        async with (
            session.ws_connect("http://api.mesh/stream") as socket,
            scene.client.stream("GET", "/stream") as response,
        ):
            await scene.publish(denying(PathExact="/other"))
            await socket.send_str("hello")
            assert await socket.receive_str() == "hello"
            scene.app.lines.put_nowait(b"one")
            chunks = response.aiter_raw()
            assert await anext(chunks) == b"one"
            await scene.publish(deny)
            assert (await socket.receive()).type is not aiohttp.WSMsgType.TEXT
            with pytest.raises(httpx.TransportError):
                await anext(chunks)
        scene.app.lines.put_nowait(None)
    assert [caller(scope).service for scope in scene.app.scopes] == ["web", "web"]


async def test_a_new_connection_gets_the_new_leaf(authority):
    async def certificate():
        response = await scene.client.get("/", headers={"Connection": "close"})
        return response.extensions["network_stream"].get_extra_info("ssl_object").getpeercert(True)

    async with served(authority, ALLOWED) as scene:
        before, state = await certificate(), scene.api._state
        scene.agent.set(leaf_path("api"), authority.leaf("api"))
        assert await state._next(state.runtime.clock.now() + 10)
        assert await certificate() != before


async def test_open_requests_finish_before_the_lifespan_ends(authority):
    closing = asyncio.Event()

    async def note():
        closing.set()

    async with served(authority, ALLOWED) as scene:
        scene.api.on_close(note)
        async with scene.client.stream("GET", "/stream") as response:
            leaving = asyncio.create_task(scene.api.__aexit__())
            await closing.wait()  # asyncio leaks a socket that it accepts while its server closes
            while await is_reached(scene):  # noqa: ASYNC110 - there is no event
                await asyncio.sleep(0.01)
            scene.app.lines.put_nowait(b"last")
            scene.app.lines.put_nowait(None)
            assert await response.aread() == b"last"
        await leaving
    assert scene.app.events == ["lifespan.startup", "response", "lifespan.shutdown"]


async def is_reached(scene):
    try:
        _, writer = await scene.web.dial("api", timeout=1)
    except OSError:
        return False
    writer.close()
    return True


async def test_a_request_that_outlasts_the_drain_is_ended(authority):
    async with (
        served(authority, ALLOWED, drain_timeout=0) as scene,
        scene.client.stream("GET", "/stream") as response,
    ):
        await scene.api.__aexit__()
        with pytest.raises(httpx.TransportError):
            await response.aread()
    assert scene.app.events == ["lifespan.startup", "lifespan.shutdown"]


@pytest.mark.parametrize("framework", ["asgi", "aiohttp"])
async def test_a_caller_that_has_not_seen_the_deregistration_is_served(
    authority, monkeypatch, framework
):
    monkeypatch.setattr(drain, "QUIET", 60)
    monkeypatch.setattr(drain, "MAX_WAIT", 60)
    async with two_services(authority, ALLOWED) as scene:
        for path in ("register", "deregister/one"):
            scene.agent.set(f"/v1/agent/service/{path}", None)
        if framework == "asgi":
            listener = await serve_asgi(scene.api, Recorder(), "127.0.0.1", 0)
        else:
            listener = await serve_app(scene.api, aiohttp_web.Application(), "127.0.0.1", 0)
        scene.announce(listener.address)
        await scene.api.register(listener.address[1], service_id="one")
        before = await scene.client.post("/")
        assert "connection" not in before.headers
        leaving = asyncio.create_task(scene.api.__aexit__())
        await eventually(lambda: scene.api.drain.has_begun)
        for _ in ("the pooled connection", "a new one"):
            response = await scene.client.post("/")
            assert response.status_code == before.status_code
            assert response.headers["connection"] == "close"
        monkeypatch.setattr(drain, "QUIET", 0)
        await leaving


async def test_options_reach_uvicorn_and_a_root_path_does_not_hide_a_denied_path(authority):
    async with served(authority, NO_ADMIN, root_path="/v1", headers=[("x-a", "1")]) as scene:
        assert (await scene.client.get("/admin/users")).status_code == 403
        assert (await scene.client.get("/users")).headers["x-a"] == "1"
    (scope,) = scene.app.scopes
    assert (scope["root_path"], scope["path"]) == ("/v1", "/v1/users")


@pytest.mark.parametrize(
    "name", ["http", "proxy_headers", "ssl_keyfile", "reload", "limit_max_requests", "workers", "x"]
)
async def test_an_option_that_cannot_work_is_refused_by_name(name):
    with pytest.raises(TypeError, match=name):
        await serve_asgi(None, Recorder(), "127.0.0.1", 0, **{name: 1})


async def test_a_successor_takes_over_a_shared_port(authority):
    meshes = []

    async def successor(*arguments):
        meshes.append(current_mesh())
        await Recorder()(*arguments)

    async with two_services(authority, ALLOWED) as scene:
        first = await serve_asgi(scene.api, Recorder(), "127.0.0.1", 0, reuse_port=True)
        await serve_asgi(scene.api, successor, *first.address, reuse_port=True)
        await first.close()
        scene.announce(first.address)
        await scene.client.get("/")
    assert meshes == [scene.api, scene.api]  # the lifespan and the request
    with pytest.raises(RuntimeError):
        current_mesh()


async def test_signals_and_logging_stay_as_they_are(authority):
    def setup():
        loggers = [logging.getLogger(name) for name in ("uvicorn", "uvicorn.access")]
        handlers = [signal.getsignal(each) for each in (signal.SIGINT, signal.SIGTERM)]
        return handlers, [(list(each.handlers), each.level, each.propagate) for each in loggers]

    before = setup()
    async with served(authority, ALLOWED):
        assert setup() == before


async def test_a_failed_start_raises_and_leaves_nothing_running(authority):
    async def failing(scope, receive, send):
        await receive()
        await send({"type": "lifespan.startup.failed", "message": "no database"})

    async with two_services(authority) as scene:
        with pytest.raises(RuntimeError, match="startup failed"):
            await serve_asgi(scene.api, failing, "127.0.0.1", 0)
        taken, app = await scene.api.listen(asyncio.Protocol, "127.0.0.1", 0), Recorder()
        with pytest.raises(OSError, match="in use"):
            await serve_asgi(scene.api, app, *taken.address)
        assert app.events == ["lifespan.startup", "lifespan.shutdown"]


async def test_django_is_served(authority):
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.http import HttpResponse
    from django.urls import path

    def view(request, name):
        return HttpResponse(f"{name} for {caller(request.scope).service}")

    routes = type("Routes", (), {"urlpatterns": [path("<path:name>", view)]})
    settings.configure(ROOT_URLCONF=routes, ALLOWED_HOSTS=["api.mesh"], LOGGING_CONFIG=None)
    async with served(authority, NO_ADMIN, app=get_asgi_application()) as scene:
        assert (await scene.client.get("/users/7")).text == "users/7 for web"
        assert (await scene.client.get("/admin/x")).status_code == 403


def test_the_extras_are_needed_only_on_use():
    program = """
import asyncio, sys
sys.modules["httpx"] = sys.modules["uvicorn"] = None
from lictor.connect.client import *
try:
    from lictor.connect.client import MeshTransport
except ImportError as error:
    print(error)
try:
    asyncio.run(serve_asgi(None, print, "127.0.0.1", 0))
except ImportError as error:
    print(error)
"""
    printed = subprocess.check_output([sys.executable, "-P", "-c", program], text=True, timeout=60)
    assert "lictor[httpx]" in printed
    assert "lictor[asgi]" in printed


# -- a framework that never calls permit ----------------------------------------------------------


@pytest.mark.parametrize("http", ["h11", "httptools"])
async def test_without_permit_no_denied_handler_runs(authority, http):
    async with plain_uvicorn(authority, NO_ADMIN, http=http) as scene:
        posts = (scene.client.post("/admin/x", content=b"x" * 99_999) for _ in range(20))
        assert {each.status_code for each in await asyncio.gather(*posts)} == {403}
        assert (await scene.client.post("/a", content=b"x" * 2**20)).content == b"x" * 2**20
        await scene.publish(denying(PathExact="/a"))
        assert (await scene.client.get("/a")).status_code == 403
        assert [scope["path"] for scope in scene.app.scopes] == ["/a"]


async def test_without_permit_a_websocket_lasts_until_it_is_denied(authority):
    async with (
        plain_uvicorn(authority, NO_ADMIN) as scene,
        aiohttp.ClientSession(connector=MeshConnector(scene.web)) as session,
        session.ws_connect("http://api.mesh/talk") as socket,
    ):
        await socket.send_str("hello")
        assert await socket.receive_str() == "hello"
        await scene.publish(denying(PathExact="/talk"))
        await socket.send_str("again")
        assert (await socket.receive()).type is not aiohttp.WSMsgType.TEXT


async def test_without_permit_only_a_verified_payload_arrives(authority):
    issuer = Issuer()
    provider = issuer.entry(Forwarding={"HeaderName": "X-User"}, CreateIndex=1, ModifyIndex=1)
    token, forged = issuer.token(), ("X-User: mine", "X-Forwarded-Client-Cert: mine")
    async with plain_uvicorn(authority) as scene:
        scene.agent.set("/v1/config/jwt-provider/staff", provider)
        await scene.publish(ALLOWED | {"JWT": {"Providers": [{"Name": "staff"}]}})
        assert await status_of(scene, "/", *forged) == 403
        assert await status_of(scene, "/", *forged, f"Authorization: Bearer {token}") == 200
    (scope,) = scene.app.scopes
    values = [value.decode() for _, value in scope["headers"]]
    assert values == ["a", f"Bearer {token}", token.split(".")[1]]


@asynccontextmanager
async def http2_server(authority, *, permits=()):
    """It calls ``permit`` for the paths in ``permits``, and never ends ``/stream``.

    ``scene.get`` uses one connection, and returns a status, or ``None`` once that is closed.
    """

    class Server(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport, self.tls = transport, transport.get_extra_info("ssl_object")
            self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
            self.h2.initiate_connection()
            transport.write(self.h2.data_to_send())

        def data_received(self, data):
            for event in self.h2.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    scene.paths.append(path := dict(event.headers)[b":path"].decode())
                    is_ok = (
                        path not in permits or scene.api.permit(self.tls, "GET", path, {}).allowed
                    )
                    headers = [(":status", "200" if is_ok else "403")]
                    self.h2.send_headers(event.stream_id, headers, end_stream=path != "/stream")
            self.transport.write(self.h2.data_to_send())

    async def get(path):
        pseudo = {":method": "GET", ":scheme": "https", ":authority": "a", ":path": path}
        client.send_headers(client.get_next_available_stream_id(), pseudo.items(), end_stream=True)
        writer.write(client.data_to_send())
        with suppress(OSError):
            while content := await reader.read(1024):
                for event in client.receive_data(content):
                    if isinstance(event, h2.events.ResponseReceived):
                        return int(dict(event.headers)[b":status"])
        return None

    client = h2.connection.H2Connection()
    client.initiate_connection()
    async with two_services(authority, NO_ADMIN) as scene:
        scene.announce((await scene.api.listen(Server, "127.0.0.1", 0, requests=True)).address)
        reader, writer = await scene.web.dial("api")
        scene.get, scene.paths = get, []
        with closing(writer):
            yield scene


@pytest.mark.parametrize("permits", [(), {"/a"}, {"/a", "/admin/x", "/b"}], ids=len)
async def test_an_http2_server_never_reads_a_denied_request(authority, permits):
    async with http2_server(authority, permits=permits) as scene:
        assert [await scene.get(path) for path in ("/a", "/admin/x", "/b")] == [200, 403, 200]
        assert scene.paths == ["/a", "/b"]


async def test_each_context_negotiates_its_own_application_protocols(authority):
    async def negotiated(served, offered):
        ours, theirs = scene.api.server_context(requests=True), scene.web.client_context("api")
        for context, protocols in ((ours, served), (theirs, offered)):
            if protocols:
                context.set_alpn_protocols(protocols)
        server = await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0, ssl=ours)
        async with server:
            address = server.sockets[0].getsockname()
            reader, writer = await asyncio.open_connection(*address, ssl=theirs)
            with closing(writer):
                protocol = writer.get_extra_info("ssl_object").selected_alpn_protocol()
                await reader.read()
                return protocol

    cases = [(["h2"], ["http/1.1", "h2"]), ([], ["h2"]), (["h2"], []), (["h2"], ["other"])]
    async with two_services(authority, NO_ADMIN) as scene:
        found = await asyncio.gather(*(negotiated(*case) for case in cases))
    assert found == ["h2", None, None, None]


async def test_an_http2_stream_lasts_until_it_is_denied(authority):
    async with http2_server(authority) as scene:
        assert [await scene.get(path) for path in ("/done", "/stream")] == [200, 200]
        await scene.publish(denying(PathExact="/done"))
        assert await scene.get("/a") == 200
        await scene.publish(denying(PathExact="/stream"))
        assert await scene.get("/a") is None


@pytest.mark.parametrize("parser", ["h11", "httptools"])
async def test_an_http1_server_runs_nothing_for_the_preface_of_http2(
    authority, parser, monkeypatch
):
    monkeypatch.setattr("lictor.connect.client.listener.SETTINGS_TIMEOUT", 0.1)
    async with plain_uvicorn(authority, NO_ADMIN, http=parser) as scene:
        reader, writer = await scene.web.dial("api")
        with closing(writer), suppress(OSError):
            writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            for _ in range(100):  # uvicorn's connection ends at its next read
                if reader.at_eof() or reader.exception():
                    break
                await asyncio.sleep(0.1)
                writer.write(bytes(9))
            assert await reader.read(1024) == b""
        assert scene.app.scopes == []


async def test_a_server_that_calls_permit_is_not_disturbed(authority):
    async def handle(reader, writer):
        stream = writer.get_extra_info("ssl_object")
        while line := await reader.readline():
            await reader.readuntil(b"\r\n\r\n")
            method, target, _ = line.decode().split()
            is_allowed = (
                target == "/admin/forgotten" or scene.api.permit(stream, method, target, {}).allowed
            )
            writer.write(
                b"HTTP/1.1 %d X\r\nContent-Length: 15\r\n\r\n" % (200 if is_allowed else 403)
            )
            writer.write(b"HTTP/1.1 200 OK")
        writer.close()

    async with two_services(authority, NO_ADMIN) as scene:

        def protocol():
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), handle)

        scene.announce((await scene.api.listen(protocol, "127.0.0.1", 0, requests=True)).address)
        for path, status in (("/a", 200), ("/admin/x", 403), ("/a", 200)):
            assert (await scene.client.get(path)).status_code == status
        assert (await scene.client.get("/admin/forgotten")).status_code == 403
        assert (await scene.client.get("/a")).status_code == 200
        await scene.client.aclose()


async def test_the_gate_drops_an_override_and_permit_denies_it(authority):
    override, seen = {"script_name": "/a"}, []

    async def handle(reader, writer):
        head, stream = await reader.readuntil(b"\r\n\r\n"), writer.get_extra_info("ssl_object")
        seen.extend(
            (b"script_name" in head, scene.api.permit(stream, "GET", "/a/admin", override).allowed)
        )
        writer.write(b"HTTP/1.1 204 X\r\n\r\n")
        writer.close()

    async with two_services(authority, NO_ADMIN) as scene:

        def protocol():
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), handle)

        scene.announce((await scene.api.listen(protocol, "127.0.0.1", 0, requests=True)).address)
        assert (await scene.client.get("/a/admin", headers=override)).status_code == 204
        assert seen == [False, False]
        await scene.client.aclose()


# -- the httpx transport --------------------------------------------------------------------------


async def test_the_transport_pools_connections_and_streams_bodies(authority):
    async def chunks():
        for _ in range(64):
            yield b"x" * 16384

    async with served(authority, ALLOWED) as scene:
        assert len((await scene.client.post("/", content=chunks())).content) == 2**20
        for url in ("https://api.mesh/", "http://api.mesh:1234/"):
            assert (await scene.client.get(url)).status_code == 200
        assert len({scope["client"] for scope in scene.app.scopes}) == 1
        assert (await scene.client.get("http://api.dc1.mesh/")).status_code == 200
        await scene.publish(rule("web", "api", "deny"))
        with pytest.raises(httpx.TransportError):
            await scene.client.get("/")
        await scene.publish(ALLOWED)
        assert (await scene.client.get("http://api.dc1.mesh/")).status_code == 200  # a new one


async def test_the_transport_raises_the_errors_of_httpx(authority):
    async with served(authority, ALLOWED) as scene:
        with pytest.raises(httpx.ReadTimeout):
            await scene.client.get("/stream", timeout=httpx.Timeout(10, read=0.05))
        scene.app.lines.put_nowait(None)
        with pytest.raises(httpx.ConnectTimeout):
            await scene.client.get("http://late.mesh/", timeout=0.05)
        scene.web._state._followed["nobody", ""] = 0.0  # no endpoint is expected any more
        with pytest.raises(httpx.ConnectError, match="nobody has no healthy instance"):
            await scene.client.get("http://nobody.mesh/")
        with pytest.raises(httpx.UnsupportedProtocol):
            await scene.client.get("ftp://api.mesh/")


async def test_the_transport_connects_to_other_hosts_as_usual(authority):
    async def plain(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(plain, "127.0.0.1", 0)
    async with server, two_services(authority) as scene:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        assert (await scene.client.get(url)).status_code == 204


@asynccontextmanager
async def empty_aiohttp(authority, *rules):
    async with two_services(authority, *rules) as scene:
        app = aiohttp_web.Application()
        scene.announce((await serve_app(scene.api, app, "127.0.0.1", 0)).address)
        yield scene


@pytest.mark.parametrize("serve", [served, plain_uvicorn, empty_aiohttp])
async def test_a_retired_root_closes_a_connection_with_its_next_response(authority, serve):
    async with serve(authority, ALLOWED) as scene:
        first, new = await scene.client.get("/"), Authority().roots
        for roots, header in (([*authority.roots, *new], None), (new, "close")):
            scene.agent.set(ROOTS, authority.trusted(roots))
            assert await scene.api._state._next(scene.api.runtime.clock.now() + 10)
            response = await scene.client.get("/")
            assert response.status_code == first.status_code
            assert response.headers.get("connection") == header
        with pytest.raises(httpx.TransportError):
            await scene.client.get("/")
