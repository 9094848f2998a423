"""The commands that write entries and intentions show the dry run, and have no rules."""

import json
import re
import subprocess
import sys

import pytest

DRY_RUN = "POST /v1/lictor/apply/dry-run"
EXACT = "/v1/connect/intentions/exact"
STORED = {"SourceName": "cron", "DestinationName": "api", "Action": "allow", "ID": "id1"}
FOR_PARSING = re.compile(
    r"lictor\.registry\.((compat|errors|hcl|limits)\b.*|config_entries(\.hcl_blocks|\.shapes)?)"
)
COMMANDS = [
    "config write {file}",
    "config delete -kind=service-defaults -name=api",
    "connect set-protocol api http",
    "intention create -deny web api",
    "intention delete cron api",
    "intention delete id1",
]


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "entry.json"
    path.write_text('{"Kind": "service-defaults", "Name": "api"}')
    return path


@pytest.fixture
def run(lictor, agent, file):
    agent.answers |= {
        "GET /v1/catalog/services": {"api": []},
        "GET /v1/connect/intentions": [[STORED]],
        "GET /v1/connect/intentions/id1": STORED,
        "PUT /v1/config": True,
        f"PUT {EXACT}": True,
        f"DELETE {EXACT}": True,
        "DELETE /v1/connect/intentions/id1": True,
        "DELETE /v1/config/service-defaults/api": {},
    }
    return lambda command: lictor(*command.format(file=file).split())


def remarks(**texts):
    return {"Remarks": [{"Level": level, "Text": text} for level, text in texts.items()]}


def has_written(agent):
    return any(request.startswith(("PUT", "DELETE")) for request in agent.requests)


@pytest.mark.parametrize("command", COMMANDS)
def test_remarks_are_printed_once(run, agent, reply, command):
    agent.answers[DRY_RUN] = remarks(warning="first", note="second")
    agent.answers["PUT /v1/config"] = reply(200, b"true", {"X-Lictor-Warnings": '["first"]'})
    outcome = run(command)
    assert (outcome.code, outcome.stderr) == (0, "Warning: first\nNote: second\n")
    assert agent.requests[-2] == DRY_RUN


def test_a_warning_that_only_the_write_has_is_printed_too(run, agent, reply):
    agent.answers[DRY_RUN] = remarks()
    agent.answers["PUT /v1/config"] = reply(200, b"true", {"X-Lictor-Warnings": '["late"]'})
    assert "late" in run(COMMANDS[0]).stderr


@pytest.mark.parametrize("command", COMMANDS)
def test_a_write_goes_on_without_a_dry_run_and_warns_unless_it_is_consul(
    run, agent, reply, command
):
    for answer, warnings in ((reply(404, b""), 0), ({"Steps": []}, 1), (reply(500, b"no"), 1)):
        agent.answers[DRY_RUN] = answer
        agent.requests.clear()
        outcome = run(command)
        assert (outcome.code, has_written(agent)) == (0, True)
        assert outcome.stderr.count("\n") == outcome.stderr.count("not checked") == warnings


@pytest.mark.parametrize("command", COMMANDS[:2])
def test_an_objection_needs_the_flag(run, agent, command):
    agent.answers[DRY_RUN] = remarks(objection="it fails")
    outcome = run(command)
    assert (outcome.code, "it fails" in outcome.stderr, has_written(agent)) == (1, True, False)
    group, verb, rest = command.split(maxsplit=2)
    outcome = run(f"{group} {verb} -allow-dead-ends {rest}")
    assert (outcome.code, "it fails" in outcome.stderr, has_written(agent)) == (0, True, True)


def test_a_refusal_is_reported_once_with_the_status_of_the_write(run, agent, reply):
    agent.answers[DRY_RUN] = remarks(refusal="Permission denied", warning="irrelevant")
    agent.answers["PUT /v1/config"] = reply(403, b"Permission denied")
    outcome = run(COMMANDS[0])
    [error] = outcome.stderr.splitlines()
    assert (outcome.code, "403 (Permission denied)" in error) == (1, True)


def test_an_intention_is_tried_with_the_others_of_its_destination(run, agent):
    sources = [{"Name": "Cron", "Action": "allow"}, {"Name": "web", "Action": "allow"}]
    stored = {"Kind": "service-intentions", "Name": "api", "Sources": sources, "JWT": {}}
    agent.answers["GET /v1/config/service-intentions/api"] = stored
    run("intention create -replace -deny cron api")
    [tried] = json.loads(agent.bodies[DRY_RUN])["Entries"]
    actions = {source["Name"]: source["Action"] for source in tried["Sources"]}
    assert (actions, "JWT" in tried) == ({"cron": "deny", "web": "allow"}, True)
    stored["Sources"] = sources[:1]
    run("intention delete cron api")
    assert json.loads(agent.bodies[DRY_RUN]) == {"Delete": ["service-intentions/api"]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("config write {file}", "service-defaults"),
        ("config write {file}", "service-resolver"),
        ("intention create -deny web api", ""),
    ],
)
@pytest.mark.usefixtures("run")
def test_a_write_imports_none_of_the_servers_modules(agent, file, command, kind):
    file.write_text(f'Kind = "{kind}"\nName = "api"\nMeta {{ a = "b" }}')
    agent.answers[DRY_RUN] = remarks(warning="first")
    group, verb, *rest = command.format(file=file).split()
    words = [group, verb, f"-http-addr={agent.address}", *rest]
    code = (
        f"import sys; from lictor.cli.main import run; assert not run({words}); print(*sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = (
        it for it in done.stdout.split() if it.startswith(("lictor.registry.", "lictor.conn"))
    )
    assert [name for name in loaded if not FOR_PARSING.fullmatch(name)] == []
