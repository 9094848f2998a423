"""The settings and units of a live migration from Consul. ``soak.hosts.live_move`` runs them."""

import json
import shlex
from pathlib import Path

import pytest

from lictor.cli.commands.install.consul import split, translation
from lictor.daemon.host_env import load_on_host
from lictor.registry.config import sources

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
SERVER = """
server = true
bootstrap_expect = 3
node_name = "h1"
node_id = "11111111-2222-4333-8444-555555555555"
bind_addr = "10.0.0.1"
client_addr = "0.0.0.0"
data_dir = "/opt/consul"
acl { enabled = true, tokens { master = "old" } }
service { name = "web" }
watches = [{ type = "key", key = "a", args = ["true"] }]
ports { grpc = 8502 }
"""
FILES = 'ca_file = "ca.pem"\ncert_file = "cert.pem"\nkey_file = "key.pem"\nverify_incoming = true'


def load(text):
    return load_on_host(paths=(), fragments=[text]).config


def sides(text):
    given, config = sources.parse(text, source="test", kind="hcl", warn=print), load(text)
    return (
        load(json.dumps(split.consul_settings(given, config, HOSTS, (1, 8)))),
        load(json.dumps(split.lictor_settings(given, config, HOSTS, management="new"))),
    )


def test_the_two_servers_share_nothing_with_the_agent():
    agents = [load(SERVER), *sides(SERVER)]
    for name in ("node_name", "node_id", "data_dir"):
        assert getattr(agents[0], name) not in [getattr(each, name) for each in agents[1:]]
    listeners = [each.listeners for each in agents]
    ports = [
        {it.port for it in (at.rpc, at.serf_lan, *at.http, *at.dns, *at.grpc)} for at in listeners
    ]
    assert len(set().union(*ports)) == sum(map(len, ports))
    assert not any(each.services or each.watches for each in agents[1:])


def test_only_lictors_servers_start_a_cluster():
    consul, lictor = sides(SERVER)
    assert (consul.bootstrap_expect, lictor.bootstrap_expect) == (0, 3)
    assert lictor.acl.tokens.initial_management == "new"


@pytest.mark.parametrize("tls", [FILES, f"tls {{ internal_rpc {{\n{FILES}\n}} }}"])
def test_with_tls_other_hosts_need_a_certificate_for_the_api(tls):
    consul, lictor = sides(SERVER + tls)
    assert {it.host for it in (*consul.listeners.http, *lictor.listeners.http)} == {"127.0.0.1"}
    assert [it.text for it in consul.listeners.https] == ["10.0.0.1:18501"]
    assert consul.tls.https.verify_incoming
    flags = split.start_flags(load(SERVER + tls), HOSTS, Path("/etc/consul.d"))
    assert "-consul-addr=https://10.0.0.3:18501" in flags
    assert "-consul-client-key=/etc/consul.d/key.pem" in flags


def test_the_drop_in_keeps_each_word_of_the_command():
    words = ["/usr/bin/consul", "agent", '-hcl=node_meta { a = "50% $b" }']
    command = split.client_drop_in(words, load(SERVER), HOSTS).splitlines()[-1]
    parsed = shlex.split(command.removeprefix("ExecStart="))
    assert [it.replace("%%", "%").replace("$$", "$") for it in parsed[:3]] == words
    assert {"-server=false", "-retry-join=10.0.0.2:18301"} <= set(parsed)


def test_lictors_gossip_key_is_valid_and_its_own():
    assert load(f'{SERVER}encrypt = "{split.derived_key(KEY)}"').encrypt not in {"", KEY}


def test_a_move_has_begun_while_a_second_server_is_alive():
    log = "alive: h1 10.0.0.1:8301\nalive: h1-consul 10.0.0.1:18301\n"
    assert split.is_moving(log)
    assert not split.is_moving(f"{log}not-alive: h1-consul\n")


def test_a_unit_keeps_its_preparations_but_not_those_of_consul():
    kept = ["PermissionsStartOnly=true", "ExecStartPre=-/bin/mkdir -p /run/consul"]
    dropped = ["ExecStartPre=/usr/bin/consul validate /etc/consul.d", "StandardError=null"]
    unit = translation.sections("\n".join(["[Service]", *kept, *dropped]))
    assert translation.environment(unit) == tuple(kept)
    assert translation.hooks(unit) == ["ExecStartPre"]
