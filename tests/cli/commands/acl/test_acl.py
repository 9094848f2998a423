import json

import pytest
from support.mentions import Mentions

from lictor.cli.commands.acl.lookup import merged, node_identities, service_identities
from lictor.process.errors import Failure

ACCESSOR = "6a253114-3a2e-4bd0-9a52-7e6f4d8a1c00"
TOKEN = {
    "AccessorID": ACCESSOR,
    "SecretID": "secret",
    "Description": "d",
    "Policies": [{"ID": "p1", "Name": "one"}],
    "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}],
    "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
    "Local": False,
    "CreateTime": "2026-11-23T05:16:03.46Z",
    "Hash": "AAE=",
    "CreateIndex": 3,
    "ModifyIndex": 4,
    "FromTheFuture": {"kept": True},
}


def test_an_expiration_time_is_shown_in_its_zone(lictor, agent):
    agent.answers["PUT /v1/acl/bootstrap"] = TOKEN | {"ExpirationTime": "2026-11-24T00:00:00+02:00"}
    assert "2026-11-24 00:00:00 +0200 +0200\n" in lictor("acl", "bootstrap").stdout


def test_a_token_is_laid_out(lictor, agent):
    agent.answers["PUT /v1/acl/bootstrap"] = TOKEN | {
        "Policies": [],
        "ExpirationTime": "2026-11-24T00:00:00Z",
    }
    assert lictor("acl", "bootstrap").stdout == (
        f"AccessorID:       {ACCESSOR}\n"
        "SecretID:         secret\n"
        "Description:      d\n"
        "Local:            false\n"
        "Create Time:      2026-11-23 05:16:03.46 +0000 UTC\n"
        "Expiration Time:  2026-11-24 00:00:00 +0000 UTC\n"
        "Service Identities:\n"
        "   web (Datacenters: dc1, dc2)\n"
        "Node Identities:\n"
        "   n1 (Datacenter: dc1)\n"
        "\n"
    )


def test_meta_shows_the_hash_in_hex(lictor, agent):
    agent.answers[f"GET /v1/acl/token/{ACCESSOR}"] = TOKEN
    shown = lictor("acl", "token", "read", f"-id={ACCESSOR}", "-meta").stdout
    assert "Hash:             0001\nCreate Index:     3\nModify Index:     4\n" in shown


def test_json_begins_with_the_indexes(lictor, agent):
    agent.answers["GET /v1/acl/token/self"] = TOKEN
    shown = json.loads(lictor("acl", "token", "read", "-self", "-format=json").stdout)
    assert shown == TOKEN
    assert list(shown)[:3] == ["CreateIndex", "ModifyIndex", "AccessorID"]


def test_a_list_hides_the_secrets(lictor, agent):
    agent.answers["GET /v1/acl/tokens"] = [[TOKEN]]
    shown = lictor("acl", "token", "list").stdout
    assert "secret" not in shown
    assert "Legacy:           false\n" in shown


def test_create_sends_what_the_flags_grant(lictor, agent):
    agent.answers |= {
        "GET /v1/acl/policies": [[{"ID": "abcd", "Name": "x"}, {"ID": "b", "Name": "y"}]],
        "PUT /v1/acl/token": TOKEN,
    }
    words = [
        "-policy-id=ab",
        "-policy-name=p",
        "-service-identity=web:dc1,dc2",
        "-node-identity=n:dc1",
    ]
    assert (
        lictor("acl", "token", "create", *words, "-role-name=r", "-local", "-expires-ttl=90m").code
        == 0
    )
    assert json.loads(agent.bodies["PUT /v1/acl/token"]) == {
        "Local": True,
        "Policies": [{"Name": "p"}, {"ID": "abcd"}],
        "Roles": [{"Name": "r"}],
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}],
        "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
        "ExpirationTTL": "1h30m0s",
    }


@pytest.mark.parametrize(
    ("words", "policies", "services"),
    [
        (["-policy-name=new"], [{"Name": "new"}], []),
        (["-merge-policies", "-policy-name=new"], [*TOKEN["Policies"], {"Name": "new"}], []),
        (
            ["-append-policy-name=new"],
            [*TOKEN["Policies"], {"Name": "new"}],
            TOKEN["ServiceIdentities"],
        ),
        (["-append-policy-name=one"], TOKEN["Policies"], TOKEN["ServiceIdentities"]),
        (
            ["-append-service-identity=db"],
            TOKEN["Policies"],
            [*TOKEN["ServiceIdentities"], {"ServiceName": "db"}],
        ),
    ],
)
def test_an_update_replaces_or_merges_and_keeps_unknown_fields(
    lictor, agent, words, policies, services
):
    path = f"/v1/acl/token/{ACCESSOR}"
    agent.answers |= {f"GET {path}": TOKEN, f"PUT {path}": TOKEN}
    assert lictor("acl", "token", "update", f"-id={ACCESSOR}", *words).code == 0
    sent = json.loads(agent.bodies[f"PUT {path}"])
    assert (sent["Policies"], sent["ServiceIdentities"]) == (policies, services)
    assert sent["FromTheFuture"] == {"kept": True}


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("zz", 'no token ... "zz"'),
        ("a", "more than one token"),
    ],
)
def test_an_id_prefix_must_be_unambiguous(lictor, agent, start, expected):
    agent.answers["GET /v1/acl/tokens"] = [[{"AccessorID": "ab"}, {"AccessorID": "ac"}]]
    assert lictor("acl", "token", "delete", f"-id={start}").stderr == Mentions(expected)


def test_the_anonymous_token_is_found_by_name(lictor, agent):
    path = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
    agent.answers[f"GET {path}"] = TOKEN
    assert lictor("acl", "token", "read", "-id=anonymous").code == 0


def test_a_policys_rules_may_come_from_a_file(lictor, agent, tmp_path):
    (tmp_path / "r.hcl").write_text('operator = "read"')
    agent.answers["PUT /v1/acl/policy"] = {"ID": "i", "Name": "n", "Rules": 'operator = "read"'}
    outcome = lictor("acl", "policy", "create", "-name=n", f"-rules=@{tmp_path}/r.hcl")
    assert outcome.stdout == (
        "ID:           i\nName:         n\nDescription:  \nDatacenters:  \n"
        'Rules:\noperator = "read"\n'
    )
    assert json.loads(agent.bodies["PUT /v1/acl/policy"])["Rules"] == 'operator = "read"'


def test_a_role_is_merged_or_not(lictor, agent):
    role = {
        "ID": ACCESSOR,
        "Name": "r",
        "Description": "d",
        "Policies": [{"ID": "p1", "Name": "one"}],
    }
    path = f"/v1/acl/role/{ACCESSOR}"
    agent.answers |= {f"GET {path}": role, f"PUT {path}": role}
    update = ["acl", "role", "update", f"-id={ACCESSOR}", "-policy-name=two"]
    lictor(*update)
    sent = json.loads(agent.bodies[f"PUT {path}"])
    assert sent["Policies"] == [{"ID": "p1", "Name": "one"}, {"Name": "two"}]
    assert sent["Description"] == "d"
    lictor(*update, "-no-merge", "-name=new")
    sent = json.loads(agent.bodies[f"PUT {path}"])
    assert (sent["Policies"], sent["Name"], sent["Description"]) == ([{"Name": "two"}], "new", "")


def test_an_auth_methods_single_flags_change_its_configuration(lictor, agent):
    method = {"Name": "k", "Type": "kubernetes", "Config": {"Host": "old", "CACert": "c"}}
    agent.answers |= {"GET /v1/acl/auth-method/k": method, "PUT /v1/acl/auth-method/k": method}
    lictor("acl", "auth-method", "update", "-name=k", "-kubernetes-host=new", "-max-token-ttl=60s")
    sent = json.loads(agent.bodies["PUT /v1/acl/auth-method/k"])
    assert sent["Config"] == {"Host": "new", "CACert": "c"}
    assert sent["MaxTokenTTL"] == "1m0s"
    lictor("acl", "auth-method", "update", "-name=k", '-config={"Host":"whole"}')
    assert json.loads(agent.bodies["PUT /v1/acl/auth-method/k"])["Config"] == {"Host": "whole"}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["policy", "create"], "-name is required"),
        (["role", "create"], "-name is required"),
        (["auth-method", "create"], "-type is required"),
        (["binding-rule", "create", "-method=m"], "-bind-name is required"),
    ],
)
def test_a_missing_flag_shows_the_help(lictor, agent, words, expected):
    outcome = lictor("acl", *words)
    assert outcome.code == 1
    assert outcome.stderr == Mentions(f"{expected} ... Usage: lictor acl {words[0]} create")


def test_agent_tokens_have_their_own_names_in_the_api(lictor, agent):
    agent.answers["PUT /v1/agent/token/agent_recovery"] = b""
    output = lictor("acl", "set-agent-token", "recovery", "t").stdout
    assert output == 'ACL token "recovery" set successfully\n'
    assert json.loads(agent.bodies["PUT /v1/agent/token/agent_recovery"]) == {"Token": "t"}


def test_a_malformed_identity_is_refused():
    with pytest.raises(Failure, match="-service-identity"):
        service_identities(("a:b:c:d",))
    with pytest.raises(Failure, match="-node-identity"):
        node_identities(("a:b:c",))


def test_merging_keeps_order_and_adds_nothing_twice():
    old = [{"ID": "1", "Name": "a"}]
    assert merged(old, [{"Name": "a"}, {"ID": "2"}, {"ID": "2"}], ("ID", "Name")) == [
        *old,
        {"ID": "2"},
    ]


def test_login_writes_the_secret_for_its_owner_alone(lictor, agent, tmp_path):
    (tmp_path / "jwt").write_text("ey\n")
    sink = tmp_path / "sink"
    sink.write_text("old")
    sink.chmod(0o644)
    agent.answers["POST /v1/acl/login"] = {"SecretID": "s3cret"}
    words = [
        "-method=m",
        f"-bearer-token-file={tmp_path}/jwt",
        f"-token-sink-file={sink}",
        "-meta=a=b",
    ]
    outcome = lictor("login", *words)
    assert (outcome.code, outcome.stdout, outcome.stderr) == (0, "", "")
    assert sink.read_text() == "s3cret"
    assert sink.stat().st_mode & 0o777 == 0o600
    assert sorted(one.name for one in tmp_path.iterdir()) == ["jwt", "sink"]
    body = json.loads(agent.bodies["POST /v1/acl/login"])
    assert body == {"AuthMethod": "m", "BearerToken": "ey", "Meta": {"a": "b"}}


def test_logout(lictor, agent):
    agent.answers["POST /v1/acl/logout"] = b""
    assert lictor("logout", "-token=t").code == 0
    assert agent.headers["POST /v1/acl/logout"]["X-Consul-Token"] == "t"


@pytest.mark.parametrize(
    ("kind", "path"),
    [("role", "roles"), ("auth-method", "auth-methods"), ("binding-rule", "binding-rules")],
)
def test_an_empty_list_prints_nothing(lictor, agent, kind, path):
    """Scripts count lines."""
    agent.answers[f"GET /v1/acl/{path}"] = [[]]
    assert lictor("acl", kind, "list").stdout == ""


def test_the_configuration_of_a_method_is_written_as_go_writes_it(lictor, agent):
    method = {"Name": "k", "Type": "kubernetes", "Config": {"Host": "https://h/?a&b"}}
    agent.answers["GET /v1/acl/auth-method/k"] = method
    shown = lictor("acl", "auth-method", "read", "-name=k").stdout
    assert shown.endswith('Config:\n{\n  "Host": "https://h/?a\\u0026b"\n}\n')


@pytest.mark.parametrize("words", [["bootstrap"], ["token", "create", "-policy-name=one"]])
def test_no_token_is_created_if_it_cannot_be_printed(lictor, agent, words):
    agent.answers |= {"PUT /v1/acl/bootstrap": TOKEN, "PUT /v1/acl/token": TOKEN}
    outcome = lictor("acl", *words, "-format=yaml")
    assert (outcome.code, outcome.stderr) == (
        1,
        Mentions("-format ... pretty ... json"),
    )
    assert not agent.bodies


def test_templated_policies_come_from_flags_and_files(lictor, agent, tmp_path):
    dns = {"TemplateName": "builtin/dns"}
    web = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}}
    path = f"/v1/acl/token/{ACCESSOR}"
    agent.answers |= {
        "PUT /v1/acl/token": TOKEN,
        f"GET {path}": TOKEN | {"TemplatedPolicies": [dns]},
        f"PUT {path}": TOKEN,
    }
    file = tmp_path / "templated.json"
    file.write_text('{"builtin/service": [{"Name": "web"}], "builtin/dns": []}')
    assert lictor("acl", "token", "create", f"-templated-policy-file={file}").code == 0
    assert json.loads(agent.bodies["PUT /v1/acl/token"]) == {"TemplatedPolicies": [web, dns]}
    for flags, expected in (
        (["-description=x"], [dns]),
        (["-append-templated-policy=builtin/service", "-var=name:web"], [dns, web]),
        (["-replace-templated-policy=builtin/service", "-var=name:web"], [web]),
    ):
        assert lictor("acl", "token", "update", f"-accessor-id={ACCESSOR}", *flags).code == 0
        assert json.loads(agent.bodies[f"PUT {path}"])["TemplatedPolicies"] == expected
    wrong = lictor("acl", "token", "create", "-templated-policy=builtin/dns", "-var=colour:red")
    assert (wrong.code, "-var takes" in wrong.stderr) == (1, True)


def test_bind_vars_and_previews_send_their_variables(lictor, agent):
    preview = "POST /v1/acl/templated-policy/preview/builtin/node"
    agent.answers |= {
        "PUT /v1/acl/binding-rule": {"ID": "r", "BindVars": {"Name": "${value.n}"}},
        preview: {"ID": "p", "Name": "synthetic", "Rules": 'node "n1" {}'},
    }
    flags = ["-method=j", "-bind-type=templated-policy", "-bind-name=builtin/node"]
    shown = lictor("acl", "binding-rule", "create", *flags, "-bind-vars=name=${value.n}").stdout
    assert "BindVars:\n   Name=${value.n}\n" in shown
    sent = json.loads(agent.bodies["PUT /v1/acl/binding-rule"])
    assert sent["BindVars"] == {"Name": "${value.n}"}
    shown = lictor(
        "acl", "templated-policy", "preview", "-name=builtin/node", "-var=name:n1"
    ).stdout
    assert ('node "n1" {}' in shown, json.loads(agent.bodies[preview])) == (True, {"Name": "n1"})


@pytest.mark.parametrize("kind", ["token", "policy", "role", "auth-method", "binding-rule"])
def test_a_deletion_shows_the_warnings_of_its_dry_run(lictor, agent, kind):
    remarks = {"Remarks": [{"Level": "warning", "Text": "mind this"}]}
    deletion = f"DELETE /v1/acl/{kind}/{ACCESSOR}"
    agent.answers |= {"POST /v1/lictor/acl/dry-run": remarks, deletion: True}
    flag = "-name" if kind == "auth-method" else "-id"
    outcome = lictor("acl", kind, "delete", f"{flag}={ACCESSOR}")
    assert (outcome.code, outcome.stderr) == (0, Mentions("mind this"))
