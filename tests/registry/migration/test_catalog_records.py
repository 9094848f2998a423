"""How the catalog mirror reads the nodes of later Consuls, and what it writes for an old one."""

import json

import msgspec
from support.catalog import check, node, service

from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.migration.catalog import bodies
from lictor.registry.migration.catalog.plan import plan, stored_forms
from lictor.registry.migration.catalog.records import (
    NodeRecords,
    copy_for_consul,
    copy_for_lictor,
    decode_node,
    split_dump,
)


def records(services=(), checks=()):
    by_id = {each.check_id: each for each in checks}
    return NodeRecords(node("n"), {each.id: each for each in services}, by_id)


def decoded(services, checks=()):
    body = msgspec.json.encode({"Node": "n", "Services": services, "Checks": checks})
    return copy_for_lictor(decode_node(body, "dc1"), None)


def test_the_nodes_of_peers_are_not_mirrored():
    dump = [{"Node": "A", "PeerName": ""}, {"Node": "A", "PeerName": "east"}]
    assert split_dump(json.dumps(dump).encode()) == {"a": json.dumps(dump[0]).encode()}


def test_a_sidecar_of_a_later_consul_is_read_without_what_consul_derives():
    upstreams = [
        {"DestinationName": "db", "LocalBindSocketPath": "/run/db"},
        {"DestinationName": "cache", "CentrallyConfigured": True},
    ]
    given = msgspec.to_builtins(service("p", kind="connect-proxy", socket_path="/run/p")) | {
        "TaggedAddresses": {"consul-virtual": {"Address": "240.0.0.1", "Port": 1}},
        "Proxy": {"Mode": "transparent", "TransparentProxy": {}, "Upstreams": upstreams},
        "PeerName": "",
    }
    del given["Port"]
    found = decoded([given]).services["p"]
    assert (found.port, found.socket_path, found.tagged_addresses) == (0, "/run/p", None)
    assert (found.proxy.mode, found.proxy.transparent_proxy) == ("transparent", None)
    assert [each.destination_name for each in found.proxy.upstreams] == ["db"]


def test_an_unreadable_instance_is_left_out_but_no_check_of_another():
    odd = msgspec.to_builtins(check("n", "b", service_id="good")) | {"Definition": {"TTL": "1s"}}
    found = decoded(
        [service("bad", port="x"), service("good")], [check("n", "a", service_id="bad"), odd]
    )
    assert (*found.services, *found.checks) == ("good", "b")
    assert len(found.problems) == 1


def test_consul_gets_no_proxy_that_accepts_no_connections():
    proxy = service("p", kind="connect-proxy", meta={OUTBOUND_ONLY: "true"})
    assert (
        copy_for_consul(records([proxy], [check("n", "c", service_id="p")]), None, "m") == records()
    )


def test_ids_that_consul_takes_for_equal_do_not_overwrite_each_other():
    checks = [check("n", id_) for id_ in ("c", "C", "SERFHEALTH", "LictorHealth", "serfHealth")]
    copy = copy_for_consul(records([service("a"), service("A")], checks), None, "m")
    assert len({id_.lower() for id_ in copy.checks} - {"serfhealth"}) == len(checks)
    assert (len(copy.services), len(copy.problems)) == (1, 1)


def test_an_instance_with_full_metadata_gets_no_mark():
    full = records([service("a", meta={f"k{at}": "" for at in range(64)})])
    assert copy_for_consul(full, None, "m") == full


def test_another_writers_status_is_not_taken_for_a_normalization():
    desired = records([], [check("n", "c", status="critical")])
    copy = records([], [check("n", "c", status="passing")])
    assert plan(desired, copy, stored_forms(desired, copy, set())).checks == [desired.checks["c"]]


def test_only_fields_of_later_versions_are_left_out():
    assert bodies.unknown_field(b'json: unknown field "Locality"') == "Locality"
    assert not bodies.unknown_field(b'json: unknown field "Checks"')
