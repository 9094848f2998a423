"""The xDS server of an agent with ACLs, against scripted clients on loopback."""

import asyncio
import re
import socket
from contextlib import ExitStack, asynccontextmanager, suppress

import aiohttp
import grpc
import pytest
import trustme
from h2.connection import H2Connection
from support.polling import eventually
from support.processes import free_port
from support.xds_client import DeltaClient

from lictor.connect.traffic.telemetry import trust_digest
from lictor.connect.xds.client import BOOTSTRAP_KEYS
from lictor.connect.xds.resource import CLUSTER, ENDPOINTS, EXTENSION, LISTENER, RUNTIME, SECRET
from lictor.daemon import grpc_ports, grpc_relay
from lictor.testing import running_agent

pytestmark = pytest.mark.acceptance

from lictor.connect.xds import feed, server, session, shares  # noqa: E402
from lictor.connect.xds.traffic import (  # noqa: E402
    access_log_service,
    backlog,
    denied_callers,
    reports,
)

ROOT = "00000000-0000-0000-0000-000000000001"
PROXY = "web-sidecar-proxy"
ACLS = {
    "acl.enabled": True,
    "acl.default_policy": "deny",
    "acl.tokens.initial_management": ROOT,
    "acl.tokens.agent": ROOT,
    "telemetry.prometheus_retention_time": "60s",
}


class Agent:
    def __init__(self, http, port):
        self.http, self.port = http, port
        self.channel = None

    async def ask(self, method, path, body=None, token=ROOT):
        headers = {"X-Consul-Token": token}
        async with self.http.request(method, path, json=body, headers=headers) as response:
            assert response.status == 200, await response.text()
            is_json = response.content_type == "application/json"
            return await (response.json() if is_json else response.text())

    async def token(self, service):
        body = {"ServiceIdentities": [{"ServiceName": service}]}
        return await self.ask("PUT", "/v1/acl/token", body)

    async def register(self, name, instance, *upstreams):
        definitions = [
            {"DestinationName": n, "LocalBindPort": 1 + at} for at, n in enumerate(upstreams)
        ]
        sidecar = {
            "Checks": [{"TTL": "1h", "Status": "passing"}],
            "Proxy": {"Upstreams": definitions},
        }
        body = {"Name": name, "ID": instance, "Port": 80, "Connect": {"SidecarService": sidecar}}
        await self.ask("PUT", "/v1/agent/service/register", body)

    async def streams(self, token=ROOT):
        return await self.ask("GET", "/v1/lictor/xds", token=token)

    def client(self, token=ROOT, proxy=PROXY):
        return DeltaClient(self.channel, proxy, token)

    async def proxyless(self, token, *services):
        client = DeltaClient(self.channel, "app", token, lictor_proxyless="1")
        await client.send(LISTENER, resource_names_subscribe=services)
        return client

    async def reader(self, service):
        policy = {"Name": service, "Rules": f'service "{service}" {{ policy = "read" }}'}
        await self.ask("PUT", "/v1/acl/policy", policy)
        token = await self.ask("PUT", "/v1/acl/token", {"Policies": [{"Name": service}]})
        return token["SecretID"]


@asynccontextmanager
async def serving(**settings):
    port = free_port()
    async with (
        running_agent({"ports.grpc": port, **ACLS, **settings}) as running,
        aiohttp.ClientSession(running.http_url) as http,
    ):
        agent = Agent(http, port)
        await agent.register("web", "web", "api", "db")
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as agent.channel:
            yield agent


@pytest.fixture
async def agent(monkeypatch):
    monkeypatch.setattr(feed, "RECHECK_INTERVAL", 0.05)
    async with serving(**{"http_config.block_endpoints": ["/v1/agent/connect"]}) as served:
        yield served


async def test_a_service_identity_gets_its_certificate_and_only_changed_endpoints(agent):
    client = agent.client((await agent.token("web"))["SecretID"])
    await client.warm_up()
    assert b"PRIVATE KEY" in (await client.fetch(SECRET, "leaf")).resources[0].resource.value
    await agent.register("unrelated", "unrelated")
    await agent.register("db", "db-1")
    response = await client.accept()
    assert response.type_url == ENDPOINTS
    assert [each.name.partition(".")[0] for each in response.resources] == ["db"]


async def test_a_report_confirms_the_roots_only_once_they_are_acknowledged(agent, monkeypatch):
    sent, request = [], reports.ReportProxy
    monkeypatch.setattr(reports, "ReportProxy", lambda it: sent.append(it.trust) or request(it))
    for name in ("FIRST_REPORT", "REPORT_INTERVAL"):
        monkeypatch.setattr(reports, name, 0.02)
    roots, client = await agent.ask("GET", "/v1/connect/ca/roots"), agent.client()
    digest = trust_digest([roots["Roots"][0]["RootCert"]], [roots["TrustDomain"]])
    await client.send(SECRET, resource_names_subscribe=["roots"])
    nonce = (await client.receive()).nonce
    await eventually(lambda: len(sent) > 1, interval=0.02)
    assert not {"", digest} & set(sent)
    await client.send(SECRET, response_nonce=nonce)
    await eventually(lambda: sent[-1] == digest, interval=0.02)


async def test_a_stream_is_refused_with_its_reason(agent):
    other = (await agent.token("api"))["SecretID"]
    for token, proxy, code in (
        ("", PROXY, "PERMISSION_DENIED"),
        (other, PROXY, "PERMISSION_DENIED"),
        ("00000000-0000-0000-0000-00000000dead", PROXY, "UNAUTHENTICATED"),
        (ROOT, "nobody", "NOT_FOUND"),
        (ROOT, "web", "FAILED_PRECONDITION"),
        (ROOT, "", "INVALID_ARGUMENT"),
    ):
        client = agent.client(token, proxy)
        await client.send(SECRET, resource_names_subscribe=["leaf"])
        assert (await client.ending())[0] == code
    assert {each["State"] for each in await agent.streams()} == {"closed"}
    assert await agent.streams(other) == []


async def test_a_deregistration_is_no_error(agent):
    client = agent.client()
    await client.warm_up()
    await agent.ask("PUT", "/v1/agent/service/deregister/web")
    await client.ending()
    assert [(it["State"], it["Errors"]) for it in await agent.streams()] == [("deregistered", [])]


async def test_a_proxy_that_a_scheduler_drains_follows_intentions_and_its_token(agent):
    token = await agent.token("web")
    intention = "/v1/connect/intentions/exact?source=api&destination=web"
    await agent.ask("PUT", intention, {"Action": "allow"})
    client = DeltaClient(agent.channel, PROXY, token["SecretID"], **{"lictor-scheduled": "true"})
    await client.warm_up()
    assert b"(?:api)" in (await client.fetch(EXTENSION, "lictor.rbac.web")).SerializeToString()
    await agent.ask("PUT", "/v1/agent/service/deregister/web")

    async def is_draining():
        return [(it["State"], it["Errors"]) for it in await agent.streams()] == [
            ("deregistered", [])
        ]

    await eventually(is_draining)
    await agent.ask("DELETE", intention)
    update = await client.accept()
    assert update.type_url == EXTENSION
    assert b"(?:api)" not in update.SerializeToString()
    await agent.ask("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    with suppress(grpc.aio.AioRpcError):
        while await client.receive() is not grpc.aio.EOF:  # further updates for the deny
            pass
    assert (await client.ending())[0] == "UNAUTHENTICATED"


@pytest.mark.parametrize("change", ["deleted", "narrowed"])
async def test_a_stream_ends_when_its_token_is_revoked(agent, change):
    token = await agent.token("web")
    client, path = agent.client(token["SecretID"]), f"/v1/acl/token/{token['AccessorID']}"
    await client.warm_up()
    if change == "deleted":
        await agent.ask("DELETE", path)
    else:
        await agent.ask("PUT", path, {"ServiceIdentities": [{"ServiceName": "api"}]})
    code, why = await client.ending()
    assert code == ("UNAUTHENTICATED" if change == "deleted" else "PERMISSION_DENIED")
    assert (await agent.streams())[0]["Errors"] == [f"{code}: {why}"]


async def test_a_nack_a_stale_nonce_and_an_unknown_type_are_reported(agent):
    client = agent.client()
    await client.send(SECRET, resource_names_subscribe=["roots"])
    nonce = (await client.receive()).nonce
    await client.send(SECRET, response_nonce=nonce, error_detail={"message": f"bad {ROOT}"})
    await client.send(SECRET, response_nonce=nonce)
    await client.send("type.googleapis.com/unheard.Of")
    assert (await client.fetch(LISTENER)).type_url == LISTENER  # and the secret is not sent again
    (stream,) = await agent.streams()
    assert (stream["State"], stream["StaleNonces"]) == ("rejected", 1)
    assert stream["UnknownTypes"] == ["type.googleapis.com/unheard.Of"]
    assert stream["Types"]["SDS"]["Rejected"][0]["Error"] == "bad <token>"
    metrics = await agent.ask("GET", "/v1/agent/metrics?format=prometheus")
    for outcome in ("nack", "stale_nonce", "unknown_type"):
        assert f'lictor_xds_requests_total{{outcome="{outcome}"}} 1' in metrics
    assert "lictor_xds_rejecting_streams 1" in metrics


async def test_a_client_that_never_reads_is_closed_without_blocking_others(agent, monkeypatch):
    await agent.register("web", "web", *(f"service-{number}" for number in range(40)))
    options = [("grpc.http2.lookahead_bytes", 1024), ("grpc.http2.bdp_probe", 0)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{agent.port}", options) as channel:
        silent, other = DeltaClient(channel, PROXY, ROOT), agent.client()
        await silent.send(CLUSTER)
        await silent.send(SECRET, resource_names_subscribe=["leaf"])
        await other.warm_up()

        async def states(*expected):
            return sorted(each["State"] for each in await agent.streams()) == list(expected)

        await eventually(lambda: states("pending", "synced"), interval=0.02)
        monkeypatch.setattr(session, "ACK_TIMEOUT", 0.0)
        await silent.send(LISTENER)
        await eventually(lambda: states("closed", "synced"), interval=0.02)
        assert "did not acknowledge" in str(await agent.streams())


async def test_streams_are_bounded_and_leave_nothing_behind(agent, monkeypatch):
    monkeypatch.setattr(server, "MAX_STREAMS_PER_CLIENT", 2)
    clients = [agent.client() for _ in range(3)]
    for client in clients[:2]:
        await client.fetch(CLUSTER)
    await clients[2].send(CLUSTER)
    assert (await clients[2].ending())[0] == "RESOURCE_EXHAUSTED"
    for client in clients[:2]:
        client.call.cancel()

    def watching():
        return [each for each in asyncio.all_tasks() if "/proxycfg/" in repr(each)]

    assert watching()
    await eventually(lambda: not watching(), interval=0.02, within=10)


async def test_proxyless_streams_need_a_readable_service_and_leave_room(agent, monkeypatch):
    async def refusal(token):
        return (await (await agent.proxyless(token, "web")).ending())[0]

    assert await refusal("") == "PERMISSION_DENIED"
    token = await agent.reader("web")
    clients = [await agent.proxyless(token, "web") for _ in range(2)]
    for client in clients:
        assert [each.name for each in (await client.accept()).resources] == ["web"]

    for budget in ("streams", "proxyless services"):
        with monkeypatch.context() as patch:
            patch.setitem(shares.PER_TOKEN, budget, 2)
            assert await refusal(token) == "RESOURCE_EXHAUSTED"
            await clients[0].call.done_writing()
            await clients.pop(0).ending()
            clients.append(await agent.proxyless(token, "web"))
            assert (await clients[-1].accept()).resources

    monkeypatch.setitem(shares.PER_TOKEN, "streams", 2)
    monkeypatch.setattr(server, "MAX_PROXYLESS_STREAMS", 2)
    assert await refusal(ROOT) == "RESOURCE_EXHAUSTED"
    await agent.client().warm_up()


async def test_the_oldest_stream_without_a_request_is_evicted(agent, monkeypatch):
    monkeypatch.setattr(server, "MAX_SILENT_STREAMS", 1)
    silent = [agent.client(), agent.client()]
    endings = [asyncio.ensure_future(each.ending()) for each in silent]
    (first,), _ = await asyncio.wait(endings, return_when=asyncio.FIRST_COMPLETED)
    assert first.result()[0] == "RESOURCE_EXHAUSTED"
    await agent.client().warm_up()
    await asyncio.gather(*endings)


def tls_settings(directory, port):
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(
        directory / "agent"
    )
    files = {f"tls.grpc.{name}": str(directory / "agent") for name in ("cert_file", "key_file")}
    return {"ports.grpc_tls": port, **files}


def count_open(connections):
    def is_open(connection):
        try:
            while connection.recv(4096, socket.MSG_DONTWAIT):
                pass
        except BlockingIOError:
            return True
        except ConnectionError:
            return False
        return False

    return sum(map(is_open, connections))


async def test_an_address_has_a_limit_over_both_ports(tmp_path):
    secure = free_port()
    settings = {"limits.grpc_max_conns_per_client": 3, **tls_settings(tmp_path, secure)}
    async with serving(**settings) as agent:
        with ExitStack() as stack:

            def connect(port, source="127.0.0.1"):
                address = ("127.0.0.1", port)
                return stack.enter_context(socket.create_connection(address, None, (source, 0)))

            held = [connect(port) for port in (agent.port, secure) * 4]
            other = connect(agent.port, "127.0.0.2")
            await eventually(lambda: count_open(held) == 3, interval=0.02)
            metrics = await agent.ask("GET", "/v1/agent/metrics?format=prometheus")
            assert 'lictor_xds_refused_connections_total{reason="crowded"} 5' in metrics
            assert count_open([other]) == 1
        await agent.streams()  # the agent has seen them close
        await agent.client().warm_up()


async def test_a_handshake_that_stalls_is_ended(tmp_path, monkeypatch):
    for module in (grpc_ports, grpc_relay):
        monkeypatch.setattr(module, "HANDSHAKE_STEP", 0.2)
    secure = free_port()
    settings = {"limits.https_handshake_timeout": "200ms", **tls_settings(tmp_path, secure)}
    async with serving(**settings) as agent:
        with ExitStack() as stack:
            held = []
            for port, sent in ((agent.port, b""), (agent.port, b"PRI"), (secure, b"\x16")):
                held.append(stack.enter_context(socket.create_connection(("127.0.0.1", port))))
                held[-1].sendall(sent)
            await eventually(lambda: count_open(held) == 0, interval=0.02, within=5)


async def test_a_connection_that_does_not_answer_a_ping_is_closed():
    path = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
    headers = {":method": "POST", ":scheme": "http", ":authority": "agent", ":path": path}
    headers |= {"content-type": "application/grpc", "te": "trailers"}
    client = H2Connection()
    client.initiate_connection()
    client.send_headers(1, list(headers.items()))  # without a stream there are no pings
    settings = {f"performance.grpc_keepalive_{name}": "200ms" for name in ("interval", "timeout")}
    async with serving(**settings) as agent:
        with socket.create_connection(("127.0.0.1", agent.port)) as silent:
            silent.sendall(client.data_to_send())
            await eventually(lambda: count_open([silent]) == 0, interval=0.02, within=5)


async def test_the_access_log_connections_of_a_proxy_are_not_counted():
    from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

    method = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
    identifier = {"node": {"id": PROXY}, "log_name": "outbound:tcp:db"}
    message = StreamAccessLogsMessage(identifier=identifier).SerializeToString()
    async with serving(**{"limits.grpc_max_conns_per_client": 2}) as agent:
        proxy, workers = agent.client(), []
        await proxy.warm_up()
        for _ in range(3):
            own = [("grpc.use_local_subchannel_pool", 1)]
            workers.append(grpc.aio.insecure_channel(f"127.0.0.1:{agent.port}", own))
            send = workers[-1].stream_unary(method)
            assert await send(iter([message]), metadata=[("x-consul-token", ROOT)]) == b""
        with pytest.raises(grpc.aio.AioRpcError, match="PERMISSION_DENIED"):
            await send(iter([message]))
        for worker in workers:
            await worker.close()


async def test_a_backlog_of_access_logs_marks_a_tap_as_incomplete(agent, monkeypatch):
    from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

    monkeypatch.setattr(reports, "REPORT_INTERVAL", 0.1)
    monkeypatch.setattr(backlog.Backlog, "may_have_dropped", lambda *_, **__: True)
    monkeypatch.setattr(feed.Feed, "reports_traffic", True)
    method = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
    identifier = {"node": {"id": PROXY}, "log_name": "inbound:http:web"}
    message = StreamAccessLogsMessage(identifier=identifier).SerializeToString()
    proxy, token = agent.client(), [("x-consul-token", ROOT)]
    await proxy.warm_up()
    await eventually(lambda: agent.ask("GET", "/v1/catalog/connect/web"), interval=0.02)
    async with agent.http.get("/v1/lictor/tap/web", headers=token) as tap, asyncio.timeout(30):
        while b"Incomplete" not in await tap.content.readline():
            await agent.channel.stream_unary(method)(iter([message]), metadata=token)


async def test_access_logs_that_a_deleted_token_leaves_unread_mark_a_tap_as_incomplete(
    agent, monkeypatch
):
    from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

    async def messages():
        """Nothing is written to a closed stream: gRPC's client would report INTERNAL for it."""
        message = StreamAccessLogsMessage(identifier=identifier).SerializeToString()
        yield message
        await was_deleted.wait()
        was_read.clear()
        yield message
        await was_read.wait()
        yield message  # left unread
        await asyncio.Event().wait()

    monkeypatch.setattr(access_log_service, "LAST_READ_TIMEOUT", 15)
    monkeypatch.setattr(reports, "REPORT_INTERVAL", 0.1)
    monkeypatch.setattr(feed.Feed, "reports_traffic", True)
    send = agent.channel.stream_unary(
        "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
    )
    identifier = {"node": {"id": PROXY}, "log_name": "inbound:http:web"}
    proxy, old, root = agent.client(), await agent.token("web"), [("x-consul-token", ROOT)]
    await proxy.warm_up()
    await eventually(lambda: agent.ask("GET", "/v1/catalog/connect/web"), interval=0.02)
    was_read, was_deleted = asyncio.Event(), asyncio.Event()
    monkeypatch.setattr(backlog.Backlog, "may_have_dropped", lambda *_, **__: was_read.set())
    call = send(messages(), metadata=[("x-consul-token", old["SecretID"])])
    await asyncio.wait_for(was_read.wait(), 30)  # a stream that is refused at once marks no tap
    async with agent.http.get("/v1/lictor/tap/web", headers=root) as tap, asyncio.timeout(15):
        while b"attached" not in (line := await tap.content.readline()):
            assert b"Incomplete" not in line
        await agent.ask("DELETE", f"/v1/acl/token/{old['AccessorID']}")
        was_deleted.set()
        assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
        while b"Incomplete" not in await tap.content.readline():
            pass


async def deny(agent, caller):
    """Make ``web`` an HTTP service that denies only ``caller``."""
    sources = [{"Name": caller, "Action": "deny"}, {"Name": "*", "Action": "allow"}]
    for entry in (
        {"Kind": "service-defaults", "Protocol": "http"},
        {"Kind": "service-intentions", "Sources": sources},
    ):
        await agent.ask("PUT", "/v1/config", {"Name": "web", **entry})


async def logging_proxy(agent, held=None):
    """A client that has the versions ``held``, and the versions that it is then sent."""
    metadata = dict.fromkeys(BOOTSTRAP_KEYS, "0")
    proxy, versions = DeltaClient(agent.channel, PROXY, ROOT, **metadata), {}
    await proxy.warm_up()
    for type_url, name in ((EXTENSION, "lictor.rbac.web"), (RUNTIME, "lictor")):
        if held is None:
            versions[name] = (await proxy.fetch(type_url, name)).resources[0].version
        else:
            has = {name: held[name]}
            await proxy.send(
                type_url, resource_names_subscribe=[name], initial_resource_versions=has
            )
    return proxy, versions


async def is_drained(proxy):
    """Whether a listener is replaced before the probe that is under way has ended."""
    has_begun = False
    async with asyncio.timeout(30):
        while (response := await proxy.accept()).type_url != LISTENER:
            for each in response.resources if response.type_url == RUNTIME else ():
                if b"lictor.probe" in each.resource.value:
                    has_begun = True
                elif has_begun:
                    return False
    return True


@pytest.mark.parametrize(
    "fault", ["", "idle", "unreadable", "refused", "ended", "dropped", "port full", "cut off"]
)
async def test_a_deny_drains_if_the_log_of_one_worker_fails(fault, monkeypatch):
    from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
    from envoy.service.load_stats.v3.lrs_pb2 import LoadStatsRequest

    def message():
        identifier = {"node": {"id": PROXY}, "log_name": "inbound:http:web"}
        logged = StreamAccessLogsMessage(identifier=identifier)
        logged.http_logs.log_entry.add().common_properties.start_time.GetCurrentTime()
        return logged.SerializeToString()

    async def workers():
        for _ in range(600):
            yield message()
            await asyncio.sleep(60 if fault == "idle" else 0.05)
            if fault == "port full":
                socket.create_connection(("127.0.0.1", agent.port)).close()
            elif fault in {"unreadable", "refused", "ended"}:
                data = message() + (b"\x12\x01\xff" if fault == "unreadable" else b"")
                await send(iter([data]), metadata=[] if fault == "refused" else token).code()

    async def load_reports():
        for index in range(600):
            failed = int(index == 1 or fault == "cut off")  # the first report is about the past
            stats = {"upstream_locality_stats": [{"total_error_requests": failed}]}
            yield LoadStatsRequest(node={"id": PROXY}, cluster_stats=[stats]).SerializeToString()
            await asyncio.sleep(0.2)

    monkeypatch.setattr(denied_callers, "PROBE_TIME", 3.5)  # a longer stall causes a drain
    monkeypatch.setattr("lictor.connect.xds.traffic.access_log_service.INTERVAL", 0.1)
    monkeypatch.setattr(backlog.Backlog, "may_have_dropped", lambda *_, **__: fault == "dropped")
    async with serving(**{"limits.grpc_max_conns_per_client": 1}) as agent:
        method = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"
        send, token = agent.channel.stream_unary(method), [("x-consul-token", ROOT)]
        await deny(agent, "other")
        proxy, _ = await logging_proxy(agent)
        await send(iter([message()]), metadata=token)  # its connection then stops counting
        with socket.create_connection(("127.0.0.1", agent.port)):
            call = send(workers(), metadata=token)
            method = "/envoy.service.load_stats.v3.LoadReportingService/StreamLoadStats"
            reporting = agent.channel.stream_stream(method)(load_reports(), metadata=token)
            await deny(agent, "caller")
            assert await is_drained(proxy) == (fault not in {"", "idle"})
            call.cancel()
            reporting.cancel()


async def test_a_deny_that_envoy_missed_is_enforced_without_any_log(agent, monkeypatch):
    async def is_gone():
        return not await agent.streams()

    monkeypatch.setattr(denied_callers, "PROBE_TIME", 0.1)
    await deny(agent, "other")
    proxy, held = await logging_proxy(agent)
    proxy.call.cancel()
    await eventually(is_gone, interval=0.02)
    await deny(agent, "caller")
    proxy, _ = await logging_proxy(agent, held)
    assert await is_drained(proxy)


async def test_the_ports_are_advertised_as_nomad_reads_them(agent):
    found = await agent.ask("GET", "/v1/agent/self")
    assert (found["DebugConfig"]["GRPCPort"], found["DebugConfig"]["GRPCTLSPort"]) == (
        agent.port,
        -1,
    )
    assert found["xDS"]["Ports"] == {"Plaintext": agent.port, "TLS": -1}
    (own,) = await eventually(lambda: agent.ask("GET", "/v1/catalog/service/consul"))
    assert own["ServiceMeta"]["grpc_port"] == str(agent.port)


async def test_the_tls_port_verifies_clients(tmp_path):
    ca, port = trustme.CA(), free_port()
    ours, theirs = ca.issue_cert("127.0.0.1"), ca.issue_cert("envoy")
    ca.cert_pem.write_to_path(tmp_path / "ca")
    ours.private_key_and_cert_chain_pem.write_to_path(tmp_path / "agent")
    files = {"ca_file": "ca", "cert_file": "agent", "key_file": "agent"}
    settings = {f"tls.grpc.{key}": str(tmp_path / name) for key, name in files.items()}
    settings |= {"ports.grpc": -1, "ports.grpc_tls": port, "tls.grpc.verify_incoming": True}
    identity = (theirs.private_key_pem.bytes(), theirs.cert_chain_pems[0].bytes())

    def channel(*identity):
        credentials = grpc.ssl_channel_credentials(ca.cert_pem.bytes(), *identity)
        return grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials)

    async with serving(**settings), channel(*identity) as known, channel() as anonymous:
        await DeltaClient(known, PROXY, ROOT).warm_up()
        assert (await DeltaClient(anonymous, PROXY, ROOT).ending())[0] == "UNAVAILABLE"


async def test_a_client_on_the_wrong_port_is_reported(tmp_path):
    ca, port, pair = trustme.CA(), free_port(), str(tmp_path / "agent")
    ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pair)
    settings = {"tls.grpc.cert_file": pair, "tls.grpc.key_file": pair, "ports.grpc_tls": port}
    credentials = grpc.ssl_channel_credentials(ca.cert_pem.bytes())
    async with (
        serving(**settings) as agent,
        grpc.aio.insecure_channel(f"127.0.0.1:{port}") as plain,
        grpc.aio.secure_channel(f"127.0.0.1:{agent.port}", credentials) as secure,
    ):
        for channel, reason in ((plain, "plain"), (secure, "tls")):
            await DeltaClient(channel, PROXY, ROOT).ending()
            metrics = await agent.ask("GET", "/v1/agent/metrics?format=prometheus")
            assert re.search(f'xds_refused_connections_total.reason="{reason}". [1-9]', metrics)


async def advertised(settings):
    async with (
        running_agent(settings) as running,
        aiohttp.ClientSession(running.http_url) as http,
    ):
        found = await Agent(http, 0).ask("GET", "/v1/agent/self")
    ports = [found["DebugConfig"][name] for name in ("GRPCPort", "GRPCTLSPort")]
    return ports, "xDS" in found, "grpc_port" in found["Member"]["Tags"]


async def test_an_unavailable_port_is_not_advertised(monkeypatch):
    nothing = ([-1, -1], False, False)
    assert await advertised({"ports.grpc_tls": free_port()}) == nothing  # no certificate
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match=f"gRPC on 127.0.0.1:{port}: address already in use"):
            await advertised({"ports.grpc": port})
        monkeypatch.setattr(grpc_ports, "DEV_PORT", port)  # as for a second dev agent
        assert await advertised({"ports.grpc": port}) == nothing
    monkeypatch.setattr(grpc_ports, "has_envoy_extra", lambda: False)
    assert await advertised({"ports.grpc": free_port()}) == nothing


async def test_the_ports_need_no_token():
    async with serving() as agent:
        ports = (await agent.ask("GET", "/v1/agent/self"))["xDS"]["Ports"]
        assert await agent.ask("GET", "/v1/lictor/xds/ports", token="") == ports
