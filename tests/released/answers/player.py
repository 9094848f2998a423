"""Plays steps against a new agent. A step is a dict with a ``caller``; see ``steps.py``."""

import json
import os
import re
import shlex
import subprocess
import sys
from itertools import groupby

from support.agent_pair import FIXED_NODE_ID
from support.cases import acl_matrix
from support.cases.acl_cases import MANAGEMENT
from support.differential import OWN_NODE, Step, ask
from support.polling import wait_for
from support.processes import MESH, Agent

from . import FOLDER
from .normal_form import of_command, of_response

SECRETS = acl_matrix.SECRETS | {"management": MANAGEMENT, "anonymous": "anonymous"}
SETTINGS = f"""-hcl=
encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{MANAGEMENT}" default = "{MANAGEMENT}" }}
}}"""


def label(step):
    what = step.get("command") or f"{step['method']} {step['path']} {step['body']}".strip()
    return f"{step['caller']}: {' '.join(what.split())}"


def play(steps, directory, python=(sys.executable, "-P")):
    """The answer to each step, in normal form."""
    arguments = [MESH, SETTINGS, FIXED_NODE_ID]
    agent = Agent(OWN_NODE, [*python, "-m", "lictor.cli.main"], directory, arguments)
    answers, kept = [], {}
    try:
        agent.start()
        for are_commands, group in groupby(steps, lambda step: "command" in step):
            if are_commands:
                answers += _run(agent, python, list(group))
            else:
                answers += [_send(agent, step, kept) for step in group]
    finally:
        agent.kill()
    return answers


def _send(agent, step, kept):
    def filled(text):
        return re.sub(r"\{([\w-]+)\}", lambda found: kept.get(found[1], found[0]), text)

    headers = {"User-Agent": "Go-http-client/1.1"}
    if step["caller"] != "management":  # the agent's default token
        headers["X-Consul-Token"] = SECRETS[step["caller"]]
    headers |= {name: filled(value) for name, value in step.get("headers", {}).items()}
    request = Step(step["method"], filled(step["path"]), filled(step["body"]).encode(), headers)
    if until := step.get("until"):
        wait_for(label(step), lambda: until.encode() in ask(agent.url, request).body)
    received = ask(agent.url, request)
    if (name := step.get("keep")) and received.status == 200:
        if name.startswith("@"):
            kept[name[1:]] = dict(received.headers)["X-Consul-Index"]
        else:
            kept[name] = json.loads(received.body)["ID"]
    return of_response(step["path"], received)


def _run(agent, python, steps):
    for step in steps:
        for name, text in step.get("files", {}).items():
            (agent.directory / name).write_text(text)
    done = subprocess.run(
        [*python, FOLDER / "commands.py"],
        input=json.dumps([(SECRETS[it["caller"]], shlex.split(it["command"])) for it in steps]),
        env={"PATH": os.environ["PATH"], "TZ": "UTC", "CONSUL_HTTP_ADDR": agent.address},
        cwd=agent.directory,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [of_command(*each) for each in json.loads(done.stdout)]
