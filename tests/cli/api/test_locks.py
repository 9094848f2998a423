import json
import threading
from base64 import b64encode

import pytest
from support.mentions import Mentions

from lictor.cli.api.sessions import Session
from lictor.client.core import locks
from lictor.client.core.locks import LOCK_FLAGS, SEMAPHORE_FLAGS, Lock, Semaphore
from lictor.client.errors import LockConflict, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.client.threads import ThreadGroup
from lictor.process.errors import Failure

SELF = {"Config": {}}


def lock_entry(session, *, flags=LOCK_FLAGS):
    return {"Key": "p/.lock", "Flags": flags, "Session": session, "ModifyIndex": 9}


def holders(*names, limit=2):
    value = json.dumps({"Limit": limit, "Holders": dict.fromkeys(names, True)}).encode()
    contenders = [{"Key": f"p/{name}", "Session": name, "ModifyIndex": 1} for name in names]
    entry = {
        "Key": "p/.lock",
        "Flags": SEMAPHORE_FLAGS,
        "Value": b64encode(value).decode(),
        "ModifyIndex": 9,
    }
    return [entry, *contenders]


def written_holders(agent):
    (body,) = [one for key, one in agent.bodies.items() if key.startswith("PUT /v1/kv/p/.lock")]
    return json.loads(body)


@pytest.fixture(autouse=True)
def _no_retry_delay(monkeypatch):
    monkeypatch.setattr(locks, "MONITOR_RETRY", 0.0)


class Driven:
    """Runs each operation of a lock or a semaphore against an agent."""

    def __init__(self, exclusion, http):
        self._exclusion, self.http = exclusion, http

    def __getattr__(self, name):
        steps = getattr(self._exclusion, name)
        return lambda *given, **named: ThreadGroup(self.http).run(steps(*given, **named))


def http(address, **more):
    return HTTPClient(ConnectionSettings(address=address, **more))


@pytest.fixture
def lock(agent):
    return Driven(Lock("/p/", "me"), http(agent.address))


@pytest.fixture
def semaphore(agent):
    return Driven(Semaphore("p", "me", limit=2), http(agent.address))


@pytest.fixture
def indexed(reply):
    """An answer with an index to wait from."""
    return lambda value, index=5: reply(
        200, json.dumps(value).encode(), {"X-Consul-Index": str(index)}
    )


def test_a_free_lock_is_acquired(agent, lock):
    agent.answers["PUT /v1/kv/p/.lock"] = True
    assert lock.acquire()
    assert agent.requests == [
        "GET /v1/kv/p/.lock",
        f"PUT /v1/kv/p/.lock?acquire=me&flags={LOCK_FLAGS}",
    ]


def test_a_held_lock_is_waited_for(agent, lock, indexed):
    agent.answers["GET /v1/kv/p/.lock"] = [
        indexed([lock_entry("other")]),
        indexed([lock_entry(None)], 6),
    ]
    agent.answers["PUT /v1/kv/p/.lock"] = True
    assert lock.acquire()
    assert agent.requests[1] == "GET /v1/kv/p/.lock?index=5&wait=15000ms"


def test_a_lock_that_is_ours_already_is_held(agent, lock):
    agent.answers["GET /v1/kv/p/.lock"] = [[lock_entry("me")]]
    assert lock.acquire()


def test_a_lock_delay_is_waited_out(agent, lock, monkeypatch):
    monkeypatch.setattr(locks, "RETRY", 0.0)
    agent.answers |= {"PUT /v1/kv/p/.lock": [False, True]}
    assert lock.acquire()
    assert len([one for one in agent.requests if one.startswith("PUT")]) == 2


def test_a_key_that_is_not_a_lock_is_a_conflict(agent, lock, semaphore):
    agent.answers["GET /v1/kv/p/.lock"] = [[lock_entry(None, flags=0)]]
    with pytest.raises(LockConflict, match="is no lock"):
        lock.acquire()
    agent.answers |= {"GET /v1/kv/p": [[lock_entry(None)]], "PUT /v1/kv/p/me": True}
    with pytest.raises(LockConflict, match="is no semaphore"):
        semaphore.acquire()


def test_waiting_ends_at_the_deadline(lock, semaphore, agent, indexed):
    agent.answers |= {
        "PUT /v1/kv/p/me": True,
        "GET /v1/kv/p/.lock": indexed([lock_entry("other")]),
        "GET /v1/kv/p": indexed(holders("a", "b")),
    }
    assert not lock.acquire(until=0)
    assert not semaphore.acquire(until=0)


def test_a_lost_lock_is_detected(agent, lock, indexed, reply):
    fault = reply(500, b"No cluster leader")
    held = indexed([lock_entry("me")])
    agent.answers["GET /v1/kv/p/.lock"] = [held, fault, fault, held, indexed([lock_entry("other")])]
    lock.wait_for_loss(retries=2)
    assert len(agent.requests) == 5
    assert agent.requests[1] == "GET /v1/kv/p/.lock?consistent=&index=5&wait=15000ms"


@pytest.mark.parametrize("status", [403, 500])
def test_repeated_server_errors_lose_the_lock(agent, lock, reply, status):
    agent.answers["GET /v1/kv/p/.lock"] = reply(status, b"no")
    lock.wait_for_loss(retries=2)
    assert len(agent.requests) == (1 if status == 403 else 3)


def test_an_agent_restart_does_not_lose_the_lock(agent, lock, indexed, monkeypatch):
    asked = []

    class Restarted(HTTPClient):
        def request(self, method, path, query=None, **more):
            asked.append(query["index"])
            if len(asked) == 2:
                raise Unreachable("connection refused")
            return super().request(method, path, query, **more)

    monkeypatch.setattr(lock, "http", Restarted(ConnectionSettings(address=agent.address)))
    held = indexed([lock_entry("me")])
    agent.answers["GET /v1/kv/p/.lock"] = [held, held, indexed([lock_entry("other")])]
    lock.wait_for_loss(retries=2)
    assert asked == [None, "5", None, "5"]


def test_a_long_agent_outage_loses_the_lock(lock, monkeypatch):
    monkeypatch.setattr(lock, "http", HTTPClient(ConnectionSettings(address="127.0.0.1:1")))
    lock.wait_for_loss(retries=2)


def test_a_lock_is_removed_unless_it_is_held_again(agent, lock):
    agent.answers |= {
        "GET /v1/kv/p/.lock": [[lock_entry(None)]],
        "DELETE /v1/kv/p/.lock?cas=9": True,
    }
    assert lock.clean_up()
    agent.answers["GET /v1/kv/p/.lock"] = [[lock_entry("other")]]
    assert not lock.clean_up()


def test_the_first_semaphore_holder_creates_the_holder_list(agent, semaphore):
    agent.answers |= {"PUT /v1/kv/p/me": True, "PUT /v1/kv/p/.lock": True}
    assert semaphore.acquire()
    request = f"PUT /v1/kv/p/.lock?cas=0&flags={SEMAPHORE_FLAGS}"
    assert json.loads(agent.bodies[request]) == {"Limit": 2, "Holders": {"me": True}}


def test_a_full_semaphore_is_waited_for_and_dead_holders_do_not_count(agent, semaphore, indexed):
    dead = holders("a", "b")[:-1]
    agent.answers |= {
        "PUT /v1/kv/p/me": True,
        "PUT /v1/kv/p/b": True,
        "DELETE /v1/kv/p/b": True,
        "PUT /v1/kv/p/.lock": [False, True],
        "GET /v1/kv/p": [indexed(holders("a", "b")), indexed(dead), indexed(holders("a"))],
    }
    assert semaphore.acquire()
    assert "GET /v1/kv/p?index=5&recurse=&wait=15000ms" in agent.requests
    assert written_holders(agent) == {"Limit": 2, "Holders": {"a": True, "me": True}}


def test_a_dead_holder_keeps_its_slot_during_its_lock_delay(agent, semaphore, monkeypatch):
    monkeypatch.setattr(locks, "RETRY", 0.0)
    agent.answers |= {
        "PUT /v1/kv/p/me": True,
        "GET /v1/kv/p": [holders("a", "b")[:-1]],
        "PUT /v1/kv/p/b": [False, False, True],
        "DELETE /v1/kv/p/b": True,
        "PUT /v1/kv/p/.lock": True,
    }
    assert semaphore.acquire()
    written = [one.partition("?")[0] for one in agent.requests if one.startswith("PUT")]
    assert written == ["PUT /v1/kv/p/me", *["PUT /v1/kv/p/b"] * 3, "PUT /v1/kv/p/.lock"]


def test_a_holder_never_reads_stale(agent):
    lock = Driven(Lock("p", "me"), http(agent.address, stale=True))
    lock.wait_for_loss(retries=2)
    assert agent.requests == ["GET /v1/kv/p/.lock?consistent="]


def test_a_different_semaphore_limit_is_a_conflict(agent, semaphore):
    agent.answers |= {"PUT /v1/kv/p/me": True, "GET /v1/kv/p": [holders("a", limit=3)]}
    with pytest.raises(LockConflict, match=r"limit.*3.*2"):
        semaphore.acquire()


@pytest.mark.parametrize(
    "entries", [holders("me", "b"), holders("me", "b")[:-1]], ids=["live", "dead"]
)
def test_release_leaves_the_slot_of_another_holder(agent, semaphore, entries):
    agent.answers |= {
        "GET /v1/kv/p": [entries],
        "PUT /v1/kv/p/.lock": [False, True],
        "DELETE /v1/kv/p/me": True,
    }
    semaphore.release()
    assert written_holders(agent) == {"Limit": 2, "Holders": {"b": True}}
    assert not semaphore.clean_up()
    agent.answers |= {"GET /v1/kv/p": [holders()], "DELETE /v1/kv/p/.lock?cas=9": True}
    assert semaphore.clean_up()


class TestCommand:
    @pytest.fixture(autouse=True)
    def server(self, agent, reply):
        agent.answers |= {
            "GET /v1/agent/self": SELF,
            "PUT /v1/session/create": {"ID": "me"},
            "PUT /v1/session/destroy/me": True,
            "PUT /v1/kv/p/.lock": True,
            "GET /v1/kv/p/.lock": [reply(404, b""), [lock_entry(None)]],
            "DELETE /v1/kv/p/.lock?cas=9": True,
            # the monitor's query fails at once, which counts as a loss
            "GET /v1/kv/p/.lock?consistent=": [lock_entry("me")],
        }

    @pytest.fixture(autouse=True)
    def held_for_ever(self, monkeypatch):
        monkeypatch.setattr(Session, "monitor", lambda *_, retries: threading.Event())

    def test_the_child_runs_with_the_lock_held(self, lictor, agent):
        outcome = lictor("lock", "-verbose", "p", "echo $CONSUL_LOCK_HELD")
        assert outcome.code == 0
        assert outcome.stdout.splitlines() == [
            Mentions("p/.lock"),
            Mentions("Waiting"),
            Mentions("Running"),
            "true",
            Mentions("released"),
            Mentions("Deleted"),
        ]
        created = json.loads(agent.bodies["PUT /v1/session/create"])
        assert created == {
            "Name": "Consul lock for 'echo $CONSUL_LOCK_HELD' at 'p'",
            "TTL": "15s",
            "Checks": [],
            "NodeChecks": [],
            "LockDelay": "22s",
        }
        assert agent.requests[-1] == "PUT /v1/session/destroy/me"

    @pytest.mark.parametrize(
        ("program", "words", "code", "error"),
        [
            ("lictor", ["p", "exit 7"], 7, "exit status 7"),
            ("lictor", ["p", "kill -KILL $$"], 137, "killed"),
            ("lictor", ["-shell=false", "p", "/nope"], 127, "/nope"),
            ("lictor", ["-child-exit-code", "p", "exit 7"], 2, "exit status 7"),
            ("consul", ["p", "exit 7"], 0, "exit status 7"),
            ("consul", ["-child-exit-code", "p", "exit 7"], 2, "exit status 7"),
        ],
    )
    def test_the_childs_failure_is_reported(self, lictor, monkeypatch, program, words, code, error):
        monkeypatch.setattr("sys.argv", [program])
        outcome = lictor("lock", *words)
        assert (outcome.code, outcome.stderr) == (code, Mentions(error))

    @pytest.mark.parametrize(
        ("asked", "step"),
        [
            (f"PUT /v1/kv/p/.lock?flags={LOCK_FLAGS}&release=me", "releasing"),
            ("DELETE /v1/kv/p/.lock?cas=9", "deleting"),
        ],
    )
    def test_a_failed_release_is_an_error(self, lictor, agent, reply, asked, step):
        """Its agent may be gone, and the child was terminated early."""
        agent.answers |= {"GET /v1/kv/p/.lock": [[lock_entry(None)]], asked: reply(500, b"bad")}
        outcome = lictor("lock", "-child-exit-code", "p", "exit 5")
        assert outcome.code == 1
        assert outcome.stderr == Mentions(f"{step} ... 500 (bad)")

    def test_a_lost_lock_ends_the_child(self, lictor, monkeypatch):
        monkeypatch.setattr(Lock, "wait_for_loss", lambda _: None)
        outcome = lictor("lock", "-verbose", "p", "sleep 60")
        assert "lock was lost" in outcome.stdout
        assert outcome.stderr == Mentions("signal: terminated")

    def test_a_lost_lock_is_reported_without_verbose(self, lictor, monkeypatch):
        monkeypatch.setattr(Lock, "wait_for_loss", lambda _: None)
        outcome = lictor("lock", "p", "sleep 60")
        assert (outcome.code, outcome.stderr) == (1, Mentions("lock was lost"))

    def test_a_failure_to_acquire_never_starts_the_child(self, lictor, monkeypatch):
        def refuse(*_):
            raise Failure("not an error of the agent")

        monkeypatch.setattr(Lock, "acquire", refuse)
        outcome = lictor("lock", "p", "echo started")
        assert (outcome.code, outcome.stdout) == (1, "")

    def test_giving_up_destroys_the_session(self, lictor, agent):
        agent.answers["GET /v1/kv/p/.lock"] = [[lock_entry("other")]]
        outcome = lictor("lock", "-timeout=1ms", "p", "echo no")
        assert (outcome.code, outcome.stdout) == (1, "")
        assert outcome.stderr == Mentions("not acquired ... -timeout")
        assert agent.requests[-1] == "PUT /v1/session/destroy/me"

    def test_a_refused_session_is_reported(self, lictor, agent, reply):
        agent.answers["PUT /v1/session/create"] = reply(403, b"Permission denied")
        outcome = lictor("lock", "p", "echo no")
        assert outcome.stderr == Mentions("acquiring ... 403 (Permission denied)")
