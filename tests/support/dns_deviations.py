"""Where a DNS reply differs from Consul 1.8.7's on purpose: the rows of deviations.md.

Each rule names the questions that it covers and what our reply must then be.
"""

import re
from ipaddress import ip_address, ip_network
from struct import unpack_from

from lictor.dns.codec.names import from_text, texts
from lictor.dns.codec.wire import read_name
from support.dns.random_queries import summarize
from support.todays_consul import is_virtual_name

A, NS, CNAME, SOA, TXT, AAAA, SRV, OPT, DS, IXFR, ANY = 1, 2, 5, 6, 16, 28, 33, 41, 43, 251, 255
NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED = range(6)

KIND = "(service|node|connect|ingress|virtual|query|addr)"
DOMAIN = r"(consul|corp\.example|test\.example)"
VIRTUAL = ip_network("240.0.0.0/4")
TAGGED = ip_address("2001:db8::88").reverse_pointer
"""The reverse name of an address that the fixture has only as a tagged one."""
NON_TERMINAL = re.compile(
    rf"((_[^.]*\.)?({KIND}\.)?|(b\.web|dot\.[^.]+)\.service\.|(node|dot)\.node\."
    r"|dotted\.(_[^.]*\.)?query\.)"  # also above _q.dotted._tcp.query
    rf"(dc1\.)?{DOMAIN}"
)


class Reply:
    """The parts of a reply. A record is (owner, type, class, TTL, data)."""

    def __init__(self, wire):
        flags, *_, self.answers, self.authority, additional = summarize(wire)
        self.rcode = int(flags, 16) & 0xF
        self.flags = int(flags, 16)
        self.opt = [record for record in additional if record[1] == OPT]
        self.additional = [record for record in additional if record[1] != OPT]

    def parts(self):
        return self.flags, self.answers, self.authority, self.additional

    @property
    def is_negative(self):
        """NODATA or NXDOMAIN with the SOA, as RFC 2308 has them."""
        soa = [record[1] for record in self.authority] == [SOA]
        return soa and not self.answers and self.rcode in (NOERROR, NXDOMAIN)

    def answers_only(self, name, qtype):
        """Whether the answers are a CNAME chain from ``name`` and records of ``qtype``."""
        owners = {name, *(record[4].lower() for record in self.answers if record[1] == CNAME)}
        return all(
            owner.lower() in owners and (qtype == ANY or rtype in (qtype, CNAME))
            for owner, rtype, *_ in self.answers
        )

    def own(self, name):
        """The answers for ``name`` itself."""
        return {(name, *record[1:]) for record in self.answers if record[0].lower() == name}

    def move(self, domain):
        """Put the names of the primary domain, ``consul`` or ``corp.example``, into ``domain``."""

        def moved(data):
            return re.sub(rb"\x06consul\0|\x04corp\x07example\0", lambda _: domain, data)

        for section in (self.answers, self.authority, self.additional):
            section[:] = sorted((moved(it[0]), *it[1:4], moved(it[4])) for it in section)


def is_intended(packet, their_wire, our_wire):
    """Whether the difference between the two replies to ``packet`` is a documented one."""
    theirs, ours = Reply(their_wire), Reply(our_wire)
    name, end = read_name(packet, 12)
    name, (qtype, qclass) = name.lower(), unpack_from("!HH", packet, end)
    text = ".".join(texts(name))
    if ours.opt and ours.opt[0][3] >> 24:  # BADVERS
        return not ours.answers and re.search(rb"(?s)\0\0\x29..\0[^\0]", packet[end:]) is not None
    if qclass not in (1, ANY) and ours.rcode == REFUSED:
        return True
    for section in (ours.answers, ours.additional):  # node metadata of later versions
        section[:] = [it for it in section if not it[4].startswith(b"consul-version=", 1)]
    if text.endswith(".test.example") or text == "test.example":
        theirs.move(from_text("test.example"))
    if theirs.parts() == ours.parts():  # only the OPT record differs: DO, or REFUSED has one
        return [it[4] for it in theirs.opt] in ([it[4] for it in ours.opt], []) and (
            bool(theirs.opt) == bool(ours.opt) or ours.rcode == REFUSED
        )
    if not ours.answers_only(name, qtype):
        return False
    if text.rpartition(".")[2] == "arpa":
        if text == TAGGED and qtype in (12, ANY):
            return [it[4][:6] for it in ours.own(name)] == [b"\x05tasvc"]
        return not ours.answers and (theirs.rcode == SERVFAIL or qtype not in (12, ANY))
    return _in_zone(name, text, qtype, theirs, ours)


def _in_zone(name, text, qtype, theirs, ours):
    if qtype == IXFR:
        return ours.rcode == NOTIMP
    if any(it[1] in (CNAME, SRV) and b"not/an address" in it[4] for it in theirs.answers):
        return ours.is_negative
    if not theirs.answers_only(name, qtype) and not theirs.own(name) & ours.own(name):
        return ours.is_negative or {it[1] for it in ours.own(name)} in ({CNAME}, {qtype})
    if any(it[1] == CNAME for it in ours.own(name)):  # followed for the type that was asked for
        return theirs.own(name) <= ours.own(name) or qtype == DS
    if qtype == SRV and ours.answers:  # glue is followed for both families, and to its end
        return theirs.answers == ours.answers and _has_alias_target(ours)
    if qtype == DS:  # only the apex's is the parent zone's business
        return ours.is_negative
    if theirs.rcode != NXDOMAIN:  # no SOA, or SERVFAIL for a service without a name
        return not theirs.answers and not theirs.authority and ours.is_negative
    if is_virtual_name(text) and ours.rcode == NOERROR:
        return all(ip_address(each[4]) in VIRTUAL for each in ours.answers if each[1] == A)
    is_registered = re.fullmatch(rf"_srv\.(dc1\.)?{DOMAIN}", text)  # a service of that name
    if NON_TERMINAL.fullmatch(text) and not is_registered:
        return ours.rcode == NOERROR and (ours.is_negative or qtype == ANY)
    is_short_srv_name = re.fullmatch(rf"(.*\.)?_[^.]*\.(dc1\.)?{DOMAIN}", text) is not None
    return is_short_srv_name and ours.rcode == NOERROR


def _has_alias_target(reply):
    """Whether an SRV target is an instance's own domain name rather than one that we made."""
    made = re.compile(rb"(?i)\x04(node|addr)\x03dc1")
    return any(not made.search(it[4]) for it in reply.answers) or any(
        it[1] == CNAME for it in reply.additional
    )
