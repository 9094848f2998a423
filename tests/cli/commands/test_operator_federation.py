import io
import json
from pathlib import Path

import pytest

from lictor.cli.commands.snapshot import command as snapshot

PLAN, JOIN = "POST /v1/lictor/federation/plan", "PUT /v1/lictor/federation/join"
ENTRY = {"Kind": "service-defaults", "Name": "../web", "FieldOfALaterRelease": 1}
TOKEN = {"AccessorID": "a1", "SecretID": "<hidden>"}
CONFLICT = {"ID": "service-defaults/web", "Where": "both", "Local": "mine", "Primary": "theirs"}
EFFECT = {
    "Datacenter": "dc1", "Kind": "connection", "Subject": "web => db",
    "Before": "allowed", "After": "denied",
}  # fmt: skip


def plan(**fields):
    return {
        "Datacenter": "dc2",
        "PrimaryDatacenter": "dc1",
        "Streams": ["mesh"],
        "Differences": [CONFLICT | {"Action": "replace"}],
        "Effects": [],
        "EffectCount": 0,
        "Authority": [],
        "Warnings": [],
        "Problems": [],
        "ReplacedLocal": {"config_entries": [ENTRY]},
        "ReplacedPrimary": {"tokens": [TOKEN]},
        "Digest": "d1",
    } | fields


@pytest.fixture
def join(lictor, agent, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(snapshot, "save_verified", lambda _, path: Path(path).touch())

    def run(*flags, answer="", encoding="utf-8", **fields):
        agent.answers |= {PLAN: plan(**fields), JOIN: plan(**fields)}
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(answer.encode(encoding))))
        return lictor("operator", "federation", "join", *flags)

    return run


@pytest.mark.parametrize(
    ("flags", "answer"), [((), "yes\n"), (("-yes",), ""), (("-digest=d1",), "")]
)
def test_a_join_saves_what_is_replaced_and_sends_the_digest(join, agent, tmp_path, flags, answer):
    (tmp_path / "token").write_text("secret\n")
    done = join(*flags, "-primary-token-file=token", "-keep-local=a/b", answer=answer)
    assert done.code == 0
    sent = json.loads(agent.bodies[JOIN])
    assert (sent["Digest"], sent["PrimaryToken"], sent["KeepLocal"]) == ("d1", "secret", ["a/b"])
    saved = {path: json.loads(path.read_text()) for path in tmp_path.glob("join-d1/*/*/*.json")}
    assert [saved[path] for path in sorted(saved)] == [{"AccessorID": "a1"}, ENTRY]
    assert {path.stat().st_mode & 0o777 for path in saved} == {0o600}
    assert (tmp_path / "join-d1/dc2-d1.snap").exists()
    assert join("-yes").code == 0, "the files of an interrupted join are no obstacle"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_the_answer_is_read_however_a_shell_encodes_it(join, encoding):
    assert join(answer="no\r\n", encoding=encoding).code == 1
    assert join(answer="yes\r\n", encoding=encoding).code == 0


@pytest.mark.parametrize(
    ("flags", "fields", "code"),
    [
        ((), {}, 1),
        (("-dry-run", "-yes"), {}, 0),
        (("-yes",), {"Streams": []}, 0),
        (("-digest=d0",), {}, 1),
        (("-yes",), {"Problems": ["no"]}, 1),
        (("-yes",), {"Differences": [CONFLICT | {"Action": "undecided"}]}, 1),
        (("-yes",), {"Effects": [EFFECT], "EffectCount": 1}, 1),
        (("-yes", f"-backup={'x' * 300}"), {}, 1),
    ],
)
def test_nothing_is_changed_without_consent_or_a_backup(join, agent, tmp_path, flags, fields, code):
    assert join(*flags, **fields).code == code
    assert agent.requests == [PLAN]
    assert not list(tmp_path.iterdir())


def test_a_dry_run_shows_both_versions_and_the_changed_verdicts(join):
    fields = {"Effects": [EFFECT], "EffectCount": 8}
    shown = join("-dry-run", **fields).stdout
    for text in ("-mine", "+theirs", "web => db", "allowed -> denied", "7 more", "d1"):
        assert text in shown
    assert json.loads(join("-dry-run", "-format=json", **fields).stdout) == plan(**fields)


@pytest.mark.parametrize(("state", "code"), [("replicating", 0), ("halted", 2)])
def test_status_exits_2_unless_every_stream_replicates(lictor, agent, state, code):
    stream = {"Name": "mesh", "State": state, "Index": 7, "LagSeconds": 0.0}
    stream |= {"LastSuccess": 0, "LastError": 0, "LastErrorMessage": "the cause"}
    status = {"Datacenter": "dc2", "PrimaryDatacenter": "dc1", "Streams": [stream]}
    agent.answers["GET /v1/lictor/federation"] = status
    done = lictor("operator", "federation", "status")
    assert (done.code, state in done.stdout, "the cause" in done.stdout) == (code, True, bool(code))
