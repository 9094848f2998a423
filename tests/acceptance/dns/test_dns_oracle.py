"""The same questions to a real Consul and to us, over the same catalog: what differs is a bug,
unless support/dns_deviations.py describes it.

Compared are header flags, rcode and each section as a multiset of records with their TTLs; the SOA
serial, which is the time, is left out. Where a reply picks some of many, only counts are compared.
"""

from __future__ import annotations

import itertools
import struct
from collections import Counter

import pytest
from support import processes
from support.agent_pair import FIXED_NODE_ID, wait_for_own_metadata
from support.dns.fixture import FIXTURE, row, svc
from support.dns.responder import FixtureRegistry, ResponderHarness, question
from support.dns_client import EXTRA, NAMES, counts, exchange, fits_alike, seen
from support.dns_deviations import is_intended

from lictor.dns.options import DNSOptions, SOAOptions

pytestmark = pytest.mark.needs_consul


SERVICES = [
    "web",
    "extaddr",
    "intc",
    "selfc",
    "loop1",
    "web6",
    "mixed6",
    "extsvc",
    "critsvc",
    "warnsvc",
    "ncsvc",
    "dup",
    "UpSvc",
    "under_svc",
    "noport",
    "db",
    "db-proxy",
    "tasvc",
    "same",
    "nosuch",
    "twice",
    "mixedalias",
    "v4ta",
    "up.dotted",
    "odd",
    "longnode",
    "mapped",
    "trail",
    "tonode",
    "viaalias",
    "vialoop",
    "weigh",
    "strange",
    "*",
    "consul",
]
NODES = [
    "foo",
    "bar",
    "v6",
    "ext",
    "crit",
    "Upper",
    "dot.node",
    "under_score",
    "ta",
    "n1",
    "N1",
    "nosuch",
    "dns--odd!",
    "mapped",
    "trail",
    "aliasnode",
    "aliasloop",
]
NODES += ["l" * 60]
TYPES = ["A", "AAAA", "SRV", "ANY", "TXT", "CNAME", "MX", "NS", "SOA", "PTR", "AXFR", "IXFR"]
NAMES += [
    *(f"{service}.service.consul" for service in SERVICES),
    *(f"{node}.node.consul" for node in NODES),
    *(f"{name}.connect.consul" for name in ("db", "web", "x.y.db", "nosuch")),
    ".",
    "",
    "0" * 34 + ".addr.consul",
]

QUESTIONS = [
    {"tcp": False, "edns": None},
    {"tcp": True, "edns": None},
    {"tcp": False, "edns": 1232},
]


def start(directory, *arguments):
    agent = processes.consul(directory, name="n1", arguments=[FIXED_NODE_ID, *arguments])
    agent.start()
    try:
        wait_for_own_metadata(agent)
        for body in (*FIXTURE, *EXTRA):
            agent.put("/v1/catalog/register", body)
    except BaseException:
        agent.kill()
        raise
    return agent


def our_registry(agent):
    """Ours with the same catalog, the server's own entry as the real one has it."""
    node = next(n for n in agent.get("/v1/catalog/nodes") if n["Node"] == "n1")
    server = row(
        "n1",
        node["Address"],
        svc("consul", agent.ports.server),
        NodeMeta=node["Meta"],
        TaggedAddresses=node["TaggedAddresses"],
    )
    registry = FixtureRegistry()
    registry.register(server)
    for body in EXTRA:
        if body["Node"] == "foo":
            body = {**body, "NodeMeta": FIXTURE[0]["NodeMeta"]}
        registry.register(body)
    return registry


@pytest.fixture(scope="module")
def oracle(tmp_path_factory):
    agent = start(tmp_path_factory.mktemp("oracle"))
    yield agent
    agent.stop()


def differences(agent, world, names, types, ways):
    found = []
    for name, qtype, way in itertools.product(names, types, ways):
        packet = question(name, qtype, edns=way["edns"])
        theirs = exchange(agent.ports.dns, packet, tcp=way["tcp"])
        ours = world.send(packet, tcp=way["tcp"])
        if seen(theirs) != seen(ours) and not is_intended(packet, theirs, ours):
            found.append((name, qtype, way, seen(theirs), seen(ours)))
    return found


def test_answers_match_consul_for_every_name_and_type(oracle):
    world = ResponderHarness(registry=our_registry(oracle))
    assert differences(oracle, world, NAMES, TYPES, QUESTIONS) == []


SIZES = [
    0,
    100,
    512,
    513,
    600,
    777,
    900,
    1024,
    1031,
    1032,
    1100,
    1232,
    1300,
    1400,
    1452,
    1500,
    4096,
    65535,
]


@pytest.mark.parametrize("qtype", ["A", "SRV", "ANY"])
@pytest.mark.parametrize("name", ["many.service.consul", "many.service.dc1.consul"])
def test_truncation_matches_consul(oracle, name, qtype):
    world = ResponderHarness(registry=our_registry(oracle))
    found = []
    for edns in [None, *SIZES]:
        for options in (b"", b"\0\x08\0\x07\0\1\x18\0\1\2\3") if edns is not None else (b"",):
            packet = question(name, qtype, edns=edns, options=options)
            theirs = exchange(oracle.ports.dns, packet, tcp=False)
            ours = world.send(packet)
            if not fits_alike(theirs, ours, edns):
                found.append((edns, options, counts(theirs), counts(ours)))
    packet = question(name, qtype)
    theirs = exchange(oracle.ports.dns, packet, tcp=True)
    ours = world.send(packet, tcp=True)
    assert counts(theirs) == counts(ours)
    assert found == []


NAME = b"\6nosuch\7service\6consul\0\0\1\0\1"
RECORD = b"\1a\0\0\1\0\1\0\0\0\5\0\4\1\2\3\4"


def raw(flags=0x0100, counts=(1, 0, 0, 0), body=NAME):
    return struct.pack("!HHHHHH", 0x1234, flags, *counts) + body


def with_option(code, data):
    option = struct.pack("!HH", code, len(data)) + data
    opt = b"\0" + struct.pack("!HHIH", 41, 1232, 0, len(option)) + option
    return raw(counts=(1, 0, 0, 1), body=NAME + opt)


ODD_PACKETS = [
    *(raw(flags=flags) for flags in (0x0170, 0x0780, 0x0105, 0x2100, 0x2900, 0x1100, 0x2FF5)),
    raw(flags=0x7900),
    raw(counts=(0, 0, 0, 0)),
    raw(flags=0x07F5, counts=(0, 0, 0, 0)),
    raw(flags=0x2100, counts=(0, 0, 0, 0)),
    raw(counts=(2, 0, 0, 0), body=NAME * 2),
    raw(body=NAME + b"trailing"),
    raw(counts=(1, 1, 0, 0)),
    raw(counts=(1, 1, 0, 0), body=NAME + RECORD),
    raw(counts=(1, 1, 0, 0), body=NAME + RECORD[:-2]),
    raw(counts=(1, 2, 0, 0), body=NAME + RECORD * 2),
    raw(counts=(1, 0, 2, 0), body=NAME + RECORD * 2),
    raw(counts=(1, 0, 0, 2), body=NAME + RECORD * 2),
    raw(counts=(1, 0, 0, 3), body=NAME + RECORD * 3),
    raw(body=b"\xc0\x0c\0\1\0\1"),
    raw(body=b"\x80\x0c\0\1\0\1"),
    raw(body=NAME[:-1] + b"\xff"),
    *(
        with_option(8, data)
        for data in (
            b"\0\1\x18\0\1\2\3", b"\0\1\x14\0\1\2\xff\4", b"\0\0\0\0", b"\0\0\0\0\1", b"\0\3\0\0",
            b"\0\1\x21\0\1\2\3\4", b"\0\1", b"\0\1\x18\x10\1\2\3", b"\0\1\x18\0\1",
            b"\0\2\x38\0\1\2\3\4\5\6\7",
        )
    ),
    with_option(3, b""),
    with_option(10, b"12345678"),
]  # fmt: skip


def test_replies_to_unusual_packets_match_consul(oracle):
    world = ResponderHarness(registry=our_registry(oracle))

    def without_serial(wire):
        at = wire.find(b"\nhostmaster\xc0")
        return wire if at < 0 else wire[: at + 13] + wire[at + 17 :]

    found = []
    for packet in ODD_PACKETS:
        theirs = without_serial(exchange(oracle.ports.dns, packet, tcp=False))
        ours = without_serial(world.send(packet))
        if ours[3] & 0xF == 1 and ours[11]:  # FORMERR for an option: only ours has an OPT record
            ours = ours[:11] + b"\0" + ours[12:-11]
        if theirs != ours:
            found.append((packet, theirs, ours))
    assert found == []


OTHER_SETTINGS = """
dns_config {
  service_ttl { "web" = "11s" "many*" = "12s" "*" = "5s" "ma*" = "3s" "UpSvc" = "8s" }
  node_ttl = "30s"
  only_passing = true
  enable_truncate = true
  disable_compression = true
  a_record_limit = 2
  udp_answer_limit = 20
  enable_additional_node_meta_txt = false
  soa { refresh = 10 retry = 20 expire = 30 min_ttl = 40 }
}
"""
OTHER_OPTIONS = DNSOptions(
    service_ttl={"web": 11.0, "many*": 12.0, "*": 5.0, "ma*": 3.0, "UpSvc": 8.0},
    node_ttl=30.0,
    only_passing=True,
    enable_truncate=True,
    disable_compression=True,
    a_record_limit=2,
    udp_answer_limit=20,
    enable_additional_node_meta_txt=False,
    soa=SOAOptions(refresh=10, retry=20, expire=30, min_ttl=40),
)


@pytest.mark.release
def test_answers_match_consul_under_other_settings(tmp_path):
    agent = start(
        tmp_path / "other",
        "-domain=corp.example",
        "-alt-domain=test.example",
        f"-hcl={OTHER_SETTINGS}",
    )
    try:
        world = ResponderHarness(
            registry=our_registry(agent),
            options=OTHER_OPTIONS,
            domain="corp.example",
            alt_domain="test.example",
        )
        domains = [name.replace("consul", "corp.example") for name in NAMES]
        domains += [name.replace("consul", "test.example") for name in NAMES if "web" in name]
        unlike = [name for name in domains if "many" not in name]
        assert (
            differences(agent, world, unlike, ["A", "SRV", "ANY", "AAAA", "NS", "SOA"], QUESTIONS)
            == []
        )
        found = Counter()
        for qtype, edns, tcp in itertools.product(["A", "SRV"], [None, *SIZES], [False, True]):
            packet = question("many.service.corp.example", qtype, edns=edns)
            theirs = exchange(agent.ports.dns, packet, tcp=tcp)
            ours = world.send(packet, tcp=tcp)
            if not fits_alike(theirs, ours, None if tcp else edns):
                found[qtype, edns, tcp, counts(theirs), counts(ours)] += 1
        assert not found
    finally:
        agent.stop()
