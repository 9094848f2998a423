"""Every form of name against RFC 1034, 2308, 6891 and 8020, and aliases through recursors."""

import asyncio
import contextlib
import struct

import pytest
from dnslib import QTYPE, RCODE, RR, DNSRecord
from support.dns.fixture import row, svc
from support.dns.responder import FixtureRegistry, ResponderHarness, number, question, short
from support.dns_server import frame, read_frame

from lictor.dns.options import DNSOptions

ALT = "mesh.example.test"
NAMES = [
    "web.service", "v1.web.service.dc1", "a.b.web.service.dc1.dc", "_web._tcp.service",
    "_web._v1.service.dc1", "_web._tcp", "_web._primary.dc1", "web6.service", "db.connect",
    "intc.service", "extsvc.service", "foo.node", "v6.node.dc1", "ext.node", "a.example.org.node",
    "0a000001.addr.dc1", "20010db8000000000000000000000077.addr", "q.dotted.query",
    "_q.dotted._tcp.query.dc1.dc", "shop.service.admin.port", "shop.service.dc1.dc.admin.port",
    "shop.service.admin.port.dc1.dc",
]  # fmt: skip
TYPES = ["A", "AAAA", "SRV", "TXT", "MX", "CNAME", "NS", "SOA", "PTR", "HTTPS", "DS"]


@pytest.fixture(scope="module")
def world():
    registry = FixtureRegistry()
    registry.register(row("a.example.org", "10.5.0.1"))
    ports = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "Admin", "Port": 81}]
    registry.register(row("s1", "10.5.0.2", svc("shop", 80, Ports=ports)))
    registry.register(row("s2", "10.5.0.3", svc("shop", 80, Ports=ports[:1])))
    registry.save_query("q.dotted", "web")
    return ResponderHarness(registry=registry, alt_domain=ALT)


def names_in(record):
    data = record.rdata
    inside = [
        getattr(data, it) for it in ("target", "label", "mname", "rname") if hasattr(data, it)
    ]
    return [str(name) for name in (record.rname, *inside)]


@pytest.mark.parametrize("domain", ["consul", ALT])
@pytest.mark.parametrize("name", NAMES)
def test_a_name_and_its_parents_exist_for_every_type(world, name, domain):
    labels = name.split(".")
    other = ALT if domain == "consul" else "consul"
    for at in range(len(labels) + 1):
        asked = ".".join([*labels[at:], domain])
        for qtype in TYPES if at in (0, 1, len(labels)) else TYPES[:3]:
            reply = world.ask(asked, qtype)
            assert reply.header.rcode == RCODE.NOERROR, (asked, qtype)
            assert {it.rtype for it in reply.rr} <= {number(qtype), QTYPE.CNAME}, (asked, qtype)
            if reply.rr:
                assert str(reply.rr[0].rname) == f"{asked}.", (asked, qtype)
            else:
                assert [(str(it.rname), it.rtype) for it in reply.auth] == [
                    (f"{domain}.", QTYPE.SOA)
                ]
            for record in (*reply.rr, *reply.auth, *reply.ar):
                assert not any(it.endswith(f"{other}.") for it in names_in(record)), record


@pytest.mark.parametrize(
    "name",
    ["nosuch.service", "x.web.service", "_nosuch.service", "_udp", "nosuch.node", "net.node", "dc2",
     "service.dc2", "a.b", "word.addr", "nosuch.query", "_._tcp", "shop.service.x.port"],
)  # fmt: skip
def test_a_missing_name_is_missing_for_every_type(world, name):
    for qtype in TYPES:
        reply = world.ask(f"{name}.consul", qtype)
        assert (reply.header.rcode, reply.rr, len(reply.auth)) == (RCODE.NXDOMAIN, [], 1), qtype


def test_a_parent_appears_and_goes_with_its_node():
    world = ResponderHarness(registry=FixtureRegistry())
    assert world.ask("net.node.consul").header.rcode == RCODE.NXDOMAIN
    world.registry.register(row("a.NET", "10.5.0.1"))
    assert world.ask("net.node.consul").header.rcode == RCODE.NOERROR
    world.registry.deregister("a.NET")
    assert world.ask("net.node.consul").header.rcode == RCODE.NXDOMAIN


def test_a_named_port_selects_instances_and_their_port(world):
    reply = world.ask("shop.service.admin.port.consul", "SRV")
    assert short(reply.rr) == ["SRV 1 1 81 s1.node.dc1.consul."]
    assert short(world.ask("shop.service.http.port.consul").rr) == ["A 10.5.0.2", "A 10.5.0.3"]


@pytest.mark.parametrize("name", ["in-addr.arpa", "0.10.in-addr.arpa", "0.0.2.ip6.arpa"])
def test_the_networks_above_an_address_exist(world, name):
    reply = world.ask(name, "PTR")
    assert (reply.header.rcode, reply.rr) == (RCODE.NOERROR, [])


def test_a_domain_may_be_below_arpa():
    assert len(ResponderHarness(domain="mesh.home.arpa").ask("web.service.mesh.home.arpa").rr) == 2


def test_another_class_is_refused(world):
    assert world.send(question("web.service.consul")[:-1] + b"\3")[3] & 0xF == RCODE.REFUSED


def with_opt(*records):
    packet = question("web.service.consul")
    return packet[:11] + bytes((len(records),)) + packet[12:] + b"".join(records)


def opt(ttl=0, owner=b"\0", options=b""):
    return owner + struct.pack("!HHIH", 41, 1232, ttl, len(options)) + options


@pytest.mark.parametrize(
    ("packet", "rcode", "ttl", "answers"),
    [
        (with_opt(opt(1 << 16)), 0, 1 << 24, 0),  # BADVERS, and the version that we speak
        (with_opt(opt(255 << 16, options=b"\1")), 0, 1 << 24, 0),
        (with_opt(opt(), opt()), RCODE.FORMERR, 0, 0),
        (with_opt(opt(owner=b"\1a\0")), RCODE.FORMERR, 0, 0),
        (with_opt(opt(options=b"\1")), RCODE.FORMERR, 0, 0),
        (with_opt(opt(0xC000)), 0, 0x8000, 2),  # DO is copied, an unknown flag is not
    ],
)
def test_edns(world, packet, rcode, ttl, answers):
    reply = DNSRecord.parse(world.send(packet))
    assert (reply.header.rcode, len(reply.rr)) == (rcode, answers)
    assert [(record.rtype, record.ttl) for record in reply.ar] == [(QTYPE.OPT, ttl)]


def test_a_chain_in_the_zone_reaches_its_address():
    registry = FixtureRegistry()
    for n in range(6):
        target = f"hop{n + 1}.service.consul" if n < 5 else "tasvc.service.consul"
        registry.register(row("hops", "10.5.0.9", svc(f"hop{n}", Address=target)))
    world = ResponderHarness(registry=registry, options=DNSOptions(udp_answer_limit=1))
    for qtype, last in (("A", "10.8.8.8"), ("AAAA", "2001:db8::88")):
        reply = world.ask("hop0.service.consul", qtype)
        assert (len(reply.rr), str(reply.rr[-1].rdata), reply.header.tc) == (7, last, 0)


@pytest.mark.parametrize("edns", [None, 1232])
def test_an_alias_of_a_large_service_lists_a_few_of_its_instances(edns):
    registry = FixtureRegistry()
    registry.register(row("tomany", "10.5.0.9", svc("tomany", Address="many.service.consul")))
    reply = ResponderHarness(registry=registry).ask("tomany.service.consul", edns=edns)
    assert [record.rtype for record in reply.rr] == [QTYPE.CNAME, *[QTYPE.A] * 3]


OUTSIDE = RR.fromZone(
    "\n".join([
        "$TTL 60", "$ORIGIN example.test.",
        *(f"c{n} CNAME c{n + 1}" for n in range(7)),
        "c7 A 10.9.0.1", "c7 AAAA fd00::5", "c7 MX 5 mail.c7",
        *(f"wide A 10.9.1.{n}" for n in range(40)),
        *(f"{'x' * 60}{n} CNAME {'x' * 60}{n + 1}" for n in range(8)), f"{'x' * 60}8 A 10.9.0.2",
    ])
)  # fmt: skip


class Upstream(asyncio.DatagramProtocol):
    """A recursor for ``OUTSIDE`` that adds an unrelated record, or one that always fails."""

    def __init__(self, *, fails):
        self.fails = fails

    def connection_made(self, transport):
        self.transport = transport

    def answer(self, packet):
        request = DNSRecord.parse(packet)
        reply, name = request.reply(aa=0), request.q.qname
        if self.fails or not any(record.rname == name for record in OUTSIDE):
            reply.header.rcode = RCODE.SERVFAIL if self.fails else RCODE.NXDOMAIN
            return reply
        for record in OUTSIDE:
            if record.rname == name and record.rtype in (request.q.qtype, QTYPE.CNAME):
                reply.add_answer(record)
                name = record.rdata.label if record.rtype == QTYPE.CNAME else name
        reply.add_answer(*RR.fromZone("web.service.consul. 60 A 192.0.2.66"))
        return reply

    def datagram_received(self, data, addr):
        wire = self.answer(data).pack()
        if len(wire) > 512:
            wire = data[:2] + b"\x83\x80" + data[4:]
        self.transport.sendto(wire, addr)

    async def stream(self, reader, writer):
        writer.write(frame(self.answer(await read_frame(reader)).pack()))
        writer.close()


@contextlib.asynccontextmanager
async def aliased(target):
    """Yields ``ask`` for a world whose service ``db2`` and node ``host`` have this address."""
    async with contextlib.AsyncExitStack() as stack:
        addresses = []
        for upstream in (Upstream(fails=True), Upstream(fails=False)):
            server = await asyncio.start_server(upstream.stream, "127.0.0.1", 0)
            stack.callback(server.close)
            address = server.sockets[0].getsockname()
            transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
                lambda upstream=upstream: upstream, local_addr=address
            )
            stack.callback(transport.close)
            addresses.append(f"127.0.0.1:{address[1]}")
        registry = FixtureRegistry()
        registry.register(row("host", f"{target}.example.test", svc("db2", 5432)))
        registry.register(row("via", "10.5.0.4", svc("via", Address="db2.service.consul")))
        registry.save_query("db2", "db2")
        world = ResponderHarness(registry=registry, recursors=addresses)

        async def ask(name, qtype="A", *, tcp=False, edns=None):
            reply = world.send(question(name, qtype, edns=edns), tcp=tcp)
            return DNSRecord.parse(reply if isinstance(reply, bytes) else await reply)

        yield ask


async def test_an_alias_is_followed_for_the_type_asked_to_the_end_of_its_chain():
    async with aliased("c0") as ask:
        for name in ("db2.service", "host.node", "db2.query", "via.service"):
            for qtype, data in (
                ("A", "10.9.0.1"),
                ("AAAA", "fd00::5"),
                ("MX", "5 mail.c7.example.test."),
            ):
                reply = await ask(f"{name}.consul", qtype)
                assert {record.rtype for record in reply.rr[:-1]} == {QTYPE.CNAME}
                assert (short(reply.rr[-1:]), reply.header.tc) == ([f"{qtype} {data}"], 0)
        glue = short((await ask("db2.service.consul", "SRV")).ar)
        assert (glue[:2], len(glue)) == (["A 10.9.0.1", "AAAA fd00::5"], 9)


@pytest.mark.parametrize(("target", "records"), [("wide", 41), ("x" * 60 + "0", 10)])
async def test_an_alias_that_does_not_fit_is_truncated_and_whole_otherwise(target, records):
    async with aliased(target) as ask:
        assert (await ask("db2.service.consul")).header.tc
        for reply in (
            await ask("db2.service.consul", tcp=True),
            await ask("db2.service.consul", edns=1232),
        ):
            assert (len(reply.rr), reply.header.tc) == (records, 0)


async def test_a_recursor_cannot_deny_an_in_zone_name():
    async with aliased("c0") as ask:
        assert (await ask("0.10.in-addr.arpa", "PTR")).header.rcode == RCODE.NOERROR
        assert (await ask("9.9.0.10.in-addr.arpa", "PTR")).header.rcode == RCODE.NXDOMAIN
        assert (await ask("web.service.consul", "DS")).header.rcode == RCODE.NOERROR
