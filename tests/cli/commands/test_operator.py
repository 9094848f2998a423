import json

import pytest
from support.mentions import Mentions

PEERS = {
    "Servers": [
        {
            "ID": "i1",
            "Node": "n1",
            "Address": "h:8300",
            "Leader": True,
            "Voter": True,
            "ProtocolVersion": "3",
        },
        {
            "ID": "i2",
            "Node": "n2",
            "Address": "h:8301",
            "Leader": False,
            "Voter": False,
            "ProtocolVersion": "",
        },
    ],
    "Index": 1,
}
AUTOPILOT = {
    "CleanupDeadServers": True,
    "LastContactThreshold": "200ms",
    "MaxTrailingLogs": 250,
    "MinQuorum": 0,
    "ServerStabilizationTime": "10s",
    "RedundancyZoneTag": "",
    "DisableUpgradeMigration": False,
    "UpgradeVersionTag": "",
    "CreateIndex": 4,
    "ModifyIndex": 7,
}


def test_list_peers(lictor, agent):
    agent.answers["GET /v1/operator/raft/configuration"] = PEERS
    assert lictor("operator", "raft", "list-peers").stdout == (
        "Node  ID  Address  State     Voter  RaftProtocol  Commit Index  Trails Leader By\n"
        "n1    i1  h:8300   leader    true   3             -             -\n"
        "n2    i2  h:8301   follower  false  <=1           -             -\n"
    )
    assert json.loads(lictor("operator", "raft", "list-peers", "-format=json").stdout) == PEERS


def test_remove_peer(lictor, agent):
    agent.answers["DELETE /v1/operator/raft/peer"] = b""
    assert (
        lictor("operator", "raft", "remove-peer", "-id=i2").stdout == 'Removed peer with id "i2"\n'
    )
    assert (
        lictor("operator", "raft", "remove-peer", "-address=h:1").stdout
        == 'Removed peer with address "h:1"\n'
    )
    assert agent.requests == [
        "DELETE /v1/operator/raft/peer?id=i2",
        "DELETE /v1/operator/raft/peer?address=h%3A1",
    ]


def test_set_config_changes_only_what_is_named(lictor, agent):
    agent.answers["GET /v1/operator/autopilot/configuration"] = AUTOPILOT
    agent.answers["PUT /v1/operator/autopilot/configuration"] = [True, False]
    words = ["-cleanup-dead-servers=false", "-last-contact-threshold=90s", "-max-trailing-logs=5"]
    assert (
        lictor("operator", "autopilot", "set-config", *words).stdout == "Configuration updated!\n"
    )
    body = json.loads(agent.bodies["PUT /v1/operator/autopilot/configuration?cas=7"])
    assert body == AUTOPILOT | {
        "CleanupDeadServers": False,
        "LastContactThreshold": "1m30s",
        "MaxTrailingLogs": 5,
    }
    outcome = lictor("operator", "autopilot", "set-config", *words)
    assert outcome.stderr == Mentions("another writer")


@pytest.mark.parametrize(
    "words", [["operator"], ["operator", "raft"], ["operator", "raft", "bogus"]]
)
def test_nested_command_groups_print_help(lictor, words):
    outcome = lictor(*words)
    assert outcome.code == 1
    assert f"Usage: lictor {' '.join(words).removesuffix(' bogus')} <subcommand>" in outcome.stderr


def test_transfer_leader(lictor, agent):
    agent.answers["POST /v1/operator/raft/transfer-leader"] = {"Success": True}
    assert lictor("operator", "raft", "transfer-leader", "-id=x").stdout == "Success\n"


STATE = {
    "Healthy": True,
    "FailureTolerance": 1,
    "OptimisticFailureTolerance": 1,
    "Servers": {
        "i1": {
            "ID": "i1",
            "Name": "n1",
            "Address": "h:8300",
            "NodeStatus": "alive",
            "Version": "1.8.7",
            "LastContact": "0s",
            "LastTerm": 2,
            "LastIndex": 40,
            "Healthy": True,
            "StableSince": "2026-01-01T00:00:00Z",
            "Status": "leader",
            "Meta": {"rack": "a"},
            "NodeType": "voter",
        }
    },
    "Leader": "i1",
    "Voters": ["i1"],
}


def test_autopilot_state(lictor, agent):
    agent.answers["GET /v1/operator/autopilot/state"] = STATE
    assert lictor("operator", "autopilot", "state").stdout == (
        "Healthy:                      true\n"
        "Failure Tolerance:            1\n"
        "Optimistic Failure Tolerance: 1\n"
        "Leader:                       i1\n"
        "Voters:\n"
        "   i1\n"
        "Servers:\n"
        "   i1\n"
        "      Name:            n1\n"
        "      Address:         h:8300\n"
        "      Version:         1.8.7\n"
        "      Status:          leader\n"
        "      Node Type:       voter\n"
        "      Node Status:     alive\n"
        "      Healthy:         true\n"
        "      Last Contact:    0s\n"
        "      Last Term:       2\n"
        "      Last Index:      40\n"
        "      Meta\n"
        '         "rack": "a"\n'
    )
    assert json.loads(lictor("operator", "autopilot", "state", "-format=json").stdout) == STATE


def test_a_server_that_has_never_answered_the_leader_has_no_lag(lictor, agent):
    unknown = {"ID": "i2", "LastContact": "-1ns", "LastTerm": 0, "LastIndex": 0, "Healthy": False}
    servers = STATE["Servers"] | {"i2": STATE["Servers"]["i1"] | unknown}
    agent.answers["GET /v1/operator/autopilot/state"] = STATE | {"Servers": servers}
    peer = {"ID": "i2", "Node": "n2", "Address": "h:1", "Leader": False, "Voter": True}
    peers = {"Servers": [peer | {"ProtocolVersion": "3"}], "Index": 0}
    agent.answers["GET /v1/operator/raft/configuration"] = peers
    assert lictor("operator", "raft", "list-peers").stdout.split()[-2:] == ["-", "-"]
    assert lictor("operator", "autopilot", "state").stdout.count("unknown") == 3


def test_autopilot_state_fails_for_unhealthy_servers_only_on_request(lictor, agent):
    for healthy, flags, code in (
        (False, (), 0),
        (True, ("-require-healthy",), 0),
        (False, ("-require-healthy",), 2),
        (False, ("-require-healthy", "-format=json"), 2),
    ):
        agent.answers["GET /v1/operator/autopilot/state"] = STATE | {"Healthy": healthy}
        assert lictor("operator", "autopilot", "state", *flags).code == code


def test_usage_is_summed_over_datacenters(lictor, agent):
    usage = {
        "Nodes": 1,
        "Services": 2,
        "ServiceInstances": 5,
        "ConnectServiceInstances": {"connect-proxy": 1, "mesh-gateway": 0},
        "BillableServiceInstances": 3,
    }
    agent.answers["GET /v1/operator/usage"] = {"Usage": {"dc1": usage, "dc2": usage}}
    command = ("operator", "usage", "instances", "-all-datacenters")
    assert lictor(*command, "-billable").stdout.startswith("Billable Service Instances Total: 6\n")
    assert ["Total", "2"] in map(str.split, lictor(*command).stdout.splitlines())
    assert lictor(*command, "-connect").stdout == (
        "Connect Services\nType           Service instances\nconnect-proxy  2\nmesh-gateway   0\n"
    )
    assert lictor(*command, "-billable", "-connect").stderr == Mentions("-billable ... -connect")


def test_quota_lists_the_categories_and_owners(lictor, agent):
    agent.answers["GET /v1/lictor/quota"] = status = {
        "SizeBytes": 3 << 20,
        "QuotaBytes": 0,
        "MemoryLimitBytes": 600 << 20,
        "Categories": {"keys": 3 << 20},
        "Owners": [{"Kind": "key", "Name": "team/", "SizeBytes": 2 << 20, "Largest": True}],
    }
    rows = [line.split() for line in lictor("operator", "quota").stdout.splitlines()]
    assert ["Quota", "none"] in rows
    assert ["keys", "3.0", "MiB"] in rows
    assert rows[-1] == ["team/", "key", "2.0", "MiB", "yes"]
    assert json.loads(lictor("operator", "quota", "-format=json").stdout) == status


def test_top_ranks_the_callers_of_all_agents_by_load_and_reports_a_silent_server(lictor, agent):
    counts = {"Requests": 1, "BodyBytes": 0, "Queued": 0, "Rejected": 0, "CostSeconds": 6.0}
    token = counts | {"AccessorID": "accessor-a", "Address": "", "Route": "RPC SetKey"}
    address = counts | {"AccessorID": "", "Address": "10.0.0.7", "Route": "GET /v1/kv/{key}"}
    agent.answers["GET /v1/lictor/top"] = {
        "Agents": [
            {"Node": "s0", "Seconds": 60, "Callers": [token], "Error": ""},
            {"Node": "s1", "Seconds": 30, "Callers": [address], "Error": ""},
            {"Node": "s2", "Seconds": 0, "Callers": [], "Error": "refused"},
        ]
    }
    result = lictor("operator", "top")
    rows = [line.split() for line in result.stdout.splitlines()[1:]]
    assert [(*row[:2], row[4]) for row in rows] == [
        ("s1", "10.0.0.7", "20.0%"),
        ("s0", "accessor-a", "10.0%"),
    ]
    assert "s2" in result.stderr
