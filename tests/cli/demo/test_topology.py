"""The demo's cluster is that of docker-compose.yml, on one address instead of five names."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from base64 import b64decode
from pathlib import Path

import pytest
import yaml

from lictor.cli.demo.topology import (
    APPS,
    GATEWAY,
    GATEWAY_COMMAND,
    GATEWAY_PORT,
    GOSSIP_KEY,
    MEMBERS,
    SERVERS,
    Member,
    Ports,
    agent_on_loopback,
    envoy_on_loopback,
    gateway_entries,
)
from lictor.daemon.host_env import load_on_host

ROOT = Path(__file__).resolve().parents[3]

PEERS = {
    one.name: Ports(http=10 * place, dns=10 * place + 1, server=2, serf_lan=3 + place, serf_wan=4)
    for place, one in enumerate(MEMBERS, start=1)
}


@pytest.fixture(scope="module")
def compose():
    return yaml.safe_load((ROOT / "docker-compose.yml").read_text())


@pytest.fixture(scope="module")
def services(compose):
    """Those that a plain ``docker compose up`` keeps running."""
    plain = {name: each for name, each in compose["services"].items() if "profiles" not in each}
    return {name: each for name, each in plain.items() if name != "gossip-key"}


def translated(*words: str) -> list[str]:
    return agent_on_loopback(
        words, ports=PEERS["client-1"], peers=PEERS, directory=Path("/tmp/demo/client-1")
    )


def test_the_compose_file_has_members_and_apps_with_their_commands(services):
    assert {name: service["command"] for name, service in services.items()} == {
        **{one.name: one.command() for one in MEMBERS},
        **{one.identity: one.command() for one in APPS},
        GATEWAY: list(GATEWAY_COMMAND),
    }


def test_the_gateway_container_writes_the_demos_entries_and_its_image_has_envoy(services):
    written = re.findall(r"write '(.*)'", services[GATEWAY]["entrypoint"][2])
    assert list(map(json.loads, written[1:])) == gateway_entries(GATEWAY_PORT)
    assert re.search(r"'\.\[[\w,]*envoy", (ROOT / "Dockerfile").read_text())


def test_nothing_refers_to_envoy_when_it_is_disabled():
    assert {one.sidecar_command(has_envoy=False)[1] for one in APPS} == {"proxy"}
    assert not any("grpc" in str(envoy_on_loopback(one.command(), None)) for one in MEMBERS)


def test_the_compose_file_keeps_each_members_data_in_a_volume_of_its_own(services):
    volumes = {
        name: service["volumes"] for name, service in services.items() if "volumes" in service
    }
    assert volumes == {one.name: [f"{one.name}:/data", "gossip-key:/keys:ro"] for one in MEMBERS}


def test_every_member_starts_after_the_one_container_that_makes_the_gossip_key(compose, services):
    after = {"gossip-key": {"condition": "service_completed_successfully"}}
    assert all(services[one.name]["depends_on"] == after for one in MEMBERS)
    maker = compose["services"]["gossip-key"]
    assert (maker["restart"], maker["volumes"]) == ("no", ["gossip-key:/data"])
    assert "gossip-key" in compose["volumes"]


def test_the_gossip_key_is_made_once_and_an_agent_reads_it(compose, tmp_path):
    script = [word.replace("$$", "$") for word in compose["services"]["gossip-key"]["entrypoint"]]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    file = tmp_path / Path(GOSSIP_KEY.partition("=")[2]).name
    keys = []
    for _ in range(2):
        subprocess.run(
            script, cwd=tmp_path, env=os.environ | {"PATH": path}, check=True, timeout=30
        )
        keys.append(load_on_host(paths=[file], dev=True).config.encrypt)
    assert keys[0] == keys[1]
    assert len(b64decode(keys[0])) == 32
    assert file.stat().st_mode & 0o777 == 0o600


def test_a_process_on_loopback_needs_no_gossip_key():
    assert translated(GOSSIP_KEY) == translated()


def test_an_app_is_registered_at_a_client_agent():
    clients = {one.name for one in MEMBERS if not one.server}
    assert {one.member for one in APPS} == clients
    assert len({one.identity for one in APPS}) == len(APPS)


def test_the_compose_file_publishes_one_member_and_the_gateway_on_loopback_only(services):
    published = {name: service["ports"] for name, service in services.items() if "ports" in service}
    (one,) = (one for one in MEMBERS if one.published)
    assert published.keys() == {one.name, GATEWAY}
    assert all(port.startswith("127.0.0.1:") for ports in published.values() for port in ports)


@pytest.mark.parametrize("file", ["docker-compose.yml", "docker-compose.secure.yml"])
def test_no_container_needs_the_network_of_another(file):
    services = yaml.safe_load((ROOT / file).read_text())["services"]
    assert [name for name, each in services.items() if "network_mode" in each] == []


def test_the_secured_file_runs_the_same_apps_over_tls():
    text = (ROOT / "docker-compose.secure.yml").read_text()
    plain = text.replace(":8501", ":8500").replace("https://client-1:8503", "client-1:8502")
    services = yaml.safe_load(plain)["services"]
    assert [services[one.identity]["command"] for one in APPS] == [one.command() for one in APPS]


def test_every_upstream_is_a_defined_service():
    names = {one.name for one in APPS}
    assert {one.upstream for one in APPS if one.upstream} <= names


def test_a_majority_of_servers_remains_when_one_is_killed():
    assert [one.name for one in MEMBERS if one.server] == list(SERVERS)
    assert len(SERVERS) - 1 > len(SERVERS) / 2


@pytest.mark.parametrize(
    ("word", "here"),
    [
        ("-data-dir=/data", "-data-dir=/tmp/demo/client-1/data"),
        ("-client=0.0.0.0", "-client=127.0.0.1"),
        ("-retry-join=server-2", f"-retry-join=127.0.0.1:{PEERS['server-2'].serf_lan}"),
        ("-http-addr=client-2:8500", f"-http-addr=127.0.0.1:{PEERS['client-2'].http}"),
        ("-node=server-2", "-node=server-2"),
        ("-bootstrap-expect=3", "-bootstrap-expect=3"),
        ("agent", "agent"),
    ],
)
def test_container_arguments_are_translated_to_loopback(word, here):
    assert translated(word)[0] == here


def test_a_process_listens_on_loopback_at_its_own_ports_only():
    words = translated("agent")
    ports = PEERS["client-1"]
    assert "-bind=127.0.0.1" in words
    for flag in ("http", "dns", "server", "serf-lan", "serf-wan"):
        assert f"-{flag}-port={getattr(ports, flag.replace('-', '_'))}" in words


def test_an_unknown_name_is_refused():
    with pytest.raises(KeyError):
        translated("-retry-join=stranger")


def test_only_servers_get_bootstrap_expect():
    observed = [
        word
        for word in Member("any", server=True).command()
        if word.startswith("-bootstrap-expect")
    ]
    assert observed == [f"-bootstrap-expect={len(SERVERS)}"]
    assert "-server" not in Member("any").command()


def test_one_service_builds_the_image_and_none_pulls_it(compose, services):
    assert [name for name, each in compose["services"].items() if "build" in each] == ["gossip-key"]
    assert {(each["image"], each["pull_policy"]) for each in services.values()} == {
        (compose["services"]["gossip-key"]["image"], "never")
    }


def test_the_profile_dc2_adds_a_secondary_that_nothing_else_depends_on(compose, services):
    added = {name: each for name, each in compose["services"].items() if "profiles" in each}
    assert all(each["profiles"] == ["dc2"] and "ports" not in each for each in added.values())
    assert not any(added.keys() & set(each.get("depends_on", ())) for each in services.values())
    server = added["dc2-server"]
    assert {GOSSIP_KEY, *(f"-retry-join-wan={name}" for name in SERVERS)} <= set(server["command"])
    assert server["volumes"] == ["dc2-server:/data", "gossip-key:/keys:ro"]
