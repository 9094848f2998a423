"""``lictor host remove`` against a fake agent."""

import json

import pytest

from lictor.registry.hosts.removal import known_secrets


def removal(*, server):
    host = {"Name": "a", "Datacenter": "dc2", "Server": server, "Invitations": []}
    return host | {"Removed": True, "KnownSecrets": list(known_secrets(server=server))}


@pytest.mark.parametrize(("server", "rotations"), [(False, 2), (True, 4)])
def test_it_names_an_existing_command_for_each_shared_secret(lictor, agent, server, rotations):
    agent.answers["DELETE /v1/lictor/host/a"] = removal(server=server)
    lines = [line.split() for line in lictor("host", "remove", "a").stdout.splitlines()]
    secrets = [words[3] for words in lines if words[:3] == ["lictor", "operator", "rotate"]]
    assert len(secrets) == rotations
    offered = lictor("operator", "rotate", "-help")
    assert all(secret in offered.stdout + offered.stderr for secret in secrets)


@pytest.mark.parametrize("server", [False, True])
def test_invitations_are_withdrawn_before_any_rotation(lictor, agent, server):
    agent.answers["DELETE /v1/lictor/host/a"] = removal(server=server) | {"Invitations": ["1f"]}
    text = lictor("host", "remove", "a").stdout
    assert text.index("lictor host withdraw 1f") < text.index("lictor operator rotate")


def test_the_request_is_not_forwarded_to_the_hosts_datacenter(lictor, agent):
    agent.answers["DELETE /v1/lictor/host/a"] = removal(server=True)
    result = lictor("host", "remove", "-datacenter=dc2", "-force", "-format=json", "a")
    assert json.loads(result.stdout) == removal(server=True)
    assert agent.requests == ["DELETE /v1/lictor/host/a?force=&host-dc=dc2"]


@pytest.mark.parametrize("names", [(), ("",), ("a", "b")])
def test_it_needs_exactly_one_name(lictor, agent, names):
    assert lictor("host", "remove", *names).code == 1
    assert agent.requests == []
