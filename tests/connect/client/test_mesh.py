"""Services that call each other without a proxy, in a world that is not real."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from support.mesh.agent import MATCH, chain
from support.mesh.native_services import (
    ROOTS,
    Authority,
    agent_of,
    health_path,
    instance,
    leaf_path,
    rule,
)

from lictor.connect.client import Mesh, NoEndpoint, NotReached, NotReady, Unwelcome
from lictor.connect.proxycfg.agent_api import AgentRefusal
from lictor.connect.proxycfg.snapshot import Bounds
from lictor.raft.simulation.world import World

PORT = 9000


@pytest.fixture(scope="module")
def authority():
    return Authority()


class Services:
    """``db`` serves, ``web`` calls; each on a host of its own."""

    def __init__(self, world, authority, **fields):
        self.world = world
        self.authority = authority
        self.db_agent = agent_of("db", authority, **fields)
        self.web_agent = agent_of("web", authority, others=["db"])
        self.callers = []
        self.ended = []
        self.writers = []
        self.place("db")

    def place(self, *hosts, service="db"):
        found = [instance(service, self.world.host(host).address, PORT) for host in hosts]
        self.web_agent.set(health_path("db"), found)

    def mesh(self, service, agent, host=None, **more):
        return Mesh(agent, service, runtime=self.world.host(host or service).runtime, **more)

    async def dial(self, mesh, **more):
        """Dial ``db``; closed when the story is over."""
        reader, writer = await mesh.dial("db", **more)
        self.writers.append(writer)
        return reader, writer

    async def echo(self, reader, writer, peer):
        self.callers.append(peer.service)
        try:
            while content := await reader.read(1000):
                writer.write(content)
        except OSError as error:
            self.ended.append(str(error))
            raise

    @asynccontextmanager
    async def open(self, **more):
        """Both, with ``db`` serving."""
        async with (
            self.mesh("db", self.db_agent, **more) as db,
            self.mesh("web", self.web_agent) as web,
        ):
            await db.serve(self.echo, self.world.host("db").address, PORT)
            yield db, web


def play(authority, story, **fields):
    """Run ``story`` with a services."""
    with World(seed=1) as world:
        services = Services(world, authority, **fields)
        world.run(story(services))
        for writer in services.writers:
            writer.close()
        return services


async def echoed(reader, writer, content=b"hello"):
    writer.write(content)
    return await reader.read(1000)


async def refused(reader, writer):
    """Whether the dialed peer refuses the connection."""
    writer.write(b"hello")
    try:
        return await reader.read(1000) == b""
    except OSError:
        return True


def test_bytes_go_both_ways_and_each_side_knows_the_other(authority):
    async def story(services):
        async with services.open() as (db, web):
            reader, writer = await services.dial(web)
            assert await echoed(reader, writer) == b"hello"
            assert web.peer_of(writer).service == "db"
            assert web.identity.endswith("/svc/web")
            assert db.identity.endswith("/svc/db")
            writer.close()
            await asyncio.sleep(1)

    assert play(authority, story).callers == ["web"]


def test_a_denied_caller_reaches_no_handler(authority):
    async def story(services):
        async with services.open() as (_, web):
            assert await refused(*await services.dial(web))

    assert play(authority, story, rules=[rule("web", "db", "deny")]).callers == []


def test_http_permissions_deny_a_bare_connection(authority):
    async def story(services):
        async with services.open() as (_, web):
            assert await refused(*await services.dial(web))

    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    rules = [rule("web", "db", permissions=permissions)]
    assert play(authority, story, rules=rules).callers == []


def test_a_new_intention_closes_only_denied_connections(authority):
    async def story(services):
        services.api_agent = agent_of("api", authority, others=["db"])
        services.api_agent.set(*mesh_health(services))
        async with services.open() as (_, web), services.mesh("api", services.api_agent) as api:
            denied, allowed = await services.dial(web), await services.dial(api)
            assert await echoed(*denied) == b"hello"
            assert await echoed(*allowed) == b"hello"
            services.db_agent.set(MATCH, {"db": [rule("web", "db", "deny")]})
            await asyncio.sleep(1)
            assert await refused(*denied)
            assert await echoed(*allowed) == b"hello"
            assert services.ended == ["web => db (deny, precedence 9)"]
            services.db_agent.set(MATCH, {"db": []})
            await asyncio.sleep(1)
            assert await echoed(*await services.dial(web)) == b"hello"

    def mesh_health(services):
        return health_path("db"), [instance("db", services.world.host("db").address, PORT)]

    play(authority, story)


def test_stale_rules_deny_new_and_open_connections(authority):
    async def story(services):
        async with services.open(fail_closed_after=60.0) as (_, web):
            before = await services.dial(web)
            services.db_agent.leave()
            await asyncio.sleep(100)
            assert await refused(*await services.dial(web))
            assert await refused(*before)
            services.db_agent.come_back()
            await asyncio.sleep(30)
            assert await echoed(*await services.dial(web)) == b"hello"

    play(authority, story)


def test_an_endpoint_with_the_wrong_identity_gets_no_data(authority):
    got = []

    async def takes(reader, _writer, _peer):
        got.append(await reader.read(1000))

    async def story(services):
        other = agent_of("cache", authority)
        async with services.mesh("cache", other, host="db") as cache:
            await cache.serve(takes, services.world.host("db").address, PORT)
            async with services.mesh("web", services.web_agent) as web:
                with pytest.raises(NotReached, match="/svc/cache and not"):
                    await services.dial(web)
            await asyncio.sleep(1)

    play(authority, story)
    assert got == [b""]


def test_peers_of_another_trust_domain_are_rejected(authority):
    async def story(services):
        async with services.open() as (_, _web):
            bad_peer = agent_of("web", Authority("99999999-2222-3333-4444-555555555555"))
            for path in ("/v1/discovery-chain/db", health_path("db")):
                bad_peer.answers[path] = services.web_agent.answers[path]
            async with services.mesh("web", bad_peer, host="far") as far:
                with pytest.raises(NotReached):
                    await services.dial(far)

    assert play(authority, story).callers == []


def test_an_expired_leaf_is_rejected(authority):
    async def story(services):
        services.web_agent.set(leaf_path("web"), authority.leaf("web", ttl=3600.0))
        async with services.open() as (_, web):
            assert await refused(*await services.dial(web))

    assert play(authority, story).callers == []


def test_new_leaves_and_roots_count_for_new_connections_and_drop_none():
    authority = Authority()

    async def story(services):
        async with services.open() as (_, web):
            before = await services.dial(web)
            authority.rotate()
            for agent, service in ((services.db_agent, "db"), (services.web_agent, "web")):
                agent.set(ROOTS, authority.trusted())
                agent.set(leaf_path(service), authority.leaf(service))
            await asyncio.sleep(1)
            between = await services.dial(web)
            for agent in (services.db_agent, services.web_agent):
                agent.set(ROOTS, authority.trusted([authority.roots[-1]]))
            await asyncio.sleep(1)
            after = await services.dial(web)
            serials = [serial_of(writer) for _, writer in (before, between, after)]
            assert serials[0] < serials[1] == serials[2]
            for streams in (before, between, after):
                assert await echoed(*streams) == b"hello"

    def serial_of(writer):
        return int(writer.get_extra_info("ssl_object").getpeercert()["serialNumber"], 16)

    play(authority, story)


@pytest.mark.parametrize("informed", ["db_agent", "web_agent"])
def test_a_new_epoch_closes_only_the_earlier_connections(authority, informed):
    async def story(services):
        async with services.open() as (_, web):
            earlier, roots = await services.dial(web), authority.trusted()
            assert await echoed(*earlier) == b"hello"
            roots["Roots"][0] |= {"ExternalTrustDomain": authority.cluster, "ConnectionEpoch": 1}
            getattr(services, informed).set(ROOTS, roots)
            await asyncio.sleep(1)
            later = await services.dial(web)
            await asyncio.sleep(5)
            assert await refused(*earlier)
            assert await echoed(*later) == b"hello"

    play(authority, story)


def test_an_unreachable_endpoint_is_skipped(authority):
    async def story(services):
        services.place("gone", "db", "away")
        async with services.open() as (_, web):
            for _ in range(8):
                reader, writer = await services.dial(web)
                assert await echoed(reader, writer) == b"hello"
                writer.close()

    play(authority, story)


def test_no_endpoint_fails_fast_after_the_first_dial(authority):
    async def story(services):
        services.place()
        async with services.mesh("web", services.web_agent) as web:
            clock = services.world.host("web").clock
            waited = []
            for _ in range(2):
                began = clock.now()
                with pytest.raises(NoEndpoint, match="db has no healthy instance"):
                    await services.dial(web)
                waited.append(round(clock.now() - began))
            assert waited == [3, 0]
            services.place("db")
            await asyncio.sleep(1)
            with pytest.raises(NotReached, match="db was not reached"):
                await services.dial(web)

    play(authority, story)


def test_a_dial_respects_its_timeout(authority):
    async def story(services):
        services.world.host("db")
        async with services.mesh("web", services.web_agent) as web:
            services.world.cut("web", "db")
            began = services.world.host("web").clock.now()
            with pytest.raises(NotReached):
                await services.dial(web, timeout=2.0)
            assert services.world.host("web").clock.now() - began < 2.5

    play(authority, story)


def test_splits_are_drawn_by_weight(authority):
    async def story(services):
        hosts = {"db-a": "a", "db-b": "b"}
        for service, host in hosts.items():
            found = [instance(service, services.world.host(host).address, PORT)]
            services.web_agent.set(health_path(service), found)
        services.web_agent.set(
            "/v1/discovery-chain/db", chain("db", splits=[("db-a", 90), ("db-b", 10)])
        )
        met = []

        async def serve(reader, writer, _peer):
            await reader.read()

        async with services.mesh("web", services.web_agent) as web:
            for service, host in hosts.items():
                mesh = services.mesh(service, agent_of(service, authority), host=host)
                await mesh.__aenter__()
                await mesh.serve(serve, services.world.host(host).address, PORT)
            for _ in range(100):
                _, writer = await services.dial(web)
                met.append(web.peer_of(writer).service)
                writer.close()
        assert 80 <= met.count("db-a") < 100

    play(authority, story)


def test_the_mesh_is_not_ready_without_an_agent(authority):
    async def story(services):
        services.web_agent.set(leaf_path("web"), AgentRefusal(403, "Permission denied"))
        with pytest.raises(NotReady, match="Permission denied"):
            async with services.mesh("web", services.web_agent):
                pass

    play(authority, story)


def test_silent_and_surplus_handshakes_are_given_up(authority):
    async def story(services):
        bounds = Bounds(handshake_timeout=5.0, max_handshakes=3)
        async with services.open(bounds=bounds) as (_, web):
            network = services.world.host("far").runtime.network
            lost = []

            class Silent(asyncio.Protocol):
                def connection_lost(self, exc):
                    lost.append(self)

            address = services.world.host("db").address
            for _ in range(5):
                await network.connect_stream(Silent, address, PORT, timeout=1.0)
            await asyncio.sleep(1)
            assert len(lost) == 2
            assert await echoed(*await services.dial(web)) == b"hello"
            await asyncio.sleep(6)
            assert len(lost) == 5

    play(authority, story)


def test_a_failed_watcher_denies_new_connections(authority):
    async def story(services):
        async with services.open() as (_, web):
            before = await services.dial(web)
            assert await echoed(*before) == b"hello"

            whole = services.db_agent.request

            async def breaks(method, path, query, **more):
                if path == MATCH:
                    raise RuntimeError("a fault of ours")
                return await whole(method, path, query, **more)

            services.db_agent.request = breaks
            services.db_agent.set(MATCH, {"db": []})  # an answer that is waited for
            await asyncio.sleep(100)
            assert await refused(*await services.dial(web))
            assert await echoed(*before) == b"hello"

    play(authority, story)


def test_watched_upstreams_are_bounded(authority, monkeypatch):
    monkeypatch.setattr("lictor.connect.client.state.MAX_WATCHED", 1)

    async def story(services):
        for path in ("/v1/discovery-chain/", "/v1/health/connect/"):
            services.web_agent.answers[f"{path}other"] = services.web_agent.answers[f"{path}db"]
        async with services.open() as (_, web):
            assert await echoed(*await services.dial(web)) == b"hello"
            waiting = services.web_agent.waiting
            _, writer = await web.dial("other")  # another name for db
            writer.close()
            await asyncio.sleep(1)
            assert services.web_agent.waiting == waiting
            assert await echoed(*await services.dial(web)) == b"hello"

    play(authority, story)


def test_connections_are_bounded(authority):
    async def story(services):
        async with services.open(bounds=Bounds(max_connections=2)) as (_, web):
            first, second = await services.dial(web), await services.dial(web)
            with pytest.raises(NotReached):
                await services.dial(web)
            first[1].close()
            await asyncio.sleep(1)
            assert await echoed(*await services.dial(web)) == b"hello"
            assert await echoed(*second) == b"hello"

    play(authority, story)


def test_leaving_the_mesh_closes_listeners_and_connections(authority):
    async def story(services):
        async with services.mesh("web", services.web_agent) as web:
            async with services.mesh("db", services.db_agent) as db:
                await db.serve(services.echo, services.world.host("db").address, PORT)
                streams = await services.dial(web)
                assert await echoed(*streams) == b"hello"
            assert await refused(*streams)
            assert services.ended == ["db has left the mesh"]
            with pytest.raises(NotReached):
                await services.dial(web)

    play(authority, story)


def test_callers_are_counted_and_reported(authority):
    async def story(services):
        async with services.open() as (_, web):
            for _ in range(2):
                assert await echoed(*await services.dial(web)) == b"hello"
            services.db_agent.set(MATCH, {"db": [rule("web", "db", "deny")]})
            await asyncio.sleep(1)
            assert await refused(*await services.dial(web))
            await asyncio.sleep(10)
        (report,) = [
            body for path, body in services.db_agent.writes if path == "PUT /v1/lictor/flows"
        ]
        flows = {one["Allowed"]: one for one in json.loads(report)}
        assert (flows[True]["Source"], flows[True]["Destination"]) == ("web", "db")
        assert (flows[True]["Count"], flows[False]["Count"]) == (2, 1)
        assert flows[False]["Rule"] == "web => db (deny, precedence 9)"

    play(authority, story)


def test_non_mesh_streams_are_rejected(authority):
    async def story(services):
        async with services.mesh("web", services.web_agent) as web:
            with pytest.raises(Unwelcome):
                web.permit(None, "GET", "/", {})

    play(authority, story)
