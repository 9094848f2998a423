import json

import pytest
from support.mentions import Mentions

from lictor import phrases

ENTRY = {
    "Key": "a",
    "Value": "aGVsbG8=",
    "Flags": 7,
    "CreateIndex": 3,
    "ModifyIndex": 4,
    "LockIndex": 0,
}


def test_get_prints_the_value(lictor, agent):
    agent.answers["GET /v1/kv/a"] = [[ENTRY]]
    assert lictor("kv", "get", "/a").stdout == "hello\n"


def test_get_in_json_prints_the_answer(lictor, agent):
    agent.answers["GET /v1/kv/a"] = [[ENTRY]]
    assert lictor("kv", "get", "-format=json", "a").stdout == json.dumps([ENTRY], indent=4) + "\n"
    assert lictor("kv", "get", "-format=yaml", "a").stderr == Mentions(
        "-format ... pretty ... json"
    )


def test_get_of_a_missing_key(lictor, agent):
    outcome = lictor("kv", "get", "x")
    assert (outcome.code, outcome.stdout, outcome.stderr) == (1, "", "Error! No key exists at: x\n")
    assert lictor("kv", "get", "-recurse", "x").code == 0


def test_get_when_the_server_fails_shows_the_reason(lictor, agent, reply):
    agent.answers["GET /v1/kv/a"] = reply(500, b"No cluster leader")
    assert (
        lictor("kv", "get", "a").stderr
        == f"{phrases.AGENT_QUERY_FAILED}: {phrases.UNEXPECTED_STATUS} 500 (No cluster leader)\n"
    )


def test_details_are_aligned_and_separated(lictor, agent):
    agent.answers["GET /v1/kv/"] = [[ENTRY, ENTRY | {"Key": "b", "Value": None, "Session": "s"}]]
    lines = lictor("kv", "get", "-detailed", "-recurse").stdout.splitlines()
    assert lines[2] == "Key              a"
    assert lines[5:8] == ["Session          -", "Value            hello", ""]
    assert lines[13:] == ["Session          s", "Value"]


@pytest.mark.parametrize(
    ("flags", "query", "response", "expected"),
    [
        ("", "", True, "Success! Data written to: a"),
        ("-flags=3", "?flags=3", True, "Success! Data written to: a"),
        ("-cas -modify-index=0", "?cas=0", True, "Success! Data written to: a"),
        ("-cas -modify-index=9", "?cas=9", False, "CAS failed: a"),
        ("-acquire -session=s", "?acquire=s", True, "Success! Lock acquired on: a"),
        ("-acquire -session=s", "?acquire=s", False, "not acquired"),
        ("-release -session=s", "?release=s", True, "Success! Lock released on: a"),
        ("-release -session=s", "?release=s", False, "not released"),
    ],
)
def test_put(lictor, agent, flags, query, response, expected):
    request = f"PUT /v1/kv/a{query}"
    agent.answers[request] = response
    outcome = lictor("kv", "put", *flags.split(), "a", "v")
    assert (agent.requests, agent.bodies[request]) == ([request], b"v")
    assert outcome.code == (0 if response else 1)
    assert outcome.stdout + outcome.stderr == Mentions(expected)


def test_put_reads_files_and_base64(lictor, agent, tmp_path):
    (tmp_path / "f").write_bytes(b"AAH/")
    agent.answers["PUT /v1/kv/a"] = True
    assert lictor("kv", "put", "-base64", "a", f"@{tmp_path}/f").code == 0
    assert agent.bodies["PUT /v1/kv/a"] == b"\x00\x01\xff"
    outcome = lictor("kv", "put", "-base64", "a", "AB*=")
    assert outcome.stderr == Mentions("base64 ... offset 2")


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["put"], "KEY ... required"),
        (["put", "a", "b", "c"], "3 ... at most 2"),
        (["put", "-cas", "a"], "-cas ... -modify-index"),
        (["put", "-release", "a"], "-acquire ... -session"),
        (
            ["put", "/a"],
            '"/a" ... slash',
        ),
        (
            ["delete", "-cas", "-modify-index=1", "-recurse", "a"],
            "-cas ... -recurse",
        ),
        (["delete", "-cas", "a"], "-cas ... -modify-index"),
        (["delete", "-cas", "-modify-index=0", "a"], "-cas ... -modify-index"),
        (["delete", "-modify-index=1", "a"], "-modify-index ... -cas"),
        (["import", "{}"], "`array` ... `object`"),
    ],
)
def test_invalid_input_is_refused_before_any_request(lictor, agent, words, expected):
    outcome = lictor("kv", *words)
    assert (outcome.code, outcome.stderr) == (1, Mentions(expected))
    assert agent.requests == []


def test_export_and_import_round_trip(lictor, agent):
    agent.answers |= {"GET /v1/kv/t/": [[ENTRY]], "PUT /v1/kv/copy/a": True}
    exported = lictor("kv", "export", "t/").stdout
    assert exported == '[\n\t{\n\t\t"key": "a",\n\t\t"flags": 7,\n\t\t"value": "aGVsbG8="\n\t}\n]\n'
    assert lictor("kv", "import", "-prefix=copy/", exported).stdout == "Imported: copy/a\n"
    assert agent.bodies["PUT /v1/kv/copy/a?flags=7"] == b"hello"


@pytest.mark.parametrize("count", [0, 16, 33])
def test_export_prints_any_number_of_keys_as_one_list(lictor, agent, count):
    agent.answers["GET /v1/kv/t/"] = [[ENTRY] * count]
    expected = [{"key": "a", "flags": 7, "value": "aGVsbG8="}] * count
    assert lictor("kv", "export", "t/").stdout == json.dumps(expected, indent="\t") + "\n"


def test_delete(lictor, agent):
    agent.answers["DELETE /v1/kv/a"] = [True, True, False]
    assert lictor("kv", "delete", "a").stdout == "Success! Deleted key: a\n"
    assert (
        lictor("kv", "delete", "-recurse", "a").stdout == "Success! Deleted keys with prefix: a\n"
    )
    outcome = lictor("kv", "delete", "-cas", "-modify-index=4", "a")
    assert outcome.stderr == Mentions("CAS failed: a ... not deleted")
    assert agent.requests == [
        "DELETE /v1/kv/a",
        "DELETE /v1/kv/a?recurse=",
        "DELETE /v1/kv/a?cas=4",
    ]


@pytest.mark.parametrize("program", ["lictor", "consul"])
@pytest.mark.parametrize(
    ("prefix", "key", "written"), [("p", "a/b", "p/a/b"), ("p/", "/a/", "p/a/"), ("", "a", "a")]
)
def test_import_joins_prefix_and_key(lictor, agent, monkeypatch, program, prefix, key, written):
    monkeypatch.setattr("sys.argv", [program])
    agent.answers[f"PUT /v1/kv/{written}"] = True
    outcome = lictor("kv", "import", f"-prefix={prefix}", f'[{{"key": "{key}", "value": ""}}]')
    assert (outcome.code, outcome.stderr) == (0, "")


@pytest.mark.parametrize("verb", ["put", "delete"])
def test_a_redirected_write_names_the_double_slash(lictor, agent, reply, verb):
    agent.answers[f"{verb.upper()} /v1/kv/a//b"] = reply(301, b"", {"Location": "/v1/kv/a/b"})
    outcome = lictor("kv", verb, "a//b")
    assert (outcome.code, "double slash" in outcome.stderr) == (1, True)
