"""Lookups by private index or rank find what a scan would, in its order, also after a restore."""

import pytest
from support.catalog import SECOND, Log, node, service, session, source_intention, token, uid

from lictor.registry.model.commands.acl import ExpireTokens, SetToken
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import LockKey
from lictor.registry.model.commands.mesh import ReplaceIntention, SetIntention
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation, NodeOperation
from lictor.registry.model.questions.catalog import AddressOwner, FindAddress
from lictor.registry.model.questions.mesh import ReadIntention
from lictor.registry.model.questions.wrappers import At
from lictor.registry.state.declarations import COMMANDS


def restart(log):
    log.machine.rebuild(log.frames())()


def test_tokens_expire_in_the_order_of_their_creation():
    log = Log()
    for number, minutes in enumerate((9, 60, 3, 10), 1):
        log.commit(SetToken(token(number), ttl=minutes * 60 * SECOND))
    restart(log)
    assert COMMANDS[ExpireTokens].weight(log.state, ExpireTokens()) == 1
    log.time = 600 * SECOND
    assert log.commit(ExpireTokens()) == 3
    assert list(log.state.tokens.memory()[2]) == [uid(1), uid(3), uid(4)]


def test_an_intention_is_found_by_its_id_now_and_in_the_past():
    log, source = Log().with_history(), source_intention("web", legacy_id=uid(1))
    log.commit(SetIntention("db", source))
    then, watched = log.index, log.answers.get(ReadIntention(uid(1)))
    log.commit(ReplaceIntention("cache", source=source, old_id=uid(1)))
    assert not watched.live
    restart(log)
    assert [it.name for it in log.value(ReadIntention(uid(1)))] == ["cache"]
    assert [it.name for it in log.value(At(ReadIntention(uid(1)), then, 0))] == ["db"]


@pytest.mark.parametrize(
    ("stored", "wanted", "neighbour"),
    [
        ("10.1.0.21", "10.1.0.21", "10.1.0.22"),
        ("::ffff:10.1.0.21", "10.1.0.21", "10.1.0.22"),
        ("2001:DB8:0:0::0001", "2001:db8::1", "2001:db8::2"),
    ],
)
def test_an_address_is_found_in_any_spelling(stored, wanted, neighbour):
    log = Log()
    log.commit(RegisterEntity(node("n", address="no:address"), service("web", address=stored)))
    assert log.value(FindAddress(wanted)) == AddressOwner("n", "web")
    assert log.value(FindAddress(neighbour)) is None


def test_lock_delays_survive_a_failed_transaction_and_leave_a_fork_alone():
    log = Log()
    log.commit(RegisterEntity(node("n")))
    for number, key in enumerate("ab"):
        log.commit(CreateSession(session(uid(number), "n", node_checks=())))
        log.commit(LockKey(key, b"", uid(number)))
    log.commit(DestroySession(uid(0)))
    fork, log.time = log.state.fork(), 20 * SECOND
    failing = (NodeOperation("delete", node("n")), KeyOperation("get", "none"))
    assert log.commit(ApplyOperations(failing)).errors
    assert log.state.lock_delays == {"a": 15 * SECOND}
    log.commit(DestroySession(uid(1)))
    assert log.state.lock_delays == {"b": 35 * SECOND}
    assert fork.lock_delays == {"a": 15 * SECOND}
