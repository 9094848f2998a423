"""Our command line beside Consul's, against one real server: same stdout, same exit codes.

A story is a list of command lines. Consul's binary plays it, then ours, from the same state; after
each line, stdout and exit code must be the same but for what differs by nature (indexes,
identifiers, instants). Both or neither must print on stderr, each in its own words. Stories about
tokens are also played to an agent of ours.
"""

from __future__ import annotations

import difflib
import re
import shlex
import subprocess
from functools import partial

import pytest
from support import consul_server, processes
from support.cli_output import Outcome, masked, shown, verdict
from support.polling import wait_for
from support.todays_consul import listed

from lictor.cli.main import run
from lictor.client import Client

FAST_ELECTION = "performance { raft_multiplier = 1 }\n"


@pytest.fixture(scope="session")
def key():
    return subprocess.check_output([consul_server.BINARY, "keygen"], text=True).strip()


@pytest.fixture(scope="session")
def address(tmp_path_factory, key):
    with consul_server.server(
        tmp_path_factory.mktemp("consul"), key=key, more=FAST_ELECTION
    ) as where:
        yield where


@pytest.fixture(scope="session")
def guarded(tmp_path_factory, key):
    """A server with ACLs; the value is its address and a token that may do everything."""
    acl = FAST_ELECTION + 'acl { enabled = true default_policy = "deny" }'
    with consul_server.server(tmp_path_factory.mktemp("guarded"), key=key, more=acl) as where:
        made = subprocess.check_output(
            [consul_server.BINARY, "acl", "bootstrap", f"-http-addr={where}"], text=True
        )
        yield where, re.search(r"SecretID: +(\S+)", made)[1]


@pytest.fixture(scope="session")
def own_guarded(tmp_path_factory):
    """A Lictor agent with ACLs; yields the same."""
    secret = "11111111-aaaa-bbbb-cccc-000000000001"
    acl = (
        '-hcl=acl { enabled = true default_policy = "deny" '
        f'tokens {{ initial_management = "{secret}" default = "{secret}" }} }}'
    )
    agent = processes.lictor(tmp_path_factory.mktemp("own"), name="n1", arguments=[acl])
    agent.start()
    yield agent.address, secret
    agent.stop()


def theirs(words):
    done = subprocess.run(
        [consul_server.BINARY, *words], capture_output=True, timeout=30, stdin=subprocess.DEVNULL
    )
    return Outcome(done.returncode, masked(done.stdout), verdict(done.stderr))


def without_remarks(words, stderr):
    """``stderr`` without the remarks of a dry run, which Consul lacks."""
    if words[:2] == ["config", "write"]:
        return re.sub(rb"Warning: .*( has no effect with | --drain-time-s).*\n", b"", stderr)
    if words[:1] == ["acl"]:
        return re.sub(rb"(Warning:|Note: the token keeps) .*\n", b"", stderr)
    return stderr


@pytest.fixture
def story(capfdbinary, monkeypatch, tmp_path):
    """Run lines with both tools. ``!`` marks setup for each tool, ``+`` shared setup.

    A comment at the end of a line names the case of ``todays_consul.py`` in which Lictor fails.
    """
    monkeypatch.chdir(tmp_path)

    def ours(words):
        capfdbinary.readouterr()
        code = run(words)
        stdout, stderr = capfdbinary.readouterr()
        return Outcome(code, masked(stdout), verdict(without_remarks(words, stderr)))

    def play(text, elsewhere=None):
        lines = [line.strip() for line in text.strip().splitlines() if line.strip()]
        commands, _, cases = zip(*(line.partition("  # ") for line in lines), strict=True)
        words = [shlex.split(command.lstrip("!+")) for command in commands]
        expected = [theirs(one) for one in words]
        for position, case in enumerate(cases):
            if case and elsewhere:
                expected[position] = Outcome(1, "", f"<message> {listed(case).today.status}\n")
        got = []
        with monkeypatch.context() as there:
            for name, value in (elsewhere or {}).items():
                there.setenv(name, value)
            for line, one, outcome in zip(lines, words, expected, strict=True):
                if line[0] == "+" and not elsewhere:
                    got.append(outcome)
                else:
                    got.append(theirs(one) if line[0] in "!+" else ours(one))
        difference = difflib.unified_diff(
            shown(lines, expected), shown(lines, got), "theirs", "ours", lineterm="", n=2
        )
        if difference_text := "\n".join(difference):
            pytest.fail(difference_text, pytrace=False)

    return play


@pytest.fixture
def play(address, story, monkeypatch):
    monkeypatch.setenv("CONSUL_HTTP_ADDR", address)
    return story


@pytest.fixture
def synced_node(address):
    """Wait for the node's metadata, which Consul can add up to two minutes after its start."""

    def is_synced():
        nodes = client.http.get("/v1/catalog/nodes").value()
        return any(node["Meta"] and node["TaggedAddresses"] for node in nodes)

    with Client(address) as client:
        wait_for("the node's metadata", is_synced, seconds=180)


def reaching(server):
    """The environment in which commands reach ``server``: its address and a token."""
    return {"CONSUL_HTTP_ADDR": server[0], "CONSUL_HTTP_TOKEN": server[1]}


@pytest.fixture(params=["theirs", "own"])
def play_guarded(request, guarded, story, monkeypatch):
    """Run both tools against a real Consul, or ours against a Lictor agent."""
    for name, value in reaching(guarded).items():
        monkeypatch.setenv(name, value)
    if request.param == "theirs":
        return story
    return partial(story, elsewhere=reaching(request.getfixturevalue("own_guarded")))
