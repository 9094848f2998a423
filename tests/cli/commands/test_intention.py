import json

import pytest
from support.mentions import Mentions

WEB_DB = {
    "ID": "",
    "SourceNS": "default",
    "SourceName": "web",
    "DestinationNS": "default",
    "DestinationName": "db",
    "SourceType": "consul",
    "Action": "deny",
    "Meta": {"team": "shop"},
    "Precedence": 9,
    "CreatedAt": "2026-11-23T05:13:45.123456789Z",
}
ANY_DB = WEB_DB | {
    "SourceName": "*",
    "Precedence": 8,
    "Permissions": [{"Action": "allow"}],
    "Action": "",
}


def test_create_writes_by_source_and_destination(lictor, agent):
    agent.answers |= {"GET /v1/connect/intentions": [[]], "PUT /v1/connect/intentions/exact": True}
    outcome = lictor("intention", "create", "-deny", "-meta=a=b", "-description=d", "web", "db")
    assert outcome.stdout == "Created: web => db (deny)\n"
    request = "PUT /v1/connect/intentions/exact?destination=db&source=web"
    assert json.loads(agent.bodies[request]) == {
        "SourceName": "web",
        "DestinationName": "db",
        "SourceType": "consul",
        "Action": "deny",
        "Meta": {"a": "b"},
        "Description": "d",
    }


def test_a_duplicate_is_refused_unless_it_is_to_be_replaced(lictor, agent):
    agent.answers |= {
        "GET /v1/connect/intentions": [[WEB_DB]],
        "PUT /v1/connect/intentions/exact": True,
    }
    outcome = lictor("intention", "create", "web", "db")
    assert outcome.code == 1
    assert outcome.stderr == (Mentions("web => db (allow) ... exists ... DENY ... -replace"))
    assert lictor("intention", "create", "-replace", "web", "db").code == 0
    assert any(one.startswith("PUT /v1/connect/intentions/exact") for one in agent.requests)


@pytest.mark.parametrize("identity", ["", "1234"])
def test_a_duplicate_intention_is_named_by_its_id_only_if_it_has_one(lictor, agent, identity):
    existing = {"ID": identity, "SourceName": "web", "DestinationName": "db", "Action": "allow"}
    agent.answers["GET /v1/connect/intentions"] = [[existing]]
    outcome = lictor("intention", "create", "-deny", "web", "db")
    assert (outcome.code, "-replace" in outcome.stderr) == (1, True)
    assert (f"ID {identity}" in outcome.stderr) == bool(identity)


def test_an_intention_is_found_in_any_letter_case(lictor, agent):
    agent.answers |= {
        "GET /v1/connect/intentions": [[WEB_DB]],
        "PUT /v1/connect/intentions/exact": True,
        "DELETE /v1/connect/intentions/exact": True,
    }
    outcome = lictor("intention", "create", "Web", "DB")
    assert outcome.code == 1
    assert outcome.stderr == Mentions("default/web => default/db ... DENY")
    assert agent.requests == ["GET /v1/connect/intentions"]
    for words in ("create -replace", "get", "delete"):
        assert lictor("intention", *words.split(), "Web", "DB").code == 0


def test_a_server_with_only_the_id_api_is_supported(lictor, agent, reply):
    refusal = reply(400, b"malformed intention ID: UUID must be 36 characters")
    agent.answers |= {
        "GET /v1/connect/intentions": [[WEB_DB | {"ID": "id1"}]],
        "DELETE /v1/connect/intentions/exact": refusal,
        "DELETE /v1/connect/intentions/id1": True,
        "PUT /v1/connect/intentions/exact": refusal,
        "PUT /v1/connect/intentions/id1": {"ID": "id1"},
        "POST /v1/connect/intentions": {"ID": "id2"},
    }
    assert lictor("intention", "delete", "web", "db").stdout == "Intention deleted.\n"
    assert lictor("intention", "create", "-replace", "web", "db").code == 0
    assert lictor("intention", "create", "new", "db").stdout == "Created: new => db (allow)\n"


def test_get(lictor, agent):
    agent.answers["GET /v1/connect/intentions"] = [[WEB_DB]]
    assert lictor("intention", "get", "web", "db").stdout == (
        "Source:       web\n"
        "Destination:  db\n"
        "Action:       deny\n"
        "Meta[team]:   shop\n"
        "Created At:   Monday, 23-Nov-26 05:13:45 UTC\n"
    )
    outcome = lictor("intention", "get", "web", "x")
    assert outcome.stderr == Mentions("web => x ... not found")


@pytest.mark.parametrize(
    ("allowed", "expected", "code"), [(True, "Allowed\n", 0), (False, "Denied\n", 1)]
)
def test_check(lictor, agent, allowed, expected, code):
    agent.answers["GET /v1/connect/intentions/check"] = {"Allowed": allowed}
    outcome = lictor("intention", "check", "web", "db")
    assert (outcome.code, outcome.stdout) == (code, expected)
    assert agent.requests == [
        "GET /v1/connect/intentions/check?destination=db&source=web&source-type=consul"
    ]


def test_a_check_that_could_not_be_made_exits_two(lictor, agent):
    assert lictor("intention", "check", "web").code == 2
    assert lictor("intention", "check", "web", "db").code == 2


def test_match(lictor, agent):
    agent.answers["GET /v1/connect/intentions/match"] = {"db": [WEB_DB, ANY_DB]}
    assert lictor("intention", "match", "db").stdout == "web => db (deny)\n* => db (1 permission)\n"
    assert agent.requests == ["GET /v1/connect/intentions/match?by=destination&name=db"]
    agent.answers["GET /v1/connect/intentions/match"] = {"web": None}
    outcome = lictor("intention", "match", "-source", "web")
    assert (outcome.code, outcome.stdout) == (0, "")


def test_list(lictor, agent):
    agent.answers["GET /v1/connect/intentions"] = [[WEB_DB, ANY_DB]]
    assert lictor("intention", "list").stdout == (
        "ID  Source  Action        Destination  Precedence\n"
        "    web     deny          db           9\n"
        "    *       1 permission  db           8\n"
    )
    assert json.loads(lictor("intention", "list", "-format=json").stdout) == [WEB_DB, ANY_DB]
    agent.answers["GET /v1/connect/intentions"] = [[]]
    outcome = lictor("intention", "list")
    assert (outcome.code, outcome.stdout, outcome.stderr) == (2, "", Mentions("no intentions"))


def test_peers_and_namespaces_are_spelt_out(lictor, agent):
    agent.answers |= {"GET /v1/connect/intentions": [[]], "PUT /v1/connect/intentions/exact": True}
    output = lictor("intention", "create", "peer:east/web", "ns/db").stdout
    assert output == "Created: peer:east/web => ns/db (allow)\n"
    (body,) = [json.loads(one) for route, one in agent.bodies.items() if route.startswith("PUT")]
    assert (body["SourcePeer"], body["SourceName"]) == ("east", "web")
    assert (body["DestinationNS"], body["DestinationName"]) == ("ns", "db")


def test_explain_prints_the_deciding_rule(lictor, agent):
    path = "GET /v1/lictor/intentions/explain?destination=db&header=a%3Ab&path=%2Fx&source=web"
    considered = [
        {"Rule": WEB_DB, "Applies": True, "Decides": True},
        {"Rule": ANY_DB, "Applies": True, "Decides": False},
    ]
    agent.answers[path] = {
        "Allowed": False,
        "Reason": "web => db (deny, precedence 9)",
        "Index": 8,
        "Considered": considered,
    }
    outcome = lictor("intention", "explain", "--path=/x", "-header=a:b", "web", "db")
    assert outcome.code == 1
    assert outcome.stdout == (
        "Decision:       Denied\n"
        "Reason:         web => db (deny, precedence 9)\n"
        "Read at index:  8\n"
        "\n"
        "Precedence  Source  Action        Destination  Outcome\n"
        "9           web     deny          db           decides\n"
        "8           *       1 permission  db           shadowed\n"
    )
    assert lictor("intention", "explain", "web").code == 2


def test_get_shows_the_permissions(lictor, agent):
    agent.answers["GET /v1/connect/intentions"] = [[ANY_DB]]
    shown = lictor("intention", "get", "*", "db").stdout.partition("Permissions:")[2]
    assert json.loads(shown) == ANY_DB["Permissions"]
