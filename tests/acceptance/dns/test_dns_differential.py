"""Thousands of questions to our agent and to a real Consul beside it, set up alike in several ways.

Both are processes with the same configuration and catalog. Compared are header flags, rcode and
every section with its TTLs; where a reply picks some of many, how many and how large it is.
"""

from __future__ import annotations

import itertools
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest
from dnslib import RCODE, RR, DNSRecord
from dnslib.server import BaseResolver, DNSLogger, DNSServer
from soak.dns import advertised
from support import processes
from support.agent_pair import FIXED_NODE_ID, wait_for_own_metadata
from support.dns import random_queries
from support.dns.responder import question
from support.dns_client import counts, exchange, fits_alike, seen
from support.dns_comparison import QUERIED_NAMES, TYPES, is_a_choice, normal, populate
from support.dns_deviations import is_intended
from support.processes import Agent, free_port
from support.soak import SOAK, sample

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

SETTINGS = {
    "defaults": "",
    "ttls-and-health": """
        dns_config {
          only_passing = true
          node_ttl = "30s"
          service_ttl { "web" = "11s" "ma*" = "3s" "many*" = "12s" "*" = "5s" }
          enable_additional_node_meta_txt = false
          soa { refresh = 10 retry = 20 expire = 30 min_ttl = 40 }
        }
    """,
    "limits": """
        dns_config {
          a_record_limit = 2
          udp_answer_limit = 8
          enable_truncate = true
          disable_compression = true
        }
    """,
    "domains-and-recursors": """
        domain = "consul"
        alt_domain = "test.example"
        recursors = ["127.0.0.1:RECURSOR"]
        # the recursor is a thread of this process, and stalls with it
        dns_config { service_ttl { "ext*" = "9s" } enable_truncate = true recursor_timeout = "30s" }
    """,
}

SUBNET = b"\0\x08\0\x07\0\1\x18\0\1\2\3"
WAYS = [
    {"tcp": False, "edns": None, "options": b""},
    {"tcp": True, "edns": None, "options": b""},
    {"tcp": False, "edns": 512, "options": SUBNET},
    {"tcp": False, "edns": 1232, "options": b""},
]


class Upstream(BaseResolver):
    """A recursor that knows few names: one with many addresses behind an alias."""

    def resolve(self, request: DNSRecord, handler: object) -> DNSRecord:
        reply = request.reply(aa=0)
        name = str(request.q.qname)
        if name == "www.example.com.":
            reply.add_answer(*RR.fromZone("www.example.com. 60 IN CNAME many.example.com."))
        if name in {"www.example.com.", "many.example.com."}:
            for number in range(10):
                reply.add_answer(*RR.fromZone(f"many.example.com. 61 IN A 192.0.2.{number}"))
        elif name == "broken.example.com.":
            reply.header.rcode = RCODE.SERVFAIL
        else:
            reply.header.rcode = RCODE.NXDOMAIN
        return reply


@contextmanager
def recursor() -> Iterator[int]:
    """A recursor on loopback; the value is its port."""
    port = free_port()
    silent = DNSLogger(log="", prefix=False, logf=lambda _: None)
    servers = [
        DNSServer(Upstream(), port=port, address="127.0.0.1", tcp=tcp, logger=silent)
        for tcp in (False, True)
    ]
    for server in servers:
        server.start_thread()
    try:
        yield port
    finally:
        for server in servers:
            server.stop()
            server.server.server_close()


@contextmanager
def side_by_side(directory: Path, settings: str) -> Iterator[list[Agent]]:
    """A real Consul and our agent, with ``settings`` and the same data."""
    arguments = [FIXED_NODE_ID, *([f"-hcl={settings}"] if settings else [])]
    agents = [
        make(directory / name, name="n1", arguments=arguments)
        for name, make in (("theirs", processes.consul), ("ours", processes.lictor))
    ]
    try:
        for agent in agents:
            agent.start()
            wait_for_own_metadata(agent)
            populate(agent)
        yield agents
    finally:
        for agent in agents:
            agent.kill()
        shutil.rmtree(directory, ignore_errors=True)


@pytest.mark.parametrize("name", SETTINGS)
def test_dns_answers_match_consul(name: str, tmp_path: Path) -> None:
    questions = list(itertools.product(QUERIED_NAMES[name], TYPES, WAYS))
    assert len(questions) > 300
    found = []
    with recursor() as port:
        settings = SETTINGS[name].replace("RECURSOR", str(port))
        with side_by_side(tmp_path / name, settings) as agents:
            for each, qtype, way in sample(questions, 3):  # each name with every type and way
                packet = question(each, qtype, edns=way["edns"], options=way["options"])
                wires = [exchange(agent.ports.dns, packet, tcp=way["tcp"]) for agent in agents]
                if wires[0] == wires[1]:
                    continue
                alike = normal(agents[0], wires[0]) == normal(agents[1], wires[1])
                if not alike and is_a_choice(each):
                    alike = fits_alike(*wires, None if way["tcp"] else way["edns"])
                if not alike and not is_intended(packet, *wires):
                    found.append((each, qtype, way, *map(seen, wires), *map(counts, wires)))
            different = random_differences(agents, Random(name + os.environ.get("SEED", "")))
    assert found == [], "\n".join(map(str, found[:10]))
    assert different == [], "\n".join(map(str, different[:10]))


RANDOM_QUERIES = 20_000 if SOAK else 200


def random_differences(agents: list[Agent], rng: Random) -> list[object]:
    """The seeded random queries that the two agents answer differently."""
    for body in random_queries.CATALOG:
        for agent in agents:
            agent.put("/v1/catalog/register", body)
    found = []
    for _ in range(RANDOM_QUERIES):
        packet, tcp = random_queries.random_packet(rng), rng.random() < 0.2
        asked = packet.lower()
        if b"\2dc" in asked or b"\6consul\7service" in asked:
            continue  # a form of later versions, and the ports that each has drawn
        wires = [exchange(agent.ports.dns, packet, tcp=tcp) for agent in agents]
        if not tcp and len(wires[0]) > advertised(packet):  # theirs forgets its OPT record
            continue
        if not random_queries.alike(packet, *wires) and not is_intended(packet, *wires):
            found.append((packet, tcp, *map(random_queries.summarize, wires)))
    return found
