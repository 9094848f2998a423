"""The estimated size of the state follows its records, and the memory that they take."""

import gc
import sys
from random import Random

import msgspec
import pytest
from msgspec.structs import replace
from support.catalog import Log, check, node, service, session, source_intention, token, uid

from lictor.registry.model.commands.acl import SetToken
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.commands.mesh import SetIntention
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.records import NO_PROXY
from lictor.registry.state import table
from lictor.registry.state.store import State


def size(state):
    return sum(each.size_bytes + each.tombstone_bytes for each in state.tables)


def allocated(state):
    """The bytes of all that the tables hold."""
    seen, waiting = {}, [vars(each) for each in state.tables]
    while waiting:
        found = waiting.pop()
        if id(found) in seen or callable(found):
            continue
        seen[id(found)] = found
        if isinstance(found, msgspec.Struct):
            waiting += msgspec.structs.astuple(found)
        elif isinstance(found, dict):
            waiting += [*found, *found.values()]
        else:
            waiting += gc.get_referents(found)
    return sum(map(sys.getsizeof, seen.values()))


def instance(number, output="", **fields):
    name = f"service-{number}"
    checks = (check("host", f"service:{name}", service_id=name, output=output),)
    return RegisterEntity(node("host"), service(name, **fields), checks)


WRITES = {
    "tiny keys": lambda n: SetKey(f"team/{n}", b"12"),
    "large values": lambda n: SetKey(f"team/{n}", bytes(20_000)),
    "wide keys": lambda n: SetKey(f"\N{ROCKET}{n:01000}", b""),
    "instances": instance,
    "check output": lambda n: instance(n, output='{"größe": [1, 2]}' * 200),
    "tags": lambda n: RegisterEntity(
        node("host"), service(f"s{n}", tags=tuple(f"t{each}" for each in range(60)))
    ),
    "empty maps": lambda n: instance(n, proxy=replace(NO_PROXY, config={"a": [{}] * 200})),
    "nodes": lambda n: RegisterEntity(node(f"node-{n}", id=uid(n))),
    "sessions": lambda n: CreateSession(session(uid(n), "host")),
    "tokens": lambda n: SetToken(token(n, secret_id=uid(10_000 + n))),
    "intentions": lambda n: SetIntention(f"db-{n // 3}", source_intention(f"web-{n}")),
}


@pytest.mark.parametrize("kind", WRITES)
def test_the_estimate_is_near_the_allocated_memory(kind):
    log = Log()
    log.index = 100_000  # small numbers take no memory
    log.commit(RegisterEntity(node("host"), checks=(check("host", "serfHealth"),)))
    size_before, allocated_before = size(log.state), allocated(log.state)
    log.commit(*map(WRITES[kind], range(150)))
    ratio = (size(log.state) - size_before) / (allocated(log.state) - allocated_before)
    assert 0.7 < ratio < 4  # a small record errs on the safe side


def test_the_size_after_any_writes_is_that_of_the_loaded_snapshot(monkeypatch):
    monkeypatch.setattr(table, "MAX_TOMBSTONES", 8)
    log, rng = Log(), Random(1)
    for step in range(600):
        number = rng.randrange(40)
        key = f"{'abä'[number % 3]}/{number}"
        undone = (
            KeyOperation("delete-tree", key[:2]),
            KeyOperation("set", key, b"new"),
            KeyOperation("get", "missing"),
        )
        writes = [
            *[SetKey(key, bytes(rng.randrange(99)))] * 6,
            DeleteKey(key),
            DeleteTree(key[:3]),
            ApplyOperations(undone),
            instance(number, output="x" * step),
            RegisterEntity(node("host"), service(f"name-{number}", id="i" * 100)),
            DeregisterEntity("host", "i" * 100),
            DeregisterEntity("host", f"service-{number}"),
        ]
        log.commit(rng.choice(writes))
        if step % 50 == 49:
            for each in log.state.tables:
                each.reap(through=log.index - 25)
            assert size(log.state) == size(State.restored(log.frames())) > 0


def test_a_deleted_key_counts_until_its_tombstone_is_gone():
    log, key = Log(), "k" * 100_000
    log.commit(SetKey(key, bytes(5000)), DeleteKey(key))
    assert size(log.state) == len(key)
    log.state.kv.forget(log.index)
    assert size(log.state) == 0


def test_a_fork_has_a_size_of_its_own():
    log = Log()
    log.commit(SetKey("a", bytes(5000)))
    fork = log.state.fork()
    log.commit(SetKey("a", bytes(1000)))
    assert size(fork) - size(log.state) == 4000
