"""The handover protocol, between generations that share one process."""

import asyncio
import os
import socket
import subprocess
import sys
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from support.manual_clock import ManualClock

from lictor.connect.proxy import handover
from lictor.connect.proxy.handover import Borrow, Hello, Refused, Sockets, State, TakeOver
from lictor.connect.proxy.io.packets import close_all
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ProxySpec
from lictor.connect.sidecar.handover import predecessor, rendezvous, successor
from lictor.connect.sidecar.handover.channel import Channel
from lictor.connect.sidecar.handover.generation import MAX_LINGERING, Generation
from lictor.connect.sidecar.handover.interfaces import HandoverFailed
from lictor.connect.sidecar.options import NodePlan, Plan
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import cancel_and_wait

pytestmark = pytest.mark.needs_linux

PLAN = Plan(
    proxy="p", workers=1, admin=None, fail_closed_after=None, credential_grace=1, drain_timeout=1,
    access_log="", log_level="INFO", log_json=False, replace=True,
)  # fmt: skip
PUBLIC = Borrow("public", "127.0.0.1:1", "p", "web")
VERSION_1 = [
    (Hello(), b'{"type":"hello","versions":[1]}'),
    (Refused("no"), b'{"type":"refused","reason":"no"}'),
    (
        State({"p": ("closed",)}),
        b'{"type":"state","proxies":{"p":["closed"]},"replaced":false,"version":1}',
    ),
    (
        PUBLIC,
        b'{"type":"borrow","listener":"public","address":"127.0.0.1:1",'
        b'"proxy_id":"p","service":"web"}',
    ),
    (Sockets("db", "unix:/s"), b'{"type":"sockets","listener":"db","address":"unix:/s"}'),
    (TakeOver(("p",)), b'{"type":"take-over","proxies":["p"]}'),
]


@pytest.mark.parametrize(("message", "packet"), VERSION_1)
def test_the_messages_never_change_and_may_gain_fields(message, packet):
    assert handover.encode(message) == packet
    assert handover.decode(packet[:-1] + b',"later":1}') == message


def test_the_names_of_the_sockets_never_change():
    agent = SimpleNamespace(host="127.0.0.1", port=8500, path="")
    node = NodePlan(each=PLAN, filter="", token_dir="", agent_connections=8)
    flags = replace(PLAN, proxy=ProxySpec("", "web", Address("127.0.0.1", 1)))
    assert [rendezvous.prefix_of(agent, each) for each in (PLAN, node, flags)] == [
        "lictor-handover/0fdf2fb90b5c1e41198b929a87d8b80a/",
        "lictor-handover/b68d378d7a3945fbeac60c111883d8f1/",
        "lictor-handover/bf049465c49d9a4ecd7288926e729d47/",
    ]


def test_every_socket_has_a_worker_and_every_worker_a_socket():
    for old in range(1, 9):
        for new in range(1, 9):
            shares = [handover.share_of(range(old), each, new) for each in range(new)]
            assert all(shares)
            assert set().union(*shares) == set(range(old))


class Process:
    """A generation with one proxy, which has one listener."""

    service = "web"
    is_settled = True

    def __init__(self, prefix, clock=None):
        self.stopping = asyncio.Event()
        self.generation = Generation(clock or system_runtime().clock, PLAN, prefix, self.stopping)
        self.generation.proxies["p"] = self
        self.sockets, self.failing, self.task = [], set(), None

    def problems(self):
        return self.failing

    async def lend(self, _):
        return [each.dup() for each in self.sockets]

    def retire(self):
        self.generation.proxies.clear()
        close_all(self.sockets)
        self.sockets = []

    async def greet(self):
        await self.generation.open(None)
        borrowed = await self.generation.successor.borrow(PUBLIC, self.failing)
        self.sockets = borrowed or [socket.create_server(("127.0.0.1", 0))]
        return self

    async def take_over(self):
        done = asyncio.get_running_loop().create_future()
        self.task = asyncio.create_task(
            self.generation.run(lambda: True, lambda: done.set_result(0))
        )
        ended, _ = await asyncio.wait([done, self.task], return_when=asyncio.FIRST_COMPLETED)
        ended.pop().result()
        return self

    async def start(self):
        await self.greet()
        return await self.take_over()

    async def exit(self):
        await cancel_and_wait(self.task)
        await self.generation.close()
        self.retire()


@pytest.fixture
def prefix():
    return f"lictor-test/{os.urandom(8).hex()}/"


@pytest.fixture
async def process(prefix):
    async with AsyncExitStack() as stack:

        def create(clock=None):
            stack.push_async_callback((one := Process(prefix, clock)).exit)
            return one

        yield create


async def admitted(process):
    """A successor, once the predecessor has noticed the end of the one before."""
    async with asyncio.timeout(60):
        while True:
            with suppress(HandoverFailed):
                return await process().greet()


def open_sockets():
    links = set()
    for each in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # that of the listing itself
            links.add(str(each.readlink()))
    return {each for each in links if each.startswith("socket:")}


@pytest.mark.slow
async def test_a_thousand_replacements_keep_the_accept_queue_and_leave_nothing(prefix):
    before, tasks = open_sockets(), asyncio.all_tasks()
    current = await Process(prefix).start()
    with socket.create_connection(current.sockets[0].getsockname()) as waiting:
        for _ in range(1000):
            old, current = current, await Process(prefix).start()
            assert not old.sockets
            await old.exit()
        with current.sockets[0].accept()[0] as accepted:
            assert accepted.getpeername() == waiting.getsockname()
    await current.exit()
    assert len(open_sockets() - before) < 10  # threads of other tests may have some
    assert asyncio.all_tasks() <= tasks
    assert not rendezvous.names(prefix)


async def test_a_second_successor_is_refused_until_the_first_has_gone(process):
    old, first = await process().start(), await process().greet()
    with pytest.raises(HandoverFailed):
        await process().greet()
    await first.exit()
    second = await admitted(process)
    assert old.sockets
    await second.take_over()
    assert not old.sockets


async def test_a_successor_that_hangs_makes_way(process):
    clock = ManualClock()
    old = await process(clock).start()
    await process().greet()
    clock.advance(predecessor.SUCCESSOR_TIMEOUT)
    second = await admitted(process)
    assert second.sockets[0].getsockname() == old.sockets[0].getsockname()


@pytest.mark.parametrize("defect", [{"is_settled": False}, {"failing": {"listener db"}}])
async def test_a_successor_that_does_not_serve_gives_up(process, monkeypatch, defect):
    old, new = await process().start(), await process().greet()
    monkeypatch.setattr(successor, "READY_TIMEOUT", 0.0)
    vars(new).update(defect)
    with pytest.raises(HandoverFailed):
        await new.take_over()
    assert old.sockets
    assert not new.generation.is_in_charge


async def test_a_successor_goes_on_if_its_predecessor_dies(process):
    old, new = await process().start(), await process().greet()
    await old.exit()
    assert (await new.take_over()).generation.is_in_charge


async def test_sockets_go_only_to_the_same_service_in_working_order(process):
    await process().start()
    borrow = (await process().greet()).generation.successor.borrow
    assert await borrow(replace(PUBLIC, service="blog"), set()) == []
    assert await borrow(replace(PUBLIC, proxy_id="other"), set()) == []
    assert await borrow(PUBLIC, {"closed"}) == []


async def test_two_independent_proxies_are_not_replaced_together(process):
    for each in [await process().greet(), await process().greet()]:
        await each.take_over()
    with pytest.raises(HandoverFailed):
        await process().greet()


async def test_only_so_many_replaced_processes_linger(process):
    line = [await process().start() for _ in range(MAX_LINGERING + 3)]
    assert [each for each in line if each.stopping.is_set()] == line[:2]


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        (Hello((1, 2)), State),
        (Hello((2,)), Refused),
        (PUBLIC, Refused),
        (TakeOver(("p",)), Refused),
    ],
)
async def test_a_successor_must_first_offer_a_known_version(process, prefix, request_, reply):
    old = await process().start()
    with closing(Channel(rendezvous.connect(*rendezvous.names(prefix)))) as channel:
        message, sockets = await channel.ask(request_)
    assert (type(message), sockets) == (reply, [])
    assert old.sockets


OTHER_USER = """
import os, socket, sys
os.setuid(12345)
listener, client = (socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) for _ in range(2))
listener.bind("\\0" + sys.argv[1])
listener.listen()
client.settimeout(30)
client.connect("\\0" + sys.argv[2])
print(client.recv(100), flush=True)
sys.stdin.read()
"""


@pytest.mark.needs_root
async def test_another_user_is_neither_successor_nor_predecessor(process, prefix):
    old = await process().start()
    command = [sys.executable, "-c", OTHER_USER, prefix + "0" * 16, *rendezvous.names(prefix)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with await asyncio.to_thread(subprocess.Popen, command, **pipes) as other:
        assert await asyncio.to_thread(other.stdout.readline) == b"b''\n"
        assert rendezvous.connect(prefix + "0" * 16) is None
        await process().start()
    assert not old.sockets
