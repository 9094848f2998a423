"""A state with many records of every kind, for tests and benchmarks of long requests."""

from __future__ import annotations

from hashlib import sha256
from random import Random

from support import catalog

from lictor.registry.model.acl import ACLPolicy, ACLToken, AuthMethod, Link
from lictor.registry.model.records import (
    HealthCheck,
    KVEntry,
    Node,
    ServiceInstance,
    ServiceIntentions,
    Session,
)
from lictor.registry.snapshots.archive import Meta, packed
from lictor.registry.state.store import State

CROWDED = "crowded"
"""The node that has as many instances, checks and sessions as all the others together."""

HOLDER = "00000000-0000-0000-0001-000000000000"
"""The session that holds a third of the keys."""

READER = "00000000-0000-0000-0003-000000000000"
"""The secret of a token that may read a part of the keys, nodes and services."""

METHOD = "many"
"""The auth method that issued all tokens but ``READER``."""

RULES = "\n".join(
    f'{resource}_prefix "{prefix}" {{ policy = "read" }}'
    for resource, prefix in (("key", "big/0"), ("node", "node-1"), ("service", ""))
)
NEW = {"create_index": 1, "modify_index": 1}


def uuid(kind: int, number: int) -> str:
    return f"00000000-0000-0000-{kind:04d}-{number:012d}"


def key_of(number: int) -> str:
    return f"big/{number % 3}/{number // 1000:04d}/key-{number}"


def node(name: str, number: int) -> Node:
    return catalog.node(
        name, address=f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", **NEW
    )


def instance(node_name: str, name: str) -> ServiceInstance:
    service = catalog.service(name, tags=("a", "b"), meta={"version": "1"}, **NEW)
    return ServiceInstance(node=node_name, service=service)


def check(row: ServiceInstance) -> HealthCheck:
    return catalog.check(
        row.node, f"service:{row.service.id}", name="up", output="<ok>", service_id=row.service.id,
        service_name=row.service.name, service_tags=row.service.tags, **NEW,
    )  # fmt: skip


def session(id_: str, node_name: str) -> Session:
    return catalog.session(id_, node_name, node_checks=None, **NEW)


def build(*, keys: int, records: int) -> State:
    """``keys`` keys below ``big/``, and ``records`` nodes, sessions, tokens and intentions.

    Each node has an instance of ``web``; ``CROWDED`` has as many services again.
    """
    state, numbers = State(), list(range(records))
    Random(1).shuffle(numbers)
    state.kv.extend(
        [
            KVEntry(
                lock_index=0, key=key_of(n), flags=n % 7, value=b"v" * 16,
                session=HOLDER if n % 3 == 2 else "", **NEW,
            )
            for n in range(keys)
        ]
    )  # fmt: skip
    state.nodes.extend([node(CROWDED, records), *(node(f"node-{n}", n) for n in numbers)])
    rows = [instance(f"node-{n}", "web") for n in numbers]
    rows += [instance(CROWDED, f"service-{n}") for n in numbers]
    state.services.extend(rows)
    state.checks.extend([check(row) for row in rows])
    state.sessions.extend([session(HOLDER, "node-0")])
    state.sessions.extend([session(uuid(2, n), CROWDED) for n in numbers])
    policy = ACLPolicy(id=uuid(5, 0), name="some", description="", rules=RULES, **NEW)
    state.policies.extend([policy])
    state.auth_methods.extend([AuthMethod(name=METHOD, type="jwt", config=None, **NEW)])
    state.tokens.extend(
        [
            ACLToken(
                accessor_id=uuid(4, n), secret_id=uuid(3, n), description="", local=False,
                policies=(Link(id=policy.id),), auth_method=METHOD if n else "", **NEW,
            )
            for n in numbers
        ]
    )  # fmt: skip
    sources = tuple(catalog.source_intention(f"service-{n}") for n in range(10))
    state.intentions.extend(
        [ServiceIntentions(name=f"service-{n}", sources=sources, **NEW) for n in numbers[::10]]
    )
    state.index = 1
    for table in state.tables:
        table.index = 1
    return state


def archive(state: State) -> bytes:
    """What ``PUT /v1/snapshot`` restores as ``state``."""
    frames = list(state.snapshot().frames())
    content = b"".join(frames)
    meta = Meta(version=1, id="1-1-1", index=state.index, term=1, size=len(content))
    return b"".join(packed(meta, frames, sha256=sha256(content).hexdigest(), wall=0.0))
