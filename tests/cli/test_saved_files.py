"""Every command reads files as editors save them, or says what is wrong and where."""

import json

import pytest

SERVICE = "PUT /v1/agent/service/register"
COMMANDS = {
    "validate": (
        "validate {}",
        'data_dir = "/d"\nbind_addr = "127.0.0.1"\nnode_meta { room = "café" }\n',
    ),
    "services": ("services register {}", 'service {\n  name = "a"\n  tags = ["café"]\n}\n'),
    "config": (
        "config write {}",
        'Kind = "service-defaults"\nName = "a"\nMeta { room = "café" }\n',
    ),
    "kv": ("kv import @{}", '[{\n"value": "MQ==",\n"key": "café"}]\n'),
    "policy": (
        "acl policy create -name p -rules @{}",
        'key "a" {\n  policy = "read"\n} # café\n',
    ),
    "intention": (
        "intention create -file {}",
        '{"SourceName": "a", "DestinationName": "b",\n"Action": "deny",\n"Description": "café"}',
    ),
}


@pytest.fixture
def run(lictor, agent, tmp_path):
    """Run a command on a file; return its outcome and the bodies of its writes."""
    agent.answers |= {
        SERVICE: b"",
        "PUT /v1/config": True,
        "PUT /v1/kv/caf%C3%A9": True,
        "PUT /v1/kv/a": True,
        "GET /v1/connect/intentions": b"[]",
        "PUT /v1/connect/intentions/exact": True,
        "POST /v1/connect/intentions": {"ID": "1"},
        "PUT /v1/acl/policy": {"ID": "1", "Name": "p"},
    }

    def call(command, content, name="in.hcl"):
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        agent.bodies.clear()
        outcome = lictor(*COMMANDS[command][0].format(tmp_path / name).split())
        return outcome, {key: body for key, body in agent.bodies.items() if key[:3] != "GET"}

    return call


@pytest.mark.parametrize("command", COMMANDS)
def test_every_unicode_encoding_gives_the_same_result(run, command):
    text = COMMANDS[command][1]
    expected = run(command, text)
    assert expected[0].code == 0, expected
    for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"):
        assert run(command, text.replace("\n", "\r\n").encode(encoding), "IN.HCL")[0] == expected[0]
        assert run(command, text.encode(encoding)) == expected


@pytest.mark.parametrize("command", COMMANDS)
def test_another_encoding_is_refused_with_its_line(run, command):
    outcome, written = run(command, COMMANDS[command][1].encode("cp1252"))
    assert (outcome.code, written) == (1, {})
    assert "line 3 is not valid UTF-8 (byte 0xE9)" in outcome.stderr


@pytest.mark.parametrize("command", ["validate", "services", "config", "kv", "intention"])
def test_a_curly_quote_is_named(run, command):
    outcome, written = run(command, COMMANDS[command][1].replace('"café"', "\u201ccafé\u201d"))
    assert (outcome.code, written) == (1, {})
    assert "a curly quote \u201c (U+201C)" in outcome.stderr


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.json", '{"Service": {"Name": "a", "Port": 1}}'),
        ("a.JSON", '{"service": {"name": "a", "port": 1}}'),
        ("a.hcl", '{"service": {"name": "a", "port": 1}}'),
    ],
)
def test_a_service_is_registered_however_it_is_spelled(run, name, text):
    assert json.loads(run("services", text, name)[1][SERVICE]) == {"Name": "a", "Port": 1}


@pytest.mark.parametrize(
    ("command", "name", "text", "reason"),
    [
        ("services", "a.json", '{"ID": "a1", "Name": "a"}', '"Name"'),
        ("services", "a.json", '{"service": {"port": 1.5}}', "must be a 64-bit integer"),
        ("services", "a.json", '{"service": {},}', "comma"),
        ("services", "a.json", '// web\n{"service": {}}', "JSON has no comments"),
        ("services", "a.json", "{}", 'defines no "service"'),
        ("services", "a.hcl", "service { port = 1\nport = 2 }", "line 2"),
        ("config", "a.hcl", "Kind = <<EOF \nmesh\nEOF\n", "white space"),
        ("services", "a.txt", 'service { name = "a" }', "*.hcl or *.json"),
        ("validate", "a.txt", 'data_dir = "/d"', "*.hcl or *.json"),
        (
            "config",
            "a.hcl",
            'Kind = "mesh"\nKind = "x"',
            'line 2, column 1: the key "Kind" is given twice',
        ),
        ("kv", "a.json", "[]", "no keys to import"),
        ("kv", "a.json", '[{"key": "a", "valeu": "MQ=="}]', 'unknown field "valeu"'),
        ("kv", "a.json", '[{"key": "a"}, {"key": "b", "value": "?"}]', "base64"),
        ("kv", "a.json", '[{"key": "a", "key": "b"}]', "given twice"),
        ("kv", "a.json", '[{"key": "a", "Namespace": "n"}]', '"Namespace" is not supported'),
        ("intention", "a.json", '{"SourceName": "a", "Acton": "deny"}', 'unknown field "Acton"'),
    ],
)
def test_a_command_that_writes_nothing_fails(run, command, name, text, reason):
    outcome, written = run(command, text, name)
    assert (outcome.code, written) == (1, {})
    assert reason in outcome.stderr


@pytest.mark.parametrize("command", ["validate", "services", "config", "kv", "intention"])
@pytest.mark.parametrize("name", ["a.json", "a.hcl"])
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('// web\n{"Name": "a"}', "JSON has no comments"),
        ('/* web */\n[{"Name": "a"}]', "JSON has no comments"),
        ('```json\n{"Name": "a"}\n```\n', "Markdown"),
        ('```hcl\nName = "a"\n```\n', "Markdown"),
        ("{'Name': 'a'}", "single quote"),
    ],
)
def test_the_cause_of_a_syntax_error_in_pasted_text_is_named(run, command, name, text, cause):
    outcome, written = run(command, text, name)
    assert (outcome.code, written) == (1, {})
    assert cause in outcome.stderr


@pytest.mark.parametrize("text", ["encrypt = hunter2", 'encrypt "hunter2"', "a = [hunter2]"])
def test_a_syntax_error_does_not_show_the_value(run, text):
    outcome, _ = run("validate", text)
    assert "line 1" in outcome.stderr
    assert "hunter2" not in outcome.stderr


@pytest.mark.parametrize(
    ("entry", "written"),
    [
        ({"key": "a", "Flags": 2, "VALUE": "MDY6MzA="}, {"PUT /v1/kv/a?flags=2": b"06:30"}),
        ({"Key": "a", "Value": None, "LockIndex": 0, "ModifyIndex": 7}, {"PUT /v1/kv/a": b""}),
        ({"key": "a", "value": "MDY6\r\nMzA=\n"}, {"PUT /v1/kv/a": b"06:30"}),
    ],
)
def test_kv_import_takes_other_spellings(run, entry, written):
    assert run("kv", json.dumps([entry]))[1] == written


def test_an_intention_is_read_in_any_letter_case(run):
    outcome, _ = run("intention", '{"sourceName": "a", "destination_name": "b", "ACTION": "deny"}')
    assert outcome.stdout == "Created: a => b (deny)\n"


@pytest.mark.parametrize("command", ["validate", "services", "config", "policy"])
def test_a_comment_ends_at_a_lone_carriage_return(run, command):
    text = "# a note\n" + COMMANDS[command][1]
    assert run(command, text.replace("\n", "\r")) == run(command, text)


@pytest.mark.parametrize("status", [200, 403])
def test_an_empty_token_file_is_pointed_out_once(lictor, agent, reply, tmp_path, status):
    agent.answers["PUT /v1/kv/a"] = reply(status, b"true")
    (tmp_path / "token").write_text("\n")
    outcome = lictor("kv", "put", f"-token-file={tmp_path / 'token'}", "a", "1")
    assert (outcome.code, outcome.stderr.count("is empty")) == (int(status != 200), 1)


def test_an_empty_token_file_does_not_fall_back_to_another_token(
    lictor, agent, tmp_path, monkeypatch
):
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "management")
    (tmp_path / "token").write_text("\n")
    outcome = lictor("kv", "put", f"-token-file={tmp_path / 'token'}", "a", "1")
    assert (outcome.code, agent.requests) == (1, [])
    assert str(tmp_path / "token") in outcome.stderr


@pytest.mark.parametrize("name", ["CONSUL_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"])
def test_a_switch_that_is_no_boolean_stops_the_command(lictor, agent, monkeypatch, name):
    monkeypatch.setenv(name, "yes")
    outcome = lictor("kv", "put", "-token=secret", "a", "1")
    assert (outcome.code, agent.requests) == (1, [])
    assert name in outcome.stderr
