"""What the hosts' channel gives to callers that are not who they claim to be."""

import asyncio

import msgspec
import pytest
from support.managed import Managed, enroll_host
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.errors import Refused, Unavailable
from lictor.registry.hosts import agent_ca, invitation_text
from lictor.registry.hosts.messages import Application, CredentialRequest
from lictor.registry.rpc.codec import PREFACE
from lictor.registry.rpc.host_channel import REPLY_TIMEOUT, HostChannel, Unverified, verify_proof
from lictor.registry.rpc.tls import HOSTS_ALPN
from lictor.runtime.tls import Outgoing, SecuredNetwork
from lictor.runtime.tls_context import client_context


async def with_client(cluster, directory):
    site = await Managed(cluster, directory).form()
    await site.until_confirmed()
    return await enroll_host(cluster, "web", await site.invite())


def ask(cluster, held, request=None, *, key="", next_key=""):
    runtime = cluster.world.host("web").runtime
    channel = HostChannel(
        runtime, key=key or held.key, root_keys=held.known_roots, next_key=next_key
    )
    fields = {"public_key": channel.public_key} | (request or {})
    return channel.ask(held.grant.placement.servers, CredentialRequest(**fields))


@simulated()
async def test_a_proof_is_good_for_one_server_and_one_connection(cluster):
    channel = HostChannel(cluster.world.host("web").runtime, key=agent_ca.make_key(), root_keys=())
    request = CredentialRequest(public_key=channel.public_key)
    frame = msgspec.msgpack.encode(channel.prove(request, b"server", b"nonce"))
    assert verify_proof(frame, b"server", b"nonce").request == request
    for other in ((b"other", b"nonce"), (b"server", b"other")):
        with pytest.raises(ValueError, match="signature"):
            verify_proof(frame, *other)


@simulated()
async def test_a_client_gets_nothing_for_a_key_that_is_not_its_own(cluster, tmp_path):
    held = await with_client(cluster, tmp_path)
    servers = agent_ca.public_key_of(cluster.agents["s0"].credentials.held.key)
    for request in ({"public_key": servers}, {"next_key": servers}):
        with pytest.raises(Unavailable):
            await ask(cluster, held, request)
    with pytest.raises(Refused):
        await ask(cluster, held, key=agent_ca.make_key())
    own = await ask(cluster, held)
    assert (own.placement.name, own.root_key, own.tokens) == ("web", "", {})


@simulated()
async def test_an_old_copy_cannot_take_back_a_replaced_key(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    held = await enroll_host(cluster, "web", await site.invite())

    def replace_by(key):
        return ask(cluster, held, {"next_key": agent_ca.public_key_of(key)}, next_key=key)

    key, server = agent_ca.make_key(), cluster.agents["s0"].credentials
    with pytest.raises(Refused, match="no new key"):
        await replace_by(key)
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "agent-ca", "Force": True})
    await eventually(
        lambda: server.held and server.held.key_root_id != held.key_root_id, within=200
    )
    assert (await replace_by(key)).tokens == (await replace_by(key)).tokens != held.grant.tokens
    with pytest.raises(Refused):
        await replace_by(agent_ca.make_key())
    await ask(cluster, held, {"certificate_expires_at": 1}, key=key)
    with pytest.raises(Refused):
        await ask(cluster, held)


@simulated()
async def test_a_clients_certificate_does_not_pass_for_a_servers(cluster, tmp_path):
    held = await with_client(cluster, tmp_path)
    cluster.agents["s0"].credentials.restore(held)
    with pytest.raises(Unverified):
        await ask(cluster, held)


@simulated()
async def test_a_caller_without_a_proof_is_dropped_and_leaves_nothing(cluster, tmp_path):
    held = await with_client(cluster, tmp_path)
    runtime = cluster.world.host("web").runtime
    outgoing = Outgoing(client_context(verify=False, protocols=(HOSTS_ALPN,)))
    network, streams = SecuredNetwork(runtime.network, runtime.clock, lambda: outgoing), []
    for content in (b"", PREFACE, bytes(4), b"\0\0\0\1\xc1", b"\xff" * 20_000):
        stream, _ = await network.connect_stream(asyncio.Protocol, "s0", 8300, timeout=5)
        stream.write(content)
        streams.append(stream)
    await asyncio.sleep(REPLY_TIMEOUT + 1)
    assert all(stream.is_closing() for stream in streams)
    assert len(cluster.agents["s0"].port.arrivals) == 0
    assert (await ask(cluster, held)).certificate


@simulated()
async def test_a_crowd_of_handshakes_does_not_stall_the_server(cluster, world, tmp_path):
    held = await with_client(cluster, tmp_path)
    multiplexer = cluster.agents["s0"].port.multiplexer
    accept, this_iteration, sizes = multiplexer.hosts, [], []

    def costly(arrival):
        world.host("s0").runtime.clock.block(0.01)
        this_iteration.append(arrival)
        sizes.append(len(this_iteration))
        world.loop.call_soon(this_iteration.clear)
        return accept(arrival)

    multiplexer.hosts = costly
    world.pause("s0")
    asking = asyncio.gather(*(ask(cluster, held) for _ in range(50)), return_exceptions=True)
    await asyncio.sleep(0.2)
    world.resume("s0")
    assert 0 < sum(isinstance(each, Unavailable) for each in await asking) < 20
    assert (await ask(cluster, held)).certificate
    assert max(sizes) <= 6


@simulated()
async def test_a_key_alone_gets_no_tokens_and_causes_few_writes(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite()
    held = await enroll_host(cluster, "web", text)
    again = {"application": Application(secret=invitation_text.decode(text).secret)}
    assert (await ask(cluster, held, again)).tokens == held.grant.tokens
    own = {"next_key": agent_ca.public_key_of(held.key)}
    for request in (own, {"application": Application(secret="other")}):
        with pytest.raises(Refused):
            await ask(cluster, held, request, next_key=held.key)

    expiry = agent_ca.inspect(held.chain).expires_at
    for reported in (expiry, expiry + 1, 1, 2 * expiry):
        report = {"generation": held.grant.generation, "certificate_expires_at": reported}
        await ask(cluster, held, report)
        assert site.state().host_statuses.rows["web"].certificate_expires_at == expiry
    with pytest.raises(Refused):
        await ask(cluster, held, again)
