"""DNS exchanges with an agent process, and their answers in comparable form."""

from __future__ import annotations

import socket

from dnslib import QTYPE, DNSRecord

from support.dns.fixture import row, svc

EXTRA = [
    row("meta2", "10.0.0.50", svc("twice", 1, ID="t1"), NodeMeta={"a": "1"}),
    row("meta2", "10.0.0.50", svc("twice", 2, ID="t2")),
    row("meta2", "10.0.0.50", svc("mixedalias", 3, ID="x1")),
    row("meta2", "10.0.0.50", svc("mixedalias", 3, ID="x2", Address="alias.example.net")),
    row("foo", "10.0.0.1", svc("v4ta", 5, Address="10.7.7.7", TaggedAddresses={
        "lan_ipv4": {"Address": "10.7.7.8", "Port": 6}}), SkipNodeUpdate=True),
    row("sn", "10.0.0.51", svc("up.dotted", 5)),
    row("dns--odd!", "10.0.0.52", svc("odd", 5)),
    row("l" * 60, "10.0.0.53", svc("longnode", 5)),
    row("mapped", "::ffff:10.0.0.54", svc("mapped", 5)),
    row("Trail", "trail.example.com.", svc("trail", 5)),
    row("toalias", "10.0.0.55", svc("tonode", 5, Address="foo.node.consul")),
    row("aliasnode", "foo.node.consul", svc("viaalias", 5)),
    row("aliasloop", "aliasloop.node.consul", svc("vialoop", 5)),
    row("tomany", "10.0.0.56", svc("tomany", 5, Address="many.service.consul")),
    row("weigh", "10.0.0.57", svc("weigh", 5, Weights={"Passing": 7, "Warning": 0})),
    row("weigh", "10.0.0.57", check={"CheckID": "c", "Name": "c", "Status": "warning"}),
    row("strange", "10.0.0.58", svc("strange", 5, Weights={"Passing": 7, "Warning": 5})),
    row("strange", "10.0.0.58", check={"CheckID": "c", "Name": "c", "Status": "warning"}),
    row("strange", "10.0.0.58", check={"CheckID": "d", "Name": "d", "Status": "odd"}),
]  # fmt: skip

NAMES = [
    "consul",
    "service.consul",
    "node.consul",
    "addr.consul",
    "foo.consul",
    "connect.consul",
    "v1.web.service.consul",
    "V2.web.service.consul",
    "a.b.web.service.consul",
    "v9.web.service.consul",
    "_web._tcp.service.consul",
    "_web._udp.service.consul",
    "_web._v1.service.consul",
    "_web._tcp.consul",
    "_web._tcp.dc1.consul",
    "_web._tcp.dc2.consul",
    "_web.service.consul",
    "_web.consul",
    "a._web._tcp.service.consul",
    "web._tcp.service.consul",
    "_v1.web.service.consul",
    "web.service.dc1.consul",
    "WEB.SERVICE.DC1.CONSUL",
    "web.service.dc2.consul",
    "foo.node.dc1.consul",
    "foo.node.dc9.consul",
    "web.service.a.b.consul",
    "web.service.a.b.c.consul",
    "selfc.service.dc1.consul",
    "web.node.service.consul",
    "service.service.consul",
    "web.service.service.consul",
    "0a000001.addr.consul",
    "0A0000FF.addr.dc1.consul",
    "0a000001.addr.x.dc7.consul",
    "0a0000.addr.consul",
    "0a00000102.addr.consul",
    "word.addr.consul",
    "x.word.addr.consul",
    "0" * 33 + ".addr.consul",
    "g" * 32 + ".addr.consul",
    "0a0000010.addr.consul",
    "zz000001.addr.consul",
    "x.0a000001.addr.consul",
    "20010db8000000000000000000000077.addr.consul",
    "00.addr.consul",
    "1.0.0.10.in-addr.arpa",
    "1.0.0.127.in-addr.arpa",
    "9.9.9.10.in-addr.arpa",
    "8.8.8.10.in-addr.arpa",
    "200.200.200.10.in-addr.arpa",
    "0.0.10.in-addr.arpa",
    "x.1.0.0.10.in-addr.arpa",
    "foo.arpa",
    "arpa",
    "40.0.0.10.in-addr.arpa",
    "5.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa",
    "7.7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.IP6.arpa",
    "8.8.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa",
    "nosuch.query.consul",
    "nosuch.query.a.b.consul",
    "query.consul",
    "nope.ingress.consul",
    "db.virtual.consul",
    "www.example.com",
    "fooconsul",
]


def exchange(port, packet, *, tcp, timeout=30.0):
    if tcp:
        with socket.create_connection(("127.0.0.1", port), timeout=timeout) as stream:
            stream.sendall(len(packet).to_bytes(2) + packet)
            reader = stream.makefile("rb")
            return reader.read(int.from_bytes(reader.read(2)))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as endpoint:
        endpoint.settimeout(timeout)
        endpoint.sendto(packet, ("127.0.0.1", port))
        return endpoint.recv(65535)


def shown(record):
    data = str(record.rdata)
    if record.rtype == QTYPE.SOA:
        words = data.split()
        data = " ".join([*words[:2], "now", *words[3:]])
    if record.rtype == QTYPE.OPT:
        return f"OPT {record.rclass} {record.ttl} {record.rdata}"
    return f"{record.rname} {record.ttl} {QTYPE[record.rtype]} {data}"


def seen(wire):
    """What is compared of a reply."""
    reply = DNSRecord.parse(wire)
    sections = [sorted(map(shown, part)) for part in (reply.rr, reply.auth, reply.ar)]
    return {
        "flags": wire[2:4].hex(),
        "question": str(reply.q.qname) + QTYPE[reply.q.qtype],
        "answer": sections[0],
        "authority": sections[1],
        "additional": sections[2],
    }


def counts(wire):
    return wire[2:4].hex(), wire[4:12].hex(), len(wire)


def fits_alike(theirs, ours, edns):
    """Whether both hold as much. Theirs forgets its OPT record and may be too long; ours is not."""
    size = max(edns or 0, 512)
    if edns is not None and len(theirs) > size:
        return len(ours) <= size
    return counts(theirs) == counts(ours)
