"""The client of Consul's servers through crashes, hangs and lost responses."""

import asyncio
from contextlib import aclosing
from types import SimpleNamespace

import pytest
from support.scripted_consul import ScriptedConsul
from support.simulated_cluster import simulated

from lictor.registry.errors import InvalidRequest
from lictor.registry.migration.connections import MAX_IDLE
from lictor.registry.migration.consul import ConsulClient, ConsulRefused, ConsulUnreachable
from lictor.registry.model.migration.record import ConsulAccess

LIST = "/v1/list"


async def form(cluster, _):
    first, second = [await ScriptedConsul(cluster.world, name).start() for name in "ab"]
    access = ConsulAccess(addresses=(first.url, second.url), token="own")
    client = ConsulClient(cluster.world.host("lictor").runtime, access)
    return SimpleNamespace(client=client, first=first, second=second)


two_servers = simulated(2, form=form)


@two_servers
async def test_a_request_always_has_a_token_and_reuses_a_connection(site):
    for token in (None, "", "callers"):
        await site.client.request("GET", LIST, token=token)
    with pytest.raises(InvalidRequest):
        await site.client.request("GET", LIST, token="a\r\nB: c")
    assert [token for *_, token in site.first.requests] == ["own", "anonymous", "callers"]
    assert len(site.first.connections) == 1


@two_servers
async def test_a_write_whose_response_is_lost_is_not_sent_again(site):
    await site.client.read(LIST)
    site.first.statuses[LIST] = None
    with pytest.raises(ConsulUnreachable) as raised:
        await site.client.request("PUT", LIST)
    assert raised.value.was_sent
    assert [method for method, *_ in site.first.requests + site.second.requests] == ["GET", "PUT"]
    assert (await site.client.request("PUT", LIST)).status == 200


@two_servers
async def test_a_read_whose_response_is_lost_goes_to_the_next_server(site):
    site.first.statuses[LIST] = None
    assert (await site.client.read(LIST)).body == b"[]"


@two_servers
async def test_a_write_that_was_never_sent_goes_to_the_next_server(site):
    site.first.host.crash()
    assert (await site.client.request("PUT", LIST)).status == 200
    site.second.host.crash()
    site.client.close()
    with pytest.raises(ConsulUnreachable) as raised:
        await site.client.request("PUT", LIST)
    assert not raised.value.was_sent


@pytest.mark.parametrize("fault", ["hangs", "has no leader"])
@two_servers
async def test_a_watch_leaves_a_server_that_can_report_no_change(site, world, fault):
    async with aclosing(site.client.watch(LIST)) as watch:
        await anext(watch)
        waiting = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(100)
        assert not waiting.done()
        assert not site.second.requests
        if fault == "hangs":
            site.first.host.pause()
        site.first.bodies["/v1/status/leader"] = ""
        site.second.set_index(91)
        began = world.now
        assert (await waiting).consul_index == 91
        assert world.now - began < 8


@two_servers
async def test_a_server_that_has_recovered_from_a_hang_can_be_watched_again(site):
    errors = []
    async with aclosing(site.client.watch(LIST, on_error=errors.append)) as watch:
        await anext(watch)
        waiting = asyncio.ensure_future(anext(watch))
        for server in (site.first, site.second):
            server.host.pause()
            await asyncio.sleep(15)
            server.host.resume()
        site.first.set_index(91)
        assert (await waiting).consul_index == 91


@two_servers
async def test_a_watch_yields_neither_an_error_nor_a_filtered_list(site):
    errors = []
    site.first.statuses[LIST] = 403
    async with aclosing(site.client.watch(LIST, on_error=errors.append)) as watch:
        waiting = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(10)
        site.first.statuses.clear()
        site.first.headers["X-Consul-Results-Filtered-By-ACLs"] = "true"
        await asyncio.sleep(10)
        assert not waiting.done()
        site.first.headers.clear()
        assert (await waiting).status == 200
    assert {(type(each), each.status) for each in errors} == {
        (ConsulRefused, 403),
        (ConsulRefused, 200),
    }
    assert len(errors) < 30


@two_servers
async def test_connections_end_with_their_requests_and_with_the_client(site):
    blocked = [asyncio.create_task(site.client.read(f"{LIST}?index=90")) for _ in range(10)]
    await asyncio.gather(*(site.client.read(LIST) for _ in range(50)))
    for task in blocked:
        task.cancel()
    await asyncio.sleep(1)
    assert len(site.first.connections) == MAX_IDLE
    site.client.close()
    await asyncio.sleep(1)
    assert not site.first.connections


@two_servers
async def test_unusable_certificates_fail_the_requests_and_not_the_caller_that_sets_them(site):
    site.client.configure(ConsulAccess(addresses=("https://a:1",), ca_pem="none"))
    with pytest.raises(ConsulUnreachable, match="certificate") as raised:
        await site.client.request("PUT", LIST)
    assert not raised.value.was_sent
