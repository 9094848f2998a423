"""Packets that are nearly right: real questions, and what a seeded hand makes of them."""

from __future__ import annotations

from random import Random

from support.dns.responder import question

NAMES = (
    "web.service.consul", "v1.web.service.consul", "_web._tcp.service.consul",
    "many.service.consul", "_web._tcp.consul", "web.service.dc1.consul",
    "web.service.dc2.consul", "nosuch.service.consul",
    "mixed6.service.consul", "extsvc.service.consul", "loop1.service.consul", "intc.service.consul",
    "foo.node.consul", "dot.node.node.consul", "ext.node.consul", "nosuch.node.consul",
    "0a000001.addr.consul", "zz000001.addr.consul", "db.connect.consul", "db.ingress.consul",
    "q-web.query.consul", "consul", "service.consul", "1.0.0.10.in-addr.arpa", "wEb.SerVice.CONSUL",
    "www.example.com", "other.example.org", ".",
    "a." * 100 + "service.consul", "x" * 63 + ".service.consul",
)  # fmt: skip
TYPES = ("A", "A", "AAAA", "SRV", "SRV", "ANY", "TXT", "CNAME", "NS", "SOA", "PTR", "MX", "HTTPS",
         "AXFR", "IXFR")  # fmt: skip
SIZES = (None, None, 0, 100, 512, 513, 1232, 4096, 65535)
OPTIONS = (
    b"",
    b"\0\x08\0\x07\0\1\x18\0\1\2\3",  # a client's subnet, 1.2.3.0/24
    b"\0\x08\0\x0b\0\2\x38\0\x20\1\x0d\xb8\0\1\0",  # 2001:db8:1::/56
    b"\0\x0a\0\x08cookie!!",
)


def real(rng: Random) -> bytes:
    """A question as clients ask it."""
    size = rng.choice(SIZES)
    options = b"" if size is None else rng.choice(OPTIONS)
    return question(
        rng.choice(NAMES), rng.choice(TYPES), ident=rng.getrandbits(16), edns=size, options=options
    )


def flip(out: bytearray, at: int, rng: Random) -> None:
    out[at] ^= 1 << rng.randrange(8)


def put(out: bytearray, at: int, rng: Random) -> None:
    out[at] = rng.choice((0, 1, 63, 64, 0xC0, 0xFF, rng.randrange(256)))


def cut(out: bytearray, at: int, rng: Random) -> None:
    del out[at:]


def insert(out: bytearray, at: int, rng: Random) -> None:
    out[at:at] = rng.randbytes(rng.randrange(1, 20))


def remove(out: bytearray, at: int, rng: Random) -> None:
    del out[at : at + rng.randrange(1, 20)]


def miscount(out: bytearray, at: int, rng: Random) -> None:
    """Another number of questions or records."""
    count = 4 + 2 * rng.randrange(4)
    out[count : count + 2] = rng.choice((0, 1, 2, 255, 0xFFFF)).to_bytes(2)


def point(out: bytearray, at: int, rng: Random) -> None:
    """A compression pointer: to itself, back, or out of the packet."""
    target = rng.choice((at, 12, 0, 0x3FFF))
    out[at : at + 2] = (0xC000 | target & 0x3FFF).to_bytes(2)


def mix_case(out: bytearray, at: int, rng: Random) -> None:
    end = out.find(0, 12)
    out[12:end] = bytes(
        octet ^ 0x20 if 65 <= octet & 0xDF <= 90 and rng.random() < 0.5 else octet
        for octet in out[12:end]
    )


def repeat(out: bytearray, at: int, rng: Random) -> None:
    out += out[at : at + rng.choice((11, 40, 600))]


def reflag(out: bytearray, at: int, rng: Random) -> None:
    out[2:3] = rng.randbytes(1)


ACCIDENTS = (flip, put, cut, insert, remove, miscount, point, mix_case, repeat, reflag)


def mutated(packet: bytes, rng: Random, *, maximum: int = 4) -> bytes:
    """``packet`` after up to ``maximum`` accidents."""
    out = bytearray(packet)
    for _ in range(rng.randrange(maximum + 1)):
        if out:
            rng.choice(ACCIDENTS)(out, rng.randrange(len(out)), rng)
    return bytes(out[:65535])
