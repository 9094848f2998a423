"""Calls beyond a limit are refused before they are authorized, and the connection lives on."""

import asyncio

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.catalog import node, service
from support.scenarios import in_world

from lictor.registry.errors import TooLarge
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc import callee, limits
from lictor.registry.rpc.codec import returned
from lictor.registry.rpc.protocol import AuthenticatedCall, Forward, Read, Status, Write
from lictor.runtime.work_queue import WorkQueue, finish

from ..calls import calling, served


def transaction(count):
    return Write(ApplyOperations((KeyOperation("get", "a"),) * count), SERVER)


def read(question):
    return Read(question, "", "stale", 0, 0.0)


def registration(tags):
    return Write(RegisterEntity(node("n"), service("web", tags=("t",) * tags)), SERVER)


CALLS = {
    "operations": (transaction, limits.MAX_OPERATIONS, 1),
    "operations in wrappers": (
        lambda count: Forward("dc2", AuthenticatedCall("", transaction(count))),
        limits.MAX_OPERATIONS,
        1,
    ),
    "tags": (lambda n: read(ServiceHealth("web", ("t",) * n)), limits.MAX_QUESTION_ITEMS, 1),
    "question": (lambda n: read(ReadKey("k" * n)), limits.MAX_QUESTION_BYTES - 100, 100),
    "values": (registration, limits.MAX_VALUES - 200, 200),
}


@pytest.mark.parametrize("name", CALLS)
@in_world(seed=1)
async def test_a_call_at_a_limit_is_handled_and_one_beyond_it_is_refused(world, *, name):
    make, limit, beyond = CALLS[name]
    handled = []

    async def handle(call):
        handled.append(call)
        return returned(None)

    address, _ = await served(world, handle)
    callers = calling(world)
    accepted = [make(limit), Write(SetKey("large", bytes(1 << 20)), SERVER), Status()]
    refusal = await callers.call(address, make(limit + beyond))
    for call in accepted:
        await callers.call(address, call)
    await callers.close()
    assert refusal.kind == "TooLarge"
    assert handled == accepted


@pytest.mark.parametrize(
    ("call", "per_step"),
    [
        (Write(SetKey("k", bytes(200)), SERVER), range(2, 11)),
        (Write(SetKey("k", bytes(2048)), SERVER), [1]),
        (read(ReadKey("k")), [1]),
    ],
    ids=["short writes", "long writes", "reads"],
)
@in_world(seed=1)
async def test_only_short_writes_share_a_connections_turn(world, *, call, per_step, monkeypatch):
    steps, step, decode = [], WorkQueue._step, callee.decode_call

    def counted_step(queue, work):
        steps.append(0)
        return step(queue, work)

    def counted_decode(payload):
        steps[-1] += 1
        return decode(payload)

    async def handle(_):
        return returned(None)

    monkeypatch.setattr(WorkQueue, "_step", counted_step)
    monkeypatch.setattr(callee, "decode_call", counted_decode)
    address, _ = await served(world, handle)
    callers = calling(world)
    await asyncio.gather(*(callers.call(address, call) for _ in range(50)))
    await callers.close()
    assert sum(steps) == 50
    assert max(steps) in per_step


scalars = st.one_of(
    st.none(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(),
    st.sampled_from([0, 31, 32, 256, 65_536]).flatmap(
        lambda n: st.sampled_from(["a" * n, bytes(n)])
    ),
    st.integers(0, 20).map(lambda n: msgpack.ExtType(1, bytes(n))),
)


@given(st.lists(scalars, max_size=20))
def test_values_are_counted_exactly(values):
    counted = msgpack.packb({"values": values})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "MAX_VALUES", 32)
        patch.setattr(limits, "_VALUES_PER_STEP", 16)
        rest = 32 - len(values) - 3
        finish(limits.count_values(counted + bytes(rest)))
        with pytest.raises(TooLarge):
            finish(limits.count_values(counted + bytes(rest + 1)))
