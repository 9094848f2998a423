"""The CLI takes a name in a suggested command as a name, even if it looks like a flag."""

from __future__ import annotations

import json
from urllib.parse import parse_qs

import pytest
from support.shells import words_of

from lictor.shell import command_line


@pytest.mark.parametrize("name", ["-deny", "-h", "--help", "-v", "--", "a `b` $(c)"])
def test_a_name_reaches_the_agent(agent, lictor, name):
    agent.answers |= {"GET /v1/connect/intentions": [[]], "PUT /v1/connect/intentions/exact": True}
    (words,) = words_of([command_line("lictor intention create -replace {} {}", name, name)])
    assert lictor(*words[1:]).code == 0
    [write] = (each for each in agent.requests if each.startswith("PUT /v1/connect/intentions"))
    assert parse_qs(write.partition("?")[2]) == {"source": [name], "destination": [name]}
    assert json.loads(agent.bodies[write])["Action"] == "allow"
