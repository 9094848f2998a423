"""``lictor plan`` and ``lictor apply`` against a real agent."""

from __future__ import annotations

import json
import time

import pytest
from support import processes
from support.agent_pair import running
from support.processes import MESH

from lictor.cli.main import run

ENTRIES = """
Entries = [
  { Kind = "service-router", Name = "api"
    Routes = [{ Match { HTTP { PathPrefix = "/v1" } }
                Destination { RequestTimeout = "1000ms" } }] },
  { kind = "service-defaults", name = "api", protocol = "HTTP"
    upstream_config { defaults { passive_health_check { interval = "5s" } } } },
  { Kind = "service-intentions", Name = "api"
    Sources = [{ Name = "*", Action = "deny" }, { Name = "web", Action = "allow" }] },
]
"""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    quiet = "-hcl=disable_coordinates = true"  # their updates would advance the Raft log
    yield from running(processes.lictor, tmp_path_factory.mktemp("agent"), MESH, quiet)


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "kv" / tmp_path.name).mkdir(parents=True)
    return tmp_path


@pytest.fixture
def lictor(agent, folder, capfd):
    def call(command, *flags):
        code = run([command, f"-http-addr={agent.address}", *flags, str(folder)])
        return code, "".join(capfd.readouterr())

    return call


def key(folder, name):
    return folder / "kv" / folder.name / name


def value(agent, folder, name):
    response = agent.request("GET", f"/v1/kv/{folder.name}/{name}?raw")
    return response.body if response.status == 200 else None


def test_apply_writes_the_difference_and_a_second_one_nothing(agent, folder, lictor):
    (folder / "api.hcl").write_text(ENTRIES)
    values = {"binary": b"\xff\x00", "empty": b"", "large": b"x" * 500_000, "a b?#%": b"1\n"}
    for name, content in (values | {f"k{at}": b"v" for at in range(200)}).items():
        key(folder, name).write_bytes(content)
    code, text = lictor("plan")
    assert (code, text.splitlines()[-1]) == (2, "Plan: 207 to create, 0 to update, 0 to delete.")
    assert value(agent, folder, "empty") is None

    assert lictor("apply")[0] == 0
    assert [value(agent, folder, name) for name in list(values)[:3]] == list(values.values())[:3]
    stats = agent.get("/v1/agent/self")["Stats"]["raft"]["last_log_index"]
    assert lictor("plan") == lictor("apply", "-prune") == (0, "No changes.\n")
    assert agent.get("/v1/agent/self")["Stats"]["raft"]["last_log_index"] == stats

    (folder / "api.hcl").unlink()  # the router must go before the protocol that it needs
    assert lictor("apply", "-prune")[0] == 0
    assert agent.get("/v1/config/service-defaults") == []


def test_prune_deletes_only_what_apply_made(agent, folder, lictor):
    agent.put(f"/v1/kv/{folder.name}/adopted?flags=7", "old")
    for name in ("adopted", "made", "made-again"):
        key(folder, name).write_text("new")
    assert lictor("apply")[0] == 0
    assert agent.get(f"/v1/kv/{folder.name}/adopted")[0]["Flags"] == 7
    agent.request("DELETE", f"/v1/kv/{folder.name}/made-again")
    agent.put(f"/v1/kv/{folder.name}/made-again", "theirs")
    for name in ("adopted", "made", "made-again"):
        key(folder, name).unlink()

    code, text = lictor("plan")
    assert (code, text.count("-prune would delete")) == (0, 1)
    assert (lictor("apply", "-prune")[0], value(agent, folder, "made")) == (1, b"new")
    assert lictor("apply", "-prune-all")[0] == 0
    found = [value(agent, folder, name) for name in ("adopted", "made", "made-again")]
    assert found == [b"new", None, b"theirs"]


@pytest.mark.parametrize("changed", ["cluster", "folder"])
def test_a_stale_plan_is_refused(agent, folder, lictor, changed):
    saved = folder / ".plan"
    for name in ("a", "b"):
        key(folder, name).write_text("secret")
    assert lictor("plan", f"-out={saved}")[0] == 2
    assert "secret" not in saved.read_text()
    if changed == "cluster":
        agent.put(f"/v1/kv/{folder.name}/b", "theirs")
    else:
        key(folder, "b").write_text("other")
    code, text = lictor("apply", f"-plan={saved}")
    assert (code, "the plan is stale" in text, value(agent, folder, "a")) == (1, True, None)
    lictor("plan", f"-out={saved}")
    assert (lictor("apply", f"-plan={saved}")[0], value(agent, folder, "a")) == (0, b"secret")


def test_plan_names_the_traffic_that_a_change_or_a_deletion_would_break(agent, folder, lictor):
    def intentions(name, action):
        sources = [{"Name": "shop", "Action": action}]
        return {"Kind": "service-intentions", "Name": name, "Sources": sources}

    now = int(time.time())
    flow = {"Source": "shop", "Destination": "db", "Protocol": "tcp", "Allowed": True}
    agent.put("/v1/lictor/flows", [flow | {"Count": 9, "FirstSeen": now, "LastSeen": now}])
    (folder / "all.json").write_text(json.dumps(intentions("*", "deny")))
    (folder / "db.json").write_text(json.dumps(intentions("db", "allow")))
    assert lictor("apply")[0] == 0
    (folder / "db.json").write_text(json.dumps(intentions("db", "deny")))
    assert "breaks: shop => db" in lictor("plan")[1]
    (folder / "db.json").unlink()
    assert "breaks: shop => db" in lictor("plan", "-prune")[1]


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({}, "has no keys"),
        ({"a.hcl": 'Kind = "mesh"', "b.HCL": 'Kind = "mesh"'}, "is defined in"),
        ({"a.hcl": 'Kind = "service-defaults"\nName = "a"\nProtcol = "http"'}, "Protcol"),
        ({"a.json": "[1]"}, "a.json"),
    ],
)
def test_a_bad_folder_is_refused_before_any_write(folder, lictor, files, cause):
    for name, text in files.items():
        (folder / name).write_text(text)
    code, text = lictor("apply")
    assert (code, cause in text) == (1, True)


def test_a_single_change_is_counted_in_the_singular(folder, lictor):
    key(folder, "only").write_text("1")
    code, text = lictor("apply")
    assert (code, text.splitlines()[-1]) == (0, "Applied 1 change.")
