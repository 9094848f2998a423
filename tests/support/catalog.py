"""Records with default fields, and a log that applies commands to a state."""

import msgspec

from lictor.registry.fsm.fsm import FSM
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.acl import ACLPolicy, ACLToken, AuthMethod
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.history import SetRetention
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.history import Retention
from lictor.registry.model.records import (
    DEFAULT_WEIGHTS,
    NO_CONNECT,
    NO_DEFINITION,
    NO_PROXY,
    CAConfiguration,
    HealthCheck,
    Node,
    NodeCoordinate,
    NodeService,
    Session,
    SourceIntention,
)

SECOND = 1_000_000_000
NEW = {"create_index": 0, "modify_index": 0}
"""The indexes of a record that is not stored yet."""


class Log:
    """An FSM without Raft: each command is encoded and applied at the next index."""

    def __init__(self):
        self.machine = FSM()
        self.index = 0
        self.time = 0
        self.touched = set()
        """The topics of the last command."""
        self.machine.listen(lambda topics: self.touched.update(topics))

    @property
    def state(self):
        return self.machine.state

    @property
    def answers(self):
        return self.machine.answers

    def with_history(self, max_bytes=1 << 20, max_age=3600 * SECOND, *, fair=True, exclude=()):
        self.do(SetRetention(Retention(max_age, max_bytes, max_bytes, fair, exclude)))
        return self

    def do(self, command, origin=SERVER):
        """Apply ``command``; return its result or its error."""
        self.index += 1
        self.touched = set()
        (result,) = self.machine.apply([(self.index, encode(Entry(self.time, origin, command)))])
        return result

    def commit(self, *commands, origin=SERVER):
        """Apply ``commands`` in order; return the last result, or raise the first error."""
        result = None
        for command in commands:
            result = self.do(command, origin)
            if isinstance(result, Exception):
                raise result
        return result

    def value(self, question):
        return self.answers.get(question).value

    def frames(self):
        return list(self.state.snapshot().frames())


def node(name, **changes):
    plain = Node(
        id="", name=name, address="10.0.0.1", datacenter="dc1", tagged_addresses=None, meta=None,
        **NEW,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def service(name, **changes):
    plain = NodeService(
        id=name, name=name, tags=None, address="", meta=None, port=80, weights=DEFAULT_WEIGHTS,
        enable_tag_override=False, proxy=NO_PROXY, connect=NO_CONNECT, **NEW,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def check(node_name, check_id, **changes):
    plain = HealthCheck(
        node=node_name, check_id=check_id, name=check_id, status="passing", notes="", output="",
        service_id="", service_name="", service_tags=None, type="", definition=NO_DEFINITION, **NEW,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def session(session_id, node_name, **changes):
    plain = Session(
        id=session_id, name="", node=node_name, lock_delay=15 * SECOND, behavior="release", ttl="",
        node_checks=("serfHealth",), service_checks=None, **NEW,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def coordinate(node_name, position):
    """A node's position on a line."""
    vec = (position, *(0.0,) * 7)
    return NodeCoordinate(node=node_name, coord=Coordinate(vec=vec, height=0.0))


def uid(number):
    return f"22222222-0000-0000-0000-{number:012}"


def token(number=1, **changes):
    plain = ACLToken(
        accessor_id=uid(number), secret_id=uid(100 + number), description="", local=False, **NEW
    )
    return msgspec.structs.replace(plain, **changes)


def policy(number=1, **changes):
    plain = ACLPolicy(id=uid(number), name=f"p{number}", description="", rules="", **NEW)
    return msgspec.structs.replace(plain, **changes)


def auth_method(name, kind="jwt", config=None):
    return AuthMethod(name=name, type=kind, config=config, **NEW)


def source_intention(name, **changes):
    plain = SourceIntention(name=name, action="allow", precedence=9, type="consul")
    return msgspec.structs.replace(plain, **changes)


def ca_configuration(config, provider="consul", *, force=False):
    return CAConfiguration(
        provider=provider, config=config, state=None, force_without_cross_signing=force, **NEW
    )


SESSION = "11111111-2222-3333-4444-555555555555"
OTHER = "99999999-2222-3333-4444-555555555555"
