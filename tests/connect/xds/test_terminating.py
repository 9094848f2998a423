"""The one listener of a terminating gateway, and its access log."""

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

from lictor.connect.proxycfg.snapshot import Address, Policy
from lictor.connect.xds.client import Client
from lictor.connect.xds.gateways import terminating
from lictor.connect.xds.resource import Part
from lictor.connect.xds.resources import revocation
from lictor.connect.xds.resources.authorization import Destination, mesh_filter_chain
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.traffic.denied_callers import DeniedCallers
from lictor.connect.xds.traffic.entries import Traffic
from lictor.connect.xds.traffic.observer import Observer

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"


def sni(name):
    return f"{name}.default.dc1.internal.{DOMAIN}"


def without_chains(**protocols):
    client = Client(node_id="out", reports_traffic=True, has_lictor_bootstrap=True)
    served = [
        terminating._Served(Destination(*each), Policy(), Filters(), (sni(each[0]),), DOMAIN, 0, {})
        for each in protocols.items()
    ]
    context = Context(client=client, trust_domains=(DOMAIN,))
    (only,) = terminating._listeners(context, served, [Address(host="::1", port=80)], Filters())
    return only.config | {"filter_chains": None}


def test_links_change_only_filter_chains():
    assert without_chains(a="http") == without_chains(a="http", b="tcp") == without_chains(c="tcp")


def chain_of(protocol, epoch=0):
    context = Context(client=Client(node_id="out"), trust_domains=(DOMAIN,), connection_epoch=epoch)
    destination = Destination("a", protocol)
    return mesh_filter_chain(context, destination, Policy(), name="a", cluster="a", added=Filters())


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_a_new_epoch_replaces_the_filter_chain(protocol):
    assert chain_of(protocol) != chain_of(protocol, 1) != chain_of(protocol, 2)


def test_http_callers_are_asked_for_a_new_handshake_every_minute():
    manager = chain_of("http")["filters"][-1]["typed_config"]
    assert manager["common_http_protocol_options"]["max_connection_duration"] == "60s"
    assert manager["http1_safe_max_connection_duration"]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("db", ["Db"]),
        ("v1.Db", ["Db"]),
        ("destination.0123.eu.db", ["eu.db"]),
        ("forbidden.db", []),
        ("chat", []),
        ("unlinked", []),
    ],
)
def test_a_refusal_is_assigned_by_sni(name, expected):
    message, traffic = StreamAccessLogsMessage(), Traffic("inbound:tcp:*")
    common = message.tcp_logs.log_entry.add().common_properties
    common.tls_properties.tls_sni_hostname = sni(name)
    caller = f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/web"
    common.downstream_transport_failure_reason = f"SAN matcher [{caller}]"
    tables = [
        revocation.Table(each, others_stay=True, exceptions=frozenset(), is_http=each == "chat")
        for each in ("Db", "eu.db", "forbidden.db", "chat")
    ]
    traffic.link(tables, lambda service: service != "forbidden.db")
    traffic.add(message, Observer(), now=1, wall=1)
    assert [each.destination for each in traffic.flows.drain()] == expected


def test_a_connection_from_before_an_unlink_causes_no_drain():
    callers = DeniedCallers()
    table = revocation.Table("db", others_stay=False, exceptions=frozenset())
    callers.opened("db", "connection", "web")
    for tables in ((table,), (), (table,)):
        callers.follow([Part("revocation", revocation.runtime, (tables,))], now=0)
    callers.check(now=100)
    assert not callers.check(now=200)
