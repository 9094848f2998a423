import json

import pytest
from support.mentions import Mentions

from lictor.watch import loop as watch_loop


@pytest.fixture(autouse=True)
def _reachable_agent(agent):
    agent.answers["GET /v1/agent/self"] = {"Config": {}}


@pytest.fixture
def pauses(monkeypatch):
    taken = []
    monkeypatch.setattr(watch_loop, "pause", lambda delay, _: taken.append(delay))
    return taken


@pytest.fixture
def key(agent, reply):
    """Sets the responses for one key: pairs of a value (``None``: no such key) and an index."""

    def response(value, index):
        entry = {"Key": "k", "Value": value, "ModifyIndex": 1, "CreateIndex": 1}
        status, body = (200, json.dumps([entry]).encode()) if value else (404, b"")
        return reply(status, body, {"X-Consul-Index": str(index)})

    def respond(*steps):
        agent.answers["GET /v1/kv/k"] = [response(*step) for step in steps]

    return respond


def test_without_a_child_the_value_is_printed_once(lictor, key):
    key(("dg==", 7))
    shown = lictor("watch", "-type=key", "-key=/k").stdout
    assert list(json.loads(shown)) == [
        "Key",
        "CreateIndex",
        "ModifyIndex",
        "LockIndex",
        "Flags",
        "Value",
        "Session",
    ]
    assert shown.startswith('{\n    "Key": "k",\n')


def test_a_child_is_run_once_for_each_change(lictor, key, agent, tmp_path):
    key(("MQ==", 5), ("MQ==", 5), ("MQ==", 6), ("Mg==", 7), (None, 8), ("Mw==", 3))
    log = tmp_path / "log"
    child = f"cat >> {log}; echo $CONSUL_INDEX >> {log}; test $CONSUL_INDEX != 3"
    outcome = lictor("watch", "-type=key", "-key=/k", child)
    assert (outcome.code, outcome.stderr) == (1, Mentions("exit status 1"))
    lines = log.read_text().splitlines()
    values = [entry and entry["Value"] for entry in map(json.loads, lines[::2])]
    assert values == ["MQ==", "Mg==", None, "Mw=="]
    assert lines[1::2] == ["5", "7", "8", "3"]
    # each query blocks on the last index seen
    indexes = [one.partition("index=")[2].partition("&")[0] for one in agent.requests[1:]]
    assert indexes == ["", "5", "5", "6", "7", "8"]


def test_a_query_tells_the_agent_how_long_to_block(lictor, key, agent):
    key(("MQ==", 5), ("Mg==", 6))
    lictor("watch", "-type=key", "-key=k", "test $CONSUL_INDEX != 6")
    assert "wait=" in agent.requests[-1]  # the agent's default for events outlasts the client


@pytest.mark.parametrize(
    ("lists", "calls"),
    [
        pytest.param(["ab", "abc", "abcde"], ["ab", "c", "de"], id="growing"),
        pytest.param(["", "a"], ["", "a"], id="empty at first"),
        pytest.param(["abc", "bcd", "fgh"], ["abc", "d", "fgh"], id="the buffer wraps"),
        pytest.param(["ab", None, "", "c"], ["ab", "c"], id="the agent restarts"),
        pytest.param(["ab", "", "ab", "abc"], ["ab", "c"], id="denied for a while"),
        pytest.param(["ab", "ba", "bca"], ["ab", "c"], id="another agent answers"),
    ],
)
def test_a_child_gets_each_event_once(lictor, agent, reply, pauses, tmp_path, lists, calls):
    def response(names):
        if names is None:
            return reply(500, b"shutting down")
        body = json.dumps([{"ID": name} for name in names]).encode()
        return reply(200, body, {"X-Consul-Index": str(ord(names[-1]) if names else 1)})

    agent.answers["GET /v1/event/list"] = [response(names) for names in [*lists, "z"]]
    log = tmp_path / "log"
    lictor("watch", "-type=event", f"cat >> {log}; test $CONSUL_INDEX != {ord('z')}")
    received = map(json.loads, log.read_text().splitlines())
    assert ["".join(event["ID"] for event in call) for call in received] == [*calls, "z"]


def test_a_failure_is_retried_with_backoff(lictor, agent, reply, pauses):
    fault = reply(500, b"No cluster leader")
    good = reply(200, b"{}", {"X-Consul-Index": "3"})
    agent.answers["GET /v1/catalog/services"] = [fault] * 7 + [good]
    outcome = lictor("watch", "-type=services")
    assert (outcome.code, outcome.stdout) == (0, "{}\n")
    assert pauses == [5, 20, 45, 80, 125, 180, 180]
    first = outcome.stderr.splitlines()[0]
    assert first == Mentions("[ERROR] ... services ... 5s ... No cluster leader")


def test_a_response_without_an_index_is_not_polled_again_at_once(lictor, agent, reply, pauses):
    good = reply(200, b"{}", {"X-Consul-Index": "3"})
    agent.answers["GET /v1/catalog/services"] = [reply(200, b"{}"), good]
    assert lictor("watch", "-type=services").code == 0
    assert pauses == [5]


@pytest.mark.parametrize(
    ("words", "request_line"),
    [
        (["-type=nodes"], "GET /v1/catalog/nodes"),
        (["-type=service", "-service=web"], "GET /v1/health/service/web"),
        (
            ["-type=service", "-service=web", "-tag=a", "-tag=b", "-passingonly=true"],
            "GET /v1/health/service/web?passing=1&tag=a&tag=b",
        ),
        (["-type=checks"], "GET /v1/health/state/any"),
        (["-type=checks", "-state=critical"], "GET /v1/health/state/critical"),
        (["-type=checks", "-service=web"], "GET /v1/health/checks/web"),
        (["-type=event", "-name=deploy"], "GET /v1/event/list?name=deploy"),
        (["-type=keyprefix", "-prefix=a/"], "GET /v1/kv/a/?recurse="),
    ],
)
def test_each_type_sends_its_own_request(lictor, agent, reply, words, request_line):
    agent.answers[request_line] = reply(200, b"[]", {"X-Consul-Index": "3"})
    assert lictor("watch", *words).stdout == "[]\n"
    assert agent.requests[-1] == request_line


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], "-type ... required"),
        (["-type=bogus"], '"bogus"'),
        (["-type=key"], 'needs "key"'),
        (["-type=service", "-tag=x"], 'needs "service"'),
        (["-type=services", "-key=x"], "not take: key"),
        (["-type=checks", "-service=a", "-state=b"], '"service" ... "state"'),
        (
            ["-type=service", "-service=a", "-passingonly=x"],
            "-passingonly ... true",
        ),
        (["-type=connect_leaf"], "-type=connect_leaf"),
    ],
)
def test_an_invalid_watch_is_rejected(lictor, agent, words, expected):
    outcome = lictor("watch", *words)
    assert outcome.code == 1
    assert outcome.stderr.splitlines()[0] == Mentions(expected)
    assert agent.requests == []


def test_a_child_that_cannot_start_is_reported(lictor, key):
    key(("dg==", 7))
    outcome = lictor("watch", "-type=key", "-key=k", "-shell=false", "/nope")
    assert outcome.stderr == Mentions("/nope ... no such file")


def test_a_filter_is_sent_where_the_type_has_one(lictor, agent, reply):
    agent.answers["GET /v1/catalog/nodes"] = reply(200, b"[]", {"X-Consul-Index": "1"})
    assert lictor("watch", "-type=nodes", "-filter=Node==a").code == 0
    assert "filter=Node%3D%3Da" in agent.requests[-1]
    assert "not take: filter" in lictor("watch", "-type=key", "-key=a", "-filter=x").stderr
