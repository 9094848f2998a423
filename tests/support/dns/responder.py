"""A responder over fixture F, asked in bytes and read by dnslib."""

import functools

from dnslib import QTYPE, DNSRecord
from prometheus_client import CollectorRegistry

from lictor.dns.metrics import DNSMetrics
from lictor.dns.options import DNSOptions
from lictor.dns.recursors import Recursors
from lictor.dns.responder import Responder
from lictor.dns.zone import Zone
from lictor.registry.errors import NoLeader
from lictor.registry.model.commands.catalog import DeregisterEntity, UpdateCoordinates
from lictor.registry.model.commands.prepared_queries import SetQuery
from lictor.registry.rpc.protocol import Area
from support.catalog import Log, coordinate
from support.prepared_queries import query

from .fixture import FIXTURE, SERVER, command
from .loopback import loopback_runtime


class FixtureRegistry(Log):
    """A registry with fixture F and the registration ``bodies``."""

    def __init__(self, *bodies):
        super().__init__()
        for body in (SERVER, *FIXTURE, *bodies):
            self.register(body)
        self.may = True
        self.error = None
        self.stale_error = None
        self.last_contact = 0.0
        self.in_contact = True
        self.reads = []
        self.distant = {}
        self.known = ["dc1"]

    def ask(self, question):
        if self.error:
            raise self.error
        return self.answers.get(question)

    def try_read(self, question, mode="default"):
        return None if isinstance(self.error, NoLeader) else self.ask(question)

    async def read(self, question, *, mode="default"):
        self.reads.append(mode)
        error = self.stale_error if mode == "stale" else self.error
        if error:
            raise error
        return self.answers.get(question)

    def for_datacenter(self, datacenter):
        return self.distant.get(datacenter)

    async def areas(self):
        return [Area(name) for name in self.known]

    def may_answer(self):
        return self.may

    def may_be_stale(self):
        return self.in_contact

    def register(self, body):
        assert self.do(command(body)) is True

    def save_query(self, name, service, **criteria):
        number = len(self.state.queries.rows) + 1
        self.do(SetQuery(query(number, name, service, **criteria)))

    def set_coordinates(self, **where):
        self.do(UpdateCoordinates(tuple(coordinate(*each) for each in where.items())))

    def deregister(self, node, service_id=""):
        self.do(DeregisterEntity(node=node, service_id=service_id))


@functools.cache
def shared_registry():
    """One for tests that only read."""
    return FixtureRegistry()


class ResponderHarness:
    def __init__(
        self, *, registry=None, options=None, domain="consul", alt_domain="", recursors=(), seed=7
    ):
        self.runtime = loopback_runtime(seed=seed)
        self.registry = registry or shared_registry()
        options = options or DNSOptions()
        zone = Zone(
            tuple(domain.split(".")),
            tuple(alt_domain.split(".")) if alt_domain else (),
            "dc1",
            "n1",
        )
        self.metrics = DNSMetrics(CollectorRegistry())
        self.responder = Responder(
            zone,
            options,
            Recursors(recursors, self.runtime, timeout=2.0),
            runtime=self.runtime,
            registry=self.registry,
            metrics=self.metrics,
        )

    def send(self, packet, *, tcp=False, client="127.0.0.1"):
        return self.responder.respond(packet, tcp=tcp, client=client)

    def ask(self, name, qtype="A", *, tcp=False, edns=None, rd=True):
        """The reply to one question, parsed by dnslib."""
        return DNSRecord.parse(self.send(question(name, qtype, edns=edns, rd=rd), tcp=tcp))


def responder_with(*bodies, **settings):
    """A responder over a registry of its own, with fixture F and the registration ``bodies``."""
    return ResponderHarness(registry=FixtureRegistry(*bodies), **settings)


TYPES = {"HTTPS": 65, "IXFR": 251, "AXFR": 252, "ANY": 255}


def number(qtype):
    return TYPES[qtype] if qtype in TYPES else getattr(QTYPE, qtype)


def question(name, qtype="A", *, ident=0x1234, edns=None, rd=True, options=b""):
    labels = [label.encode() for label in name.rstrip(".").split(".") if label]
    wire = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    head = ident.to_bytes(2) + (b"\1\0" if rd else b"\0\0") + b"\0\1\0\0\0\0"
    head += b"\0\0" if edns is None else b"\0\1"
    packet = head + wire + number(qtype).to_bytes(2) + b"\0\1"
    if edns is not None:
        packet += b"\0\0\x29" + edns.to_bytes(2) + bytes(4) + len(options).to_bytes(2) + options
    return packet


def flags(reply):
    """The header's flags in dig's words."""
    header = reply.header
    names = ("qr", "aa", "tc", "rd", "ra", "ad", "cd")
    return " ".join(name for name in names if getattr(header, name))


def short(records):
    """Records as sorted text, without owner and TTL, and OPT left out."""
    return sorted(
        f"{QTYPE[record.rtype]} {record.rdata}" for record in records if record.rtype != QTYPE.OPT
    )
