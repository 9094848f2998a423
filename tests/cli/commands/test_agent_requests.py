"""The commands that ask one agent for one thing."""

import json

import pytest
from support.mentions import Mentions

COORDINATE = {"Vec": [0.0, 0.003], "Error": 1.0, "Adjustment": -0.5, "Height": 1e-5}
SELF = {"Config": {"NodeName": "n1", "Datacenter": "dc1"}}


def test_join_counts_the_reachable_members(lictor, agent, reply):
    agent.answers |= {"PUT /v1/agent/join/a": b"", "PUT /v1/agent/join/b": reply(500, b"no")}
    outcome = lictor("join", "a", "b")
    assert (outcome.code, outcome.stdout) == (
        0,
        "Successfully joined cluster by contacting 1 nodes.\n",
    )
    assert outcome.stderr == Mentions("joining b ... 500 (no)")
    outcome = lictor("join", "-wan", "b")
    assert (outcome.code, outcome.stdout) == (1, "")
    assert outcome.stderr == Mentions("none of the addresses")
    assert agent.requests[-1] == "PUT /v1/agent/join/b?wan=1"


@pytest.mark.parametrize(
    ("words", "request_line", "expected"),
    [
        (["leave"], "PUT /v1/agent/leave", "Graceful leave complete\n"),
        (["reload"], "PUT /v1/agent/reload", "Configuration reload triggered\n"),
        (["force-leave", "n2"], "PUT /v1/agent/force-leave/n2", ""),
        (["force-leave", "-prune", "-wan", "n2"], "PUT /v1/agent/force-leave/n2?prune=1&wan=1", ""),
    ],
)
def test_commands_send_the_expected_request(lictor, agent, words, request_line, expected):
    agent.answers[request_line] = b""
    outcome = lictor(*words)
    assert (outcome.code, outcome.stdout, outcome.stderr) == (0, expected, "")
    assert agent.requests == [request_line]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["join"], "ADDRESS"),
        (["force-leave"], "NAME"),
        (["rtt"], "NODE1"),
        (["event"], "-name"),
    ],
)
def test_misuse_shows_the_help(lictor, agent, words, expected):
    outcome = lictor(*words)
    assert (outcome.code, outcome.stdout) == (1, "")
    assert outcome.stderr == Mentions(f"{expected} ... Usage: lictor {words[0]} ")


def test_monitor_copies_the_log(lictor, agent):
    agent.answers["GET /v1/agent/monitor"] = b"one\ntwo\n"
    outcome = lictor("monitor", "-log-level=debug", "-log-json")
    assert outcome.stdout == Mentions("one\ntwo\n\n ... ended")
    assert agent.requests == ["GET /v1/agent/monitor?logjson=true&loglevel=debug"]


def test_keygen_makes_a_new_key_each_time(lictor):
    keys = {lictor("keygen").stdout for _ in range(3)}
    assert {len(key) for key in keys} == {45}
    assert len(keys) == 3


KEYRINGS = [
    {
        "WAN": True,
        "Datacenter": "dc1",
        "Keys": {"b": 1, "a": 2},
        "PrimaryKeys": {"a": 2},
        "NumNodes": 2,
    },
    {
        "WAN": False,
        "Datacenter": "dc1",
        "Segment": "s",
        "Keys": {"a": 3},
        "PrimaryKeys": {"a": 3},
        "NumNodes": 3,
    },
]


def test_keyring_lists_by_pool(lictor, agent):
    agent.answers["GET /v1/operator/keyring"] = [KEYRINGS]
    assert lictor("keyring", "-list").stdout == (
        "==> Gathering installed encryption keys...\n"
        "\nWAN:\n  a [2/2]\n  b [1/2]\n\ndc1 (LAN) [s]:\n  a [3/3]\n"
    )
    assert "  b [" not in lictor("keyring", "-list-primary").stdout
    assert json.loads(lictor("keyring", "-list", "-format=json").stdout) == KEYRINGS


@pytest.mark.parametrize(
    ("flag", "method"), [("install", "POST"), ("use", "PUT"), ("remove", "DELETE")]
)
def test_keyring_changes(lictor, agent, flag, method):
    agent.answers[f"{method} /v1/operator/keyring"] = b""
    outcome = lictor("keyring", f"-{flag}=k", "-relay-factor=2")
    assert outcome.code == 0
    assert outcome.stdout.startswith("==> ")
    assert json.loads(agent.bodies[f"{method} /v1/operator/keyring?relay-factor=2"]) == {"Key": "k"}


def test_maint_lists_what_is_in_maintenance(lictor, agent):
    agent.answers |= {
        "GET /v1/agent/self": SELF,
        "GET /v1/agent/checks": {
            "_node_maintenance": {"CheckID": "_node_maintenance", "Notes": "disks"},
            "_service_maintenance:w": {"CheckID": "_service_maintenance:w", "Notes": "deploy"},
            "other": {"CheckID": "other", "Notes": "x"},
        },
    }
    assert lictor("maint").stdout == (
        "Node:\n  Name:   n1\n  Reason: disks\n\nService:\n  ID:     w\n  Reason: deploy\n\n"
    )


def test_maint_begins_and_ends(lictor, agent):
    agent.answers |= {"PUT /v1/agent/maintenance": b"", "PUT /v1/agent/service/maintenance/w": b""}
    assert lictor("maint", "-enable", "-reason=a b").stdout == "Node maintenance is now enabled\n"
    output = lictor("maint", "-disable", "-service=w").stdout
    assert output == 'Service maintenance is now disabled for "w"\n'
    assert [each for each in agent.requests if not each.startswith("GET")] == [
        "PUT /v1/agent/maintenance?enable=true&reason=a+b",
        "PUT /v1/agent/service/maintenance/w?enable=false",
    ]


def test_rtt_is_measured_in_coordinates(lictor, agent):
    placed = [
        {"Node": "n1", "Coord": COORDINATE},
        {"Node": "n2", "Coord": COORDINATE | {"Vec": [0.004, 0.0]}},
    ]
    agent.answers |= {"GET /v1/agent/self": SELF, "GET /v1/coordinate/nodes": [placed]}
    # 5 ms between them, 0.02 ms of height; the adjustment would make it negative: left out
    assert (
        lictor("rtt", "n2").stdout == "Estimated n2 <-> n1 rtt: 5.020 ms (using LAN coordinates)\n"
    )
    assert lictor("rtt", "n1", "n3").stderr == Mentions('"n3" ... coordinate')


def test_rtt_between_datacenters(lictor, agent):
    nodes = [{"Node": "n1", "Coord": COORDINATE}]
    areas = [{"Datacenter": name, "AreaID": "wan", "Coordinates": nodes} for name in ("dc1", "dc2")]
    agent.answers |= {"GET /v1/agent/self": SELF, "GET /v1/coordinate/datacenters": [areas]}
    output = lictor("rtt", "-wan", "n1.dc2").stdout
    assert output == "Estimated n1.dc2 <-> n1.dc1 rtt: 0.020 ms (using WAN coordinates)\n"


def test_event_sends_its_payload(lictor, agent):
    agent.answers |= {
        "GET /v1/agent/self": SELF,
        "PUT /v1/event/fire/deploy": {"ID": "e1", "Name": "deploy"},
    }
    assert lictor("event", "-name=deploy", "-service=^web$", "v7").stdout == "Event ID: e1\n"
    assert agent.bodies["PUT /v1/event/fire/deploy?service=%5Eweb%24"] == b"v7"


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("[", "unterminated character set at position 0"),
        ("(a", "missing ), unterminated subpattern at position 0"),
        ("*", "nothing to repeat at position 0"),
    ],
)
def test_a_bad_pattern_is_refused_with_the_reason(lictor, agent, pattern, expected):
    outcome = lictor("event", "-name=x", f"-node={pattern}")
    assert outcome.stderr == Mentions(f"-node ... {expected}")
