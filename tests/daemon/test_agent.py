"""Where a running agent listens."""

import asyncio
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from lictor.daemon.listeners import with_ipv4
from lictor.daemon.rpc_port import serve_calls
from lictor.registry.config import Listen
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.events import UserEvent
from lictor.registry.membership.metrics import MembershipMetrics
from lictor.registry.membership.pool import Pool
from lictor.runtime.system import system_runtime


@pytest.mark.parametrize(
    ("expected", "served"),
    [
        (["::"], ["::", "0.0.0.0"]),
        (["::", "0.0.0.0"], ["::", "0.0.0.0"]),
        (["::1", "127.0.0.1"], ["::1", "127.0.0.1"]),
        (["/run/lictor.sock"], ["/run/lictor.sock"]),
    ],
)
def test_a_wildcard_address_covers_ipv4_and_ipv6(expected, served):
    assert with_ipv4([Listen(host, 8500) for host in expected]) == [
        Listen(host, 8500) for host in served
    ]


async def test_a_server_that_listens_anywhere_takes_calls_over_both_families():
    network = system_runtime().network
    port = SimpleNamespace(multiplexer=asyncio.Protocol)
    listener = await serve_calls(Listen("::", 0), port, network)
    for host in ("::1", "127.0.0.1"):
        stream, _ = await network.connect_stream(
            asyncio.Protocol, host, listener.address[1], timeout=10
        )
        stream.close()
    await listener.close()


async def test_a_member_that_listens_anywhere_gossips_over_both_families():
    received = {host: asyncio.Event() for host in ("::", "::1", "127.0.0.1")}

    def on_receive(host, event):
        if isinstance(event, UserEvent):
            received[host].set()

    pools = [
        Pool(
            PoolConfig(),
            system_runtime(),
            name=host,
            tags={},
            address=host,
            port=0,
            advertise=("127.0.0.1", None) if host == "::" else None,
            events=lambda event, host=host: on_receive(host, event),
            metrics=MembershipMetrics(CollectorRegistry()),
        )
        for host in received
    ]
    anywhere, *others = pools
    for pool in pools:
        await pool.start()
    port = anywhere.address[1]
    assert await others[0].join([f"[::1]:{port}"]) == 1
    assert await others[1].join([f"127.0.0.1:{port}"]) == 1
    anywhere.user_event("deploy", b"")
    for each in received.values():
        await asyncio.wait_for(each.wait(), 20)  # less than the interval of a push/pull over TCP
    for pool in pools:
        await pool.close()
