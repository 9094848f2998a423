"""aiohttp, httpx and requests reach services by name."""

import asyncio
import ssl
from collections import Counter
from contextlib import AsyncExitStack

import aiohttp
import httpx
import pytest
import requests
import trustme
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec.structs import replace

from lictor.client import AsyncClient, Client, Instance, Node
from lictor.client.aiohttp_resolver import ServiceResolver
from lictor.client.core import balancer
from lictor.client.core.balancer import Target, rotated, target_of
from lictor.client.httpx_transport import AsyncDiscoveryTransport, DiscoveryTransport
from lictor.client.requests_adapter import DiscoveryAdapter

NOT_CONNECTED = (aiohttp.ClientConnectorError, httpx.ConnectError, requests.ConnectionError)
URL = "http://web.service.consul/path"


@pytest.mark.parametrize(
    ("host", "target"),
    [
        ("WEB.service.consul.", Target("web")),
        ("v1.2.web.service.consul", Target("web", "v1.2")),
        ("web.service.dc2.consul", Target("web", "", "dc2")),
        ("service.service.consul", Target("service")),
        ("service.consul", None),
        ("a.node.consul", None),
        ("web.service.notconsul", None),
    ],
)
def test_a_host_name_is_read_as_dns_reads_it(host, target):
    assert target_of(host, "consul") == target


def test_instances_come_first_by_their_weights():
    texts = dict.fromkeys(("id", "name", "address"), "") | {"status": "passing", "node": Node("n")}
    one = Instance(**texts, port=1, tags=(), meta={}, weight=90, checks=())
    instances = [one, replace(one, port=2, weight=10)]
    firsts = Counter(rotated(instances, turn)[0].port for turn in range(100))
    assert 89 <= firsts[1] <= 91


@pytest.fixture
async def c(lictor_agent):
    async with AsyncClient(lictor_agent.address) as client:
        yield client


@pytest.fixture(scope="module")
def ca():
    return trustme.CA()


def rebuilt(request):
    parts = {name: getattr(request, name) for name in ("headers", "stream", "extensions")}
    return httpx.Request(request.method, request.url, **parts)


class Rebuilding(httpx.HTTPTransport):
    def handle_request(self, request):
        return super().handle_request(rebuilt(request))


class AsyncRebuilding(httpx.AsyncHTTPTransport):
    async def handle_async_request(self, request):
        return await super().handle_async_request(rebuilt(request))


@pytest.fixture
def requests_session(lictor_agent):
    with Client(lictor_agent.address) as client, requests.Session() as session:
        for scheme in ("http://", "https://"):
            session.mount(scheme, DiscoveryAdapter(client))
        yield session


@pytest.fixture(params=["aiohttp", "httpx", "async httpx", "requests"])
async def post(request, c, lictor_agent, ca):
    """Sends a request, and returns the text of the response."""
    ca.configure_trust(tls := ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    async with AsyncExitStack() as stack:
        if request.param == "aiohttp":
            connector = ServiceResolver(c).connector(ssl=tls)
            session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))

            async def send(url):
                return await (await session.post(url, data=b"body")).text()

        elif request.param == "requests":
            session = request.getfixturevalue("requests_session")
            trusted = stack.enter_context(ca.cert_pem.tempfile())

            async def send(url):
                return (await asyncio.to_thread(session.post, url, b"body", verify=trusted)).text

        elif request.param.startswith("httpx"):
            inner = Rebuilding if "rebuilt" in request.param else httpx.HTTPTransport
            client = stack.enter_context(Client(lictor_agent.address))
            transport = DiscoveryTransport(client, transport=inner(verify=tls))
            session = stack.enter_context(httpx.Client(transport=transport))

            async def send(url):
                return (await asyncio.to_thread(session.post, url, content=b"body")).text

        else:
            inner = AsyncRebuilding if "rebuilt" in request.param else httpx.AsyncHTTPTransport
            transport = AsyncDiscoveryTransport(c, transport=inner(verify=tls))
            session = await stack.enter_async_context(httpx.AsyncClient(transport=transport))

            async def send(url):
                return (await session.post(url, content=b"body")).text

        yield send


@pytest.fixture
async def start(c):
    """Starts and registers an instance that answers with its name and what it received."""
    async with AsyncExitStack() as stack:

        async def instance(name, **more):
            async def answer(request):
                return web.Response(text=f"{name} {request.url} {await request.text()}")

            server = await stack.enter_async_context(RawTestServer(answer))
            await c.agent.register("web", port=server.port, service_id=name, tags=name, **more)
            return server

        yield instance


async def names(post, url=URL):
    return Counter([(await post(url)).split()[0] for _ in range(6)])


async def until(read, expected):
    for _ in range(1000):
        if await read() == expected:
            return
        await asyncio.sleep(0.01)
    pytest.fail(f"never {expected}")


async def test_requests_are_balanced_over_the_instances_that_are_healthy(c, start, post):
    a, b = await start("a"), await start("b", address="localhost")
    assert await names(post) == {"a": 3, "b": 3}
    tagged = "http://b.web.service.consul/?q=1"
    assert await post(tagged) == f"b {tagged} body"
    assert (await post(a.make_url("/").human_repr())).startswith("a ")
    await c.agent.maintenance("a", enable=True)
    await until(lambda: names(post), {"b": 6})
    await start("c")
    await until(lambda: names(post), {"b": 3, "c": 3})
    await b.close()  # it is still listed as healthy
    assert await names(post) == {"c": 6}
    with pytest.raises(NOT_CONNECTED, match="no passing"):
        await post("http://db.service.consul/")


async def test_requests_keeps_the_name_for_redirects_and_cookies(c, requests_session):
    async def answer(request):
        if request.path == "/path":
            return web.Response(status=302, headers={"Location": "/next", "Set-Cookie": "a=1"})
        return web.Response(text=f"{request.url} {request.cookies['a']}")

    async with RawTestServer(answer) as server:
        await c.agent.register("web", port=server.port)
        response = await asyncio.to_thread(requests_session.get, URL, timeout=(60, 60))
    assert response.text == f"{response.url} 1" == "http://web.service.consul/next 1"


async def test_requests_reaches_an_instance_without_the_proxy(start, requests_session):
    await start("a")
    proxies = {"http": str((await start("proxy")).make_url(""))}
    url = "http://a.web.service.consul/"
    response = await asyncio.to_thread(requests_session.get, url, proxies=proxies)
    assert response.text.startswith("a ")


async def test_a_redirect_gives_no_instance_the_proxys_password(c, requests_session):
    received = []

    async def redirect_once(request):
        received.append(request.headers.get("Proxy-Authorization"))
        return web.Response(status=200 if received[1:] else 302, headers={"Location": "/next"})

    async with RawTestServer(redirect_once) as server:
        await c.agent.register("web", port=server.port)
        proxies = {"http": f"http://user:secret@127.0.0.1:{server.port}"}
        await asyncio.to_thread(requests_session.get, URL, proxies=proxies)
    assert received == [None, None]


async def test_a_request_that_was_sent_goes_to_no_second_instance(c, post):
    received = []

    async def hang_up(request):
        received.append(await request.read())
        request.transport.abort()
        return web.Response()

    async with RawTestServer(hang_up) as server:
        for name in "ab":
            await c.agent.register("web", port=server.port, service_id=name)
        with pytest.raises((aiohttp.ClientError, httpx.TransportError, requests.ConnectionError)):
            await post(URL)
    assert received == [b"body"]


@pytest.fixture
async def shared_port(c, ca):
    """Of the services ``blog`` and ``pay``. Its certificate names only the first."""

    async def answer(request):
        return web.Response(text=str(request.transport.get_extra_info("peername")))

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("blog.service.consul").configure_cert(tls)
    server = RawTestServer(answer)
    await server.start_server(ssl=tls)
    async with server:
        for name in ("blog", "pay"):
            await c.agent.register(name, address="127.0.0.1", port=server.port)
        yield server.port
        for handler in server.handler.connections:  # an idle client answers no TLS shutdown
            if handler.transport:
                handler.transport.abort()


@pytest.mark.parametrize("post", ["httpx", "async httpx", "requests"], indirect=True)
async def test_a_pooled_connection_serves_only_the_name_that_it_verified(post, shared_port):
    connection = await post("https://blog.service.consul/")
    for host in ("pay.service.consul", f"127.0.0.1:{shared_port}"):
        with pytest.raises(NOT_CONNECTED, match=r"CERTIFICATE_VERIFY_FAILED|CertificateError"):
            await post(f"https://{host}/")
    assert await post("https://blog.service.consul/") == connection


@pytest.mark.usefixtures("shared_port")
@pytest.mark.parametrize("post", ["httpx, rebuilt", "async httpx, rebuilt"], indirect=True)
async def test_a_rebuilt_request_does_not_use_the_connection_of_another_name(post):
    assert await post("https://blog.service.consul/") == await post("https://blog.service.consul/")
    with pytest.raises(httpx.ConnectError):
        await post("https://pay.service.consul/")
    assert await post("https://blog.service.consul/")


async def test_the_least_recently_used_watch_ends(c, monkeypatch):
    monkeypatch.setattr(balancer, "MAX_WATCHED", 2)
    for service in "abac":
        await c.balancer.choose(service)
    assert [target.service for target in c.balancer._watched] == ["a", "c"]


async def test_requests_retries_at_another_instance(c, lictor_agent, start):
    async def unavailable(_):
        return web.Response(status=503)

    await start("a")
    retry = requests.adapters.Retry(1, status_forcelist=[503], allowed_methods=None)
    async with RawTestServer(unavailable) as server:
        await c.agent.register("web", port=server.port)
        with Client(lictor_agent.address) as client, requests.Session() as session:
            session.mount("http://", DiscoveryAdapter(client, max_retries=retry))
            for _ in range(4):
                response = await asyncio.to_thread(session.post, URL, b"body")
                assert response.text == f"a {URL} body"
