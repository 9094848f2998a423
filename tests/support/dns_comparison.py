"""Names to resolve at our agent and at a real Consul, and how the answers are compared."""

from __future__ import annotations

import json

from support.dns.fixture import FIXTURE, row, svc
from support.dns_client import EXTRA, NAMES, seen
from support.polling import wait_for
from support.processes import Agent

QUERIES = [
    {"Name": "q-web", "Service": {"Service": "web"}, "DNS": {"TTL": "17s"}},
    {"Name": "q.dotted", "Service": {"Service": "web", "Tags": ["v1"]}},
    {"Name": "q-warn", "Service": {"Service": "warnsvc"}},
    {"Name": "q-empty", "Service": {"Service": "web", "Tags": ["nobody"]}},
]
ENTRIES = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {"Kind": "ingress-gateway", "Name": "igw", "Listeners": [
        {"Port": 8888, "Protocol": "http", "Services": [{"Name": "db", "Hosts": ["db.example"]}]},
        {"Port": 8889, "Protocol": "http", "Services": [{"Name": "web", "Hosts": ["web.example"]}]},
    ]},
]  # fmt: skip
GATEWAY = row("gw", "10.0.0.15", svc("igw", 8443, Kind="ingress-gateway"))
OTHER_NAMES = [
    *(f"{query['Name']}.query.consul" for query in QUERIES),
    "q-web.query.dc1.consul",
    "db.ingress.consul",
    "web.ingress.dc1.consul",
    "www.example.com",
    "many.example.com",
    "broken.example.com",
    "nobody.example.com",
]
EVERY_NAME = NAMES + OTHER_NAMES
QUERIED_NAMES = {
    "defaults": EVERY_NAME[::3],
    "ttls-and-health": EVERY_NAME[1::3],
    "limits": EVERY_NAME[2::3],
    # theirs answers for addr names of the other domain under the first one
    "domains-and-recursors": [
        *(name.replace("consul", "test.example") for name in EVERY_NAME[::4] if "addr" not in name),
        *("extsvc.service.consul", "ext.node.consul", "extaddr.service.consul"),
        *("Trail.node.consul", "trail.service.consul", "200.200.200.10.in-addr.arpa"),
        *OTHER_NAMES,
    ],
}
"""Not every name every time: test_dns_oracle.py asks for each with the defaults."""

TYPES = ["A", "AAAA", "SRV", "ANY", "SOA"]


def populate(agent: Agent) -> None:
    """Give ``agent`` the catalog, the entries and the queries."""
    for body in (*FIXTURE, *EXTRA, GATEWAY):
        agent.put("/v1/catalog/register", body)
    for body in ENTRIES:
        agent.put("/v1/config", body)
    for body in QUERIES:
        answer = agent.request("POST", "/v1/query", json.dumps(body))
        assert answer.status == 200, answer.text
    wait_for("the gateway's services", lambda: agent.get("/v1/health/ingress/db"))


def normal(agent: Agent, wire: bytes) -> object:
    """What is compared of a reply; the server's own port, which each has drawn, is left out."""
    observed = seen(wire)
    port = f" {agent.ports.server} "
    return {
        part: [text.replace(port, " PORT ") for text in lines] if isinstance(lines, list) else lines
        for part, lines in observed.items()
    }


def is_a_choice(name: str) -> bool:
    """Whether more instances have the name than a reply may hold."""
    return name.startswith(("many.service", "tomany.service"))
