"""``dns explain``: which instances are omitted and why, traced by the code that answers."""

import asyncio

import pytest
from dnslib import QTYPE, RCODE, DNSRecord
from support.dns.fixture import row, svc
from support.dns.responder import ResponderHarness, question, responder_with
from support.dns_cases import ROWS

from lictor.dns.codec.names import from_text
from lictor.dns.codec.presentation import name_text, parse_type, record_text, type_name
from lictor.dns.codec.records import Record
from lictor.dns.options import DNSOptions
from lictor.registry.errors import NoLeader

NODES = {
    1: (["eu", "v2"], "passing"),
    2: (["eu"], "passing"),
    3: (["eu", "v2"], "critical"),
    4: (["eu", "v2"], "warning"),
}


def instance(number, tags, status):
    check = {"CheckID": "ping", "Name": "ping", "Status": status, "ServiceID": "api"}
    return row(f"n{number}", f"10.7.0.{number}", svc("api", 80, Tags=list(tags)), check)


def world(*more, recursors=(), **options):
    instances = [instance(number, tags, status) for number, (tags, status) in NODES.items()]
    return responder_with(*instances, *more, options=DNSOptions(**options), recursors=recursors)


async def explained(world, name, qtype="A", *, tcp=False, edns=None):
    packet = question(name, qtype, edns=edns)
    return await world.responder.explain(packet, tcp=tcp)


def outcomes(found):
    return {one.node: one.reason for one in found.considered}


@pytest.mark.parametrize(
    ("name", "qtype", "options", "expected"),
    [
        ("api.service.consul", "A", {}, {"n1": "", "n2": "", "n3": "check ping is critical",
                                         "n4": ""}),
        ("api.service.consul", "A", {"only_passing": True},
         {"n1": "", "n2": "", "n3": "check ping is critical", "n4": "check ping is warning"}),
        ("v2.api.service.consul", "SRV", {}, {"n1": "", "n2": "lacks the tag v2",
                                              "n3": "check ping is critical", "n4": ""}),
        ("eu.v2.api.service.consul", "A", {}, {"n1": "", "n2": "lacks the tag v2",
                                               "n3": "check ping is critical", "n4": ""}),
        ("api.service.consul", "AAAA", {},
         dict.fromkeys(("n1", "n2", "n4"), "its address is not of the type asked for")
         | {"n3": "check ping is critical"}),
        ("us.api.service.consul", "A", {},
         dict.fromkeys(("n1", "n2", "n3", "n4"), "lacks the tag us")),
    ],
)  # fmt: skip
async def test_omitted_instances_have_reasons(name, qtype, options, expected):
    found = await explained(world(**options), name, qtype)
    assert outcomes(found) == expected
    assert sum(one.answered for one in found.considered) >= len(found.answers)


async def test_duplicates_are_explained():
    found = await explained(world(), "dup.service.consul", "SRV")
    reasons = [one.reason for one in found.considered]
    assert reasons == ["", "", "duplicates another instance's node, address and port"]
    found = await explained(world(), "dup.service.consul")
    reasons = [one.reason for one in found.considered]
    assert reasons == ["", *["duplicates another instance's address"] * 2]


async def test_truncation_is_explained():
    found = await explained(world(a_record_limit=1), "api.service.consul", tcp=True)
    reasons = [one.reason for one in found.considered]
    assert sorted(reasons) == ["", "a_record_limit is 1", "a_record_limit is 1",
                               "check ping is critical"]  # fmt: skip
    found = await explained(world(udp_answer_limit=2, enable_truncate=True), "many.service.consul")
    reasons = [one.reason for one in found.considered]
    assert reasons == [""] * 2 + ["at most 2 answers: udp_answer_limit"] * 28
    assert found.truncated
    found = await explained(world(), "many.service.consul", "SRV", edns=600)
    kept = len(found.answers)
    reasons = [one.reason for one in found.considered]
    assert reasons == [""] * kept + ["at most 600 bytes"] * (30 - kept)
    assert (found.max_size, found.truncated) == (600, False)


async def test_the_explained_answer_is_the_served_answer():
    one = world(service_ttl={"api": 11.0})
    found = await explained(one, "api.service.consul", "SRV", tcp=True)
    wire = one.send(question("api.service.consul", "SRV"), tcp=True)
    reply = DNSRecord.parse(wire)
    assert len(found.answers) == len(reply.rr)
    assert len(found.additional) == len(reply.ar)
    assert found.size == len(wire)
    assert (found.ttl, found.ttl_rule) == (11, 'service_ttl "api"')
    assert found.index > 0


@pytest.mark.parametrize(
    ("name", "kind", "lookup", "rcode", "cause"),
    [
        ("v2.api.service.dc1.consul", "Service",
         {"Name": "api", "Tag": "v2", "Datacenter": "dc1"}, "NOERROR", ""),
        ("nobody.service.consul", "Service", {"Name": "nobody"}, "NXDOMAIN",
         "unknown-service"),
        ("us.api.service.consul", "Service", {"Name": "api", "Tag": "us"}, "NXDOMAIN",
         "tag"),
        ("critsvc.service.consul", "Service", {"Name": "critsvc"}, "NXDOMAIN",
         "critical-check"),
        ("api.ingress.consul", "Ingress", {"Name": "api"}, "NXDOMAIN",
         "no-ingress"),
        ("api.service.dc9.consul", "Service", {"Name": "api", "Datacenter": "dc9"}, "NXDOMAIN",
         "datacenter"),
        ("nobody.node.consul", "Node", {"Name": "nobody"}, "NXDOMAIN",
         "unknown-node"),
        ("nobody.query.consul", "Query", {"Name": "nobody"}, "NXDOMAIN",
         "unknown-query"),
        ("a.api.consul", "NoSuchName", {"Reason": "the name has no kind label, such as service"},
         "NXDOMAIN", "name-form"),
        ("example.com", "OutOfZone", {}, "REFUSED", "domain"),
        ("9.9.0.10.in-addr.arpa", "Reverse", {"Address": "10.0.9.9"}, "NXDOMAIN",
         "unknown-address"),
        ("0a000001.addr.consul", "Addr", {"Address": "10.0.0.1"}, "NOERROR", ""),
    ],
)  # fmt: skip
async def test_the_lookup_and_the_reason_for_an_empty_answer_are_explained(
    name, kind, lookup, rcode, cause
):
    found = await explained(world(), name)
    assert (found.kind, found.lookup) == (kind, lookup)
    assert (found.rcode, found.cause) == (rcode, cause)


@pytest.mark.parametrize("edns", [None, 1232])
async def test_explanations_match_replies(edns):
    one = ResponderHarness()
    for name, qtype in {case[:2] for case in ROWS}:
        for tcp in (False, True):
            found = await explained(one, name, qtype, tcp=tcp, edns=edns)
            wire = one.send(question(name, qtype, edns=edns), tcp=tcp)
            reply = DNSRecord.parse(wire)
            sections = (found.answers, found.authority, found.additional)
            observed = (parsed(reply.rr), parsed(reply.auth), parsed(reply.ar))
            assert tuple(map(len, sections)) == tuple(map(len, observed)), (name, qtype)
            assert (found.rcode, found.truncated) == (
                RCODE[reply.header.rcode],
                bool(reply.header.tc),
            )
            assert (name, qtype, bool(found.answers)) == (name, qtype, bool(reply.rr))
            if found.considered and qtype != "SOA":
                assert sum(each.answered for each in found.considered) <= len(found.answers)


def parsed(records):
    return [record for record in records if record.rtype != QTYPE.OPT]


async def test_reasons_are_found_only_for_an_explanation():
    one = world()
    one.send(question("v2.api.service.consul"))
    before = one.registry.answers.evaluations
    one.responder.udp.clear()
    one.send(question("v2.api.service.consul"))
    assert one.registry.answers.evaluations == before
    await explained(one, "v2.api.service.consul")
    assert one.registry.answers.evaluations == before + 1


async def test_labels_that_are_taken_for_tags_are_noted():
    found = await explained(world(), "eu.v2.api.service.consul")
    assert found.notes == ("nothing has the tag eu.v2: its labels are tags",)
    found = await explained(world(), "a.b.web.service.consul")
    assert found.notes == ()


async def test_a_prepared_query_explains_its_filter():
    one = world()
    criteria = {"tags": ("v2",), "only_passing": True, "filter": 'Node.Node != "n1"'}
    one.registry.save_query("q", "api", ttl="9s", **criteria)
    found = await explained(one, "q.query.consul")
    assert outcomes(found) == {
        "n1": "its Filter does not hold",
        "n2": "its tags are not what Tags asks for",
        "n3": "check ping is critical",
        "n4": "check ping is warning",
    }
    one.registry.save_query("p", "api", ttl="9s")
    found = await explained(one, "p.query.consul")
    assert (found.ttl, found.ttl_rule) == (9, "the query's own DNS.TTL")


async def test_an_explanation_is_neither_counted_nor_cached():
    one = world()
    await explained(one, "api.service.consul")
    assert sum(one.metrics.resolved.values()) == 0
    assert len(one.responder.udp) == len(one.responder.tcp) == 0


async def test_recursors_are_named_and_not_asked():
    found = await explained(world(recursors=["127.0.0.1:9"]), "extsvc.service.consul")
    assert found.notes == ("out-of-zone names are forwarded to the recursors",)
    assert found.answers == ("extsvc.service.consul. 0 IN CNAME www.example.com.",)


async def test_a_missing_leader_is_explained():
    one = world(allow_stale=False)
    one.registry.error = NoLeader("No cluster leader")
    asking = asyncio.ensure_future(explained(one, "api.service.consul"))
    for _ in range(200):
        await asyncio.sleep(0)
        one.runtime.clock.advance(0.2)
    found = await asyncio.wait_for(asking, 1)
    assert (found.rcode, found.cause) == ("SERVFAIL", "read-failed")
    assert "No cluster leader" in found.reason


# -- records as text --------------------------------------------------------------------------


def test_types_have_names_or_numbers():
    for name, number in {"A": 1, "SRV": 33, "HTTPS": 65, "ANY": 255, "CAA": 257}.items():
        assert (parse_type(name.lower()), type_name(number)) == (number, name)
    assert (parse_type("type9999"), type_name(9999)) == (9999, "TYPE9999")
    for wrong in ("", "TYPE", "TYPE65536", "type-1", "AA", "TYPE1x"):
        with pytest.raises(ValueError, match="is not a record type"):
            parse_type(wrong)


@pytest.mark.parametrize("qtype", ["A", "AAAA", "SRV", "ANY", "TXT", "SOA", "NS", "PTR"])
@pytest.mark.parametrize(
    "name",
    ["web.service.consul", "foo.node.consul", "consul", "v6.node.consul", "1.0.0.10.in-addr.arpa"],
)
async def test_records_read_as_dig_prints_them(name, qtype):
    one = ResponderHarness()
    found = await explained(one, name, qtype)
    reply = DNSRecord.parse(one.send(question(name, qtype)))
    theirs = [f"{r.rname} {r.ttl} IN {type_name(r.rtype)} {r.rdata}" for r in reply.rr]
    assert sorted(found.answers) == sorted(theirs)


def test_special_characters_are_escaped():
    assert name_text(b"\4a.b\x01\1\\\0") == "a\\.b\\001.\\\\."
    assert name_text(b"\0") == "."
    name = from_text("a")
    assert record_text(Record(name, 16, 5, b'\2"\\\1\xc3')) == 'a. 5 IN TXT "\\"\\\\" "\\195"'
    assert record_text(Record(name, 1, 5, b"\1\2")) == "a. 5 IN A \\# 2 0102"
    assert record_text(Record(name, 999, 5, b"\1\2")) == "a. 5 IN TYPE999 \\# 2 0102"
