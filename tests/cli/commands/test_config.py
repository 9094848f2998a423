import json

import pytest
from support.mentions import Mentions

ROUTER = """
Kind = "service-router"
Name = "web"
Routes {
  Match { HTTP { PathPrefix = "/a"  Header { Name = "x"  Present = true } } }
  Destination { Service = "other" }
}
"""


def test_blocks_become_objects_and_lists_where_they_belong(lictor, agent, tmp_path):
    (tmp_path / "r.hcl").write_text(ROUTER)
    agent.answers["PUT /v1/config"] = True
    output = lictor("config", "write", str(tmp_path / "r.hcl")).stdout
    assert output == "Config entry written: service-router/web\n"
    assert json.loads(agent.bodies["PUT /v1/config"]) == {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/a", "Header": [{"Name": "x", "Present": True}]}},
                "Destination": {"Service": "other"},
            }
        ],
    }


def test_a_server_decode_failure_is_reported_as_a_decoding_error(lictor, agent, reply, tmp_path):
    (tmp_path / "x.json").write_text('{"kind":"service-defaults","Bad":1}')
    body = b'Bad request: Request decoding failed: unknown field "Bad"'
    agent.answers["PUT /v1/config"] = reply(400, body)
    outcome = lictor("config", "write", str(tmp_path / "x.json"))
    assert outcome.code == 1
    assert outcome.stderr == Mentions('x.json ... "Bad"')


def test_a_cas_failure_is_reported(lictor, agent, tmp_path):
    (tmp_path / "x.json").write_text('{"Kind":"service-defaults","Name":"a"}')
    agent.answers |= {"PUT /v1/config": False, "DELETE /v1/config/k/a": [False, {}]}
    outcome = lictor("config", "write", "-cas", "-modify-index=3", str(tmp_path / "x.json"))
    assert (outcome.code, outcome.stderr) == (1, Mentions("service-defaults/a ... -modify-index"))
    assert agent.requests[-1] == "PUT /v1/config?cas=3"
    words = ["config", "delete", "-kind=k", "-name=a", "-cas", "-modify-index=3"]
    assert lictor(*words).stderr == Mentions("k/a ... -modify-index")
    assert lictor(*words).stdout == "Config entry deleted: k/a\n"


def test_read_leaves_out_what_is_empty(lictor, agent):
    agent.answers["GET /v1/config/k/a"] = {
        "Kind": "k",
        "Name": "a",
        "Protocol": "",
        "Expose": {},
        "ModifyIndex": 3,
    }
    assert json.loads(lictor("config", "read", "-kind=k", "-name=a").stdout) == {
        "Kind": "k",
        "Name": "a",
        "Expose": {},
        "ModifyIndex": 3,
    }


def test_list(lictor, agent):
    agent.answers["GET /v1/config/k"] = [[{"Kind": "k", "Name": "a"}, {"Kind": "k", "Name": "b"}]]
    assert lictor("config", "list", "-kind=k").stdout == "a\nb\n"
    assert json.loads(lictor("config", "list", "-kind=k", "-format=json").stdout)[1]["Name"] == "b"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("{", "JSON ends"),
        ("kind\n", "line 1, column 1"),
        ('name = "x"', "needs a Kind"),
    ],
)
def test_an_unusable_file_is_refused(lictor, agent, tmp_path, text, complaint):
    (tmp_path / "x").write_text(text)
    outcome = lictor("config", "write", str(tmp_path / "x"))
    assert outcome.code == 1
    assert complaint in outcome.stderr
    assert agent.requests == []


def test_delete_takes_kind_and_name_from_a_file(lictor, agent, tmp_path):
    (tmp_path / "r.hcl").write_text(ROUTER)
    agent.answers["DELETE /v1/config/service-router/web"] = {}
    words = ("config", "delete", f"-filename={tmp_path}/r.hcl")
    assert lictor(*words).stdout == "Config entry deleted: service-router/web\n"
    agent.requests.clear()
    assert (lictor(*words, "-name=other").code, agent.requests) == (1, [])


def test_write_names_the_mesh_entry(lictor, agent, tmp_path):
    (tmp_path / "m.hcl").write_text('Kind = "mesh"')
    agent.answers["PUT /v1/config"] = True
    assert lictor("config", "write", str(tmp_path / "m.hcl")).stdout.endswith(" mesh/mesh\n")


@pytest.mark.parametrize(("name", "warns"), [("web", False), ("wbe", True)])
def test_set_protocol_names_a_service_that_is_not_registered(lictor, agent, name, warns):
    agent.answers["GET /v1/catalog/services"] = {"Web": []}
    agent.answers["PUT /v1/config"] = True
    assert (name in lictor("connect", "set-protocol", name, "http").stderr) == warns
    assert json.loads(agent.bodies["PUT /v1/config?cas=0"])["Protocol"] == "http"
