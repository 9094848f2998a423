"""The Consul client of Node.js against our agent: each step comes out as with a real Consul."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from support.agent_pair import sides
from support.error_wording import gist, without_wording
from support.processes import REPOSITORY, Agent
from support.todays_consul import as_in_1_8, listed

CLIENT = Path(__file__).parent / "node_client"
INSTALLED = REPOSITORY / ".bench" / "node_client"
UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
INDEX = re.compile(r'"(CreateIndex|ModifyIndex|LockIndex|LTime)":\d+')

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.slow,
    pytest.mark.needs_npm,
]

CHANGED = {
    "fail what is not there": "update an unknown check",
    "deregister what is not there": "deregister an unknown service",
}
"""The steps that today's Consul answers differently, and their cases in the table."""

ours, theirs = sides()


@pytest.fixture(scope="module")
def client() -> Path:
    """A folder with the story and the package it needs."""
    INSTALLED.mkdir(parents=True, exist_ok=True)
    for file in CLIENT.iterdir():
        shutil.copy(file, INSTALLED)
    install = subprocess.run(
        ["npm", "install", "--silent", "--no-audit", "--no-fund", "--no-package-lock"],
        cwd=INSTALLED,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert install.returncode == 0, install.stderr
    return INSTALLED


def before_first_run(record: dict) -> dict:
    """A TCP check without its output: Lictor runs it at once, and Consul at a random time."""
    return record | {"Output": ""} if record.get("Type") == "tcp" else record


def story(client: Path, agent: Agent) -> list[tuple[str, str]]:
    output = subprocess.run(
        ["node", "story.js", str(agent.ports.http)],
        cwd=client,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    lines = (json.loads(line, object_hook=before_first_run) for line in output.stdout.splitlines())
    steps = [without_wording(as_in_1_8(line)) for line in lines]
    for _, came in steps:
        if isinstance(came, dict) and "error" in came:
            came["error"] = gist(came["error"])
    return [
        (name, INDEX.sub(r'"\1":0', UUID.sub("<id>", json.dumps(came, separators=(",", ":")))))
        for name, came in steps
    ]


def test_node_client_results_match_consul(client, ours, theirs):
    expected = story(client, theirs)
    assert len(expected) > 60
    for position, (name, _) in enumerate(expected):
        if name in CHANGED:
            today = listed(CHANGED[name]).today
            failure = {"error": gist(today.pattern), "status": today.status}
            expected[position] = name, json.dumps(failure, separators=(",", ":"))
    assert story(client, ours) == expected
