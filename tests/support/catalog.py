"""Catalog records, and a log that applies commands to a state store."""

import msgspec

from lictor.registry.fsm.apply import apply
from lictor.registry.model.commands import SERVER, Entry, SetRetention, encode
from lictor.registry.model.history import Retention
from lictor.registry.model.records import (
    DEFAULT_WEIGHTS,
    NO_CONNECT,
    NO_DEFINITION,
    NO_PROXY,
    HealthCheck,
    Node,
    NodeService,
    Session,
)
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.state.store import State

SECOND = 1_000_000_000


class Log:
    """A state, and commands applied to it one by one."""

    def __init__(self):
        self.state = State()
        self.answers = AnswerCache(self.state)
        self.index = 0
        self.time = 0

    def with_history(self, max_bytes=1 << 20, max_age=3600 * SECOND):
        self.do(SetRetention(Retention(max_age, max_bytes, max_bytes)))
        return self

    def do(self, command, origin=SERVER):
        self.index += 1
        entry = encode(Entry(self.time, origin, command))
        (result,), topics = apply(self.state, [(self.index, entry)])
        self.answers.touch(topics)
        self.touched = topics
        return result


def node(name, **changes):
    plain = Node(
        id="", name=name, address="10.0.0.1", datacenter="dc1", tagged_addresses=None, meta=None,
        create_index=0, modify_index=0,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def service(name, **changes):
    plain = NodeService(
        id=name, name=name, tags=None, address="", meta=None, port=80, weights=DEFAULT_WEIGHTS,
        enable_tag_override=False, proxy=NO_PROXY, connect=NO_CONNECT,
        create_index=0, modify_index=0,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def check(node_name, check_id, **changes):
    plain = HealthCheck(
        node=node_name, check_id=check_id, name=check_id, status="passing", notes="", output="",
        service_id="", service_name="", service_tags=None, type="", definition=NO_DEFINITION,
        create_index=0, modify_index=0,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def session(session_id, node_name, **changes):
    plain = Session(
        id=session_id, name="", node=node_name, lock_delay=15 * SECOND, behavior="release", ttl="",
        node_checks=("serfHealth",), service_checks=None, create_index=0, modify_index=0,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


SESSION = "11111111-2222-3333-4444-555555555555"
OTHER = "99999999-2222-3333-4444-555555555555"
