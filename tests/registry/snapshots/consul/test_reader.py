"""The stream of a Consul snapshot: its framing, its record types, and the records of 1.8.7."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.consul_snapshots import (
    AUTH_METHOD,
    AUTOPILOT,
    BINDING_RULE,
    CHECK,
    COORDINATE,
    DEFAULTS,
    HEAD,
    INTENTION,
    KEY,
    NODE,
    POLICY,
    QUERY,
    RESOLVER,
    ROLE,
    SERVICE,
    TOKEN,
    archive,
    entry,
    named,
    pack,
    read,
    record,
)

from lictor.registry.model.acl import secret_digest
from lictor.registry.snapshots.archive import is_consul_archive, is_consul_state
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.state.snapshots import StateCopy
from lictor.registry.state.store import State


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_consul_records_are_imported(size):
    losses, state = read(
        record(0, NODE),
        record(0, {**NODE, "Service": SERVICE}),
        record(0, {**NODE, "Check": CHECK}),
        record(2, KEY),
        record(12, {**INTENTION, "SourceName": "*", "ModifyIndex": 88}),
        record(12, INTENTION),
        record(16, {"Key": "kvs", "Value": 10}),
        size=size,
    )
    (node,) = state.nodes.rows.values()
    assert (node.name, node.meta, node.modify_index) == ("Ext", {"rack": "1"}, 81)
    (row,) = state.services.by("name", "db")
    assert (row.node, row.service.tags, row.service.weights.passing) == ("Ext", ("a",), 2)
    assert repr(row.service.proxy.config) == "{'x': 1}"
    (check,) = state.checks.by("instance", ("ext", "db1"))
    assert (check.status, check.definition.interval, check.definition.timeout) == (
        "warning",
        "10s",
        "",
    )
    (key,) = state.kv.rows.values()
    assert (key.key, key.value, key.flags) == ("b/c", b"\x00\xff", 2**64 - 1)
    (rules,) = state.intentions.rows.values()
    assert [rule.name for rule in rules.sources] == ["web", "*"]
    assert rules.sources[0].legacy_create_time == 17_000_000_005
    assert (rules.create_index, rules.modify_index) == (85, 88)
    assert not losses
    assert (state.index, state.kv.index) == (90, 10)
    assert State.restored(StateCopy(state).frames()).kv.rows == state.kv.rows


def test_colliding_keys_after_the_first_are_skipped_and_counted():
    keys = [record(2, KEY | {"Key": key}) for key in (b"a\xfe", b"a\xff", b"a")]
    losses, state = read(*keys)
    assert list(state.kv.keys) == ["a", "a\N{REPLACEMENT CHARACTER}"]
    assert [loss.reason.partition(":")[0] for loss in losses] == ["imported in part", "left out"]


def test_rules_of_one_destination_stay_together_in_whatever_letter_case():
    _, state = read(
        record(12, {**INTENTION, "DestinationName": "DB", "SourceName": "api", "ModifyIndex": 88}),
        record(12, INTENTION),
    )
    (rules,) = State.restored(StateCopy(state).frames()).intentions.rows.values()
    assert sorted(rule.name for rule in rules.sources) == ["api", "web"]
    assert (rules.create_index, rules.modify_index) == (85, 88)


def test_rules_keep_their_namespaces():
    _, state = read(
        record(12, {**INTENTION, "SourceNS": "eng", "DestinationNS": "*", "DestinationName": "*"}),
        record(12, {**INTENTION, "SourceNS": "default", "DestinationNS": "default"}),
    )
    restored = State.restored(StateCopy(state).frames()).intentions.rows
    found = {key: [(s.ns, s.precedence) for s in entry.sources] for key, entry in restored.items()}
    assert found == {("*", "*"): [("eng", 3)], "db": [("default", 9)]}


@pytest.mark.parametrize("size", [1, 1000])
def test_cluster_configuration_is_imported(size):
    losses, state = read(
        record(6, [COORDINATE, {**COORDINATE, "Segment": "s"}]),
        record(7, QUERY),
        record(9, AUTOPILOT),
        entry(RESOLVER),
        entry(DEFAULTS),
        entry({"Kind": "sameness-group", "Name": "x"}),
        size=size,
    )
    assert [row.segment for row in state.coordinates.by("node", "ext")] == ["", "s"]
    assert next(iter(state.coordinates.rows.values())).coord.adjustment == 0.5
    (query,) = state.queries.by("name", "q1")
    assert (query.service.failover.nearest_n, query.token, query.dns.ttl) == (2, "secret", "10s")
    (settings,) = state.autopilot.rows.values()
    assert (settings.min_quorum, settings.last_contact_threshold) == (3, 300_000_000)
    resolver = state.config_entries.rows["service-resolver", "web"]
    assert (resolver.connect_timeout, resolver.default_subset) == ("3s", "v1")
    assert (resolver.create_index, resolver.modify_index) == (17, 18)
    defaults = state.config_entries.rows["proxy-defaults", "global"]
    assert repr(defaults.config) == "{'n': 1, 'f': 0.5}"
    assert named(losses) == {"config entry sameness-group/x": False}
    assert state.config_entries.index == 18
    restored = State.restored(StateCopy(state).frames())
    for table, again in zip(state.tables, restored.tables, strict=True):
        assert table.rows == again.rows


def test_acl_records_are_imported():
    old = {
        **TOKEN,
        "AccessorID": "",
        "SecretID": "old",
        "Type": "client",
        "Rules": 'operator = "read"',
    }
    losses, state = read(
        record(16, {"Key": "acl-token-bootstrap", "Value": 5}),
        record(16, {"Key": "acl-tokens", "Value": 14}),
        record(17, TOKEN),
        record(17, old),
        record(17, {**old, "SecretID": "older"}),
        record(19, POLICY),
        record(23, ROLE),
        record(25, BINDING_RULE),
        record(27, AUTH_METHOD),
    )
    assert not losses
    token = state.tokens.rows[TOKEN["AccessorID"]]
    assert (token.created_at, token.expires_at) == (17_000_000_005, 0)
    assert token.service_identities[0].service_name == "db"
    assert token in state.tokens.by("policy", POLICY["ID"])
    (found,) = state.tokens.by("secret", secret_digest("older"))
    assert (found.type, found.rules) == ("client", 'operator = "read"')
    (policy,) = state.policies.by("name", "p1")
    assert (policy.rules, policy.datacenters) == ('operator = "read"', ("dc1",))
    (role,) = state.roles.by("name", "r1")
    assert role.node_identities[0].node_name == "n"
    assert state.auth_methods.rows["j"].max_token_ttl == 300_000_000_000
    assert len(list(state.binding_rules.by("method", "j"))) == 1
    assert [row.modify_index for row in state.bootstrap.rows.values()] == [5]
    restored = State.restored(StateCopy(state).frames())
    for table, again in zip(state.tables, restored.tables, strict=True):
        assert table.rows == again.rows


def test_consul_and_lictor_states_are_distinguished():
    assert is_consul_state(HEAD)
    assert not is_consul_state(next(State().snapshot().frames()))
    assert not is_consul_state(b"")
    assert is_consul_archive(archive())
    assert not is_consul_archive(b"anything")


@pytest.mark.parametrize(
    ("stream", "expected"),
    [
        (b"", "ends early"),
        (HEAD + pack(2), "ends early"),
        (HEAD + record(2, {"Key": b"a"}), "a record of kind 2 cannot be read"),
        (HEAD + record(0, {**NODE, "Address": 7}), "a record of kind 0 cannot be read"),
        (HEAD + record(2, {**KEY, "Value": 7}), "a record of kind 2 cannot be read"),
        (HEAD + entry({**RESOLVER, "ModifyIndex": "x"}), "cannot be read"),
        (HEAD + pack("x"), "a record has no kind"),
        (HEAD + record(3, 5), "a record of kind 3 cannot be read"),
        (HEAD + record(22, b"\xaemesh"), "a config entry ends early"),
        (HEAD + record(22, pack("mesh") + pack({"Entry": b""})), "a config entry ends early"),
        (HEAD + record(22, pack("mesh") + pack({})), "a record of kind 22 cannot be read"),
        (HEAD + record(7, {"Name": "q"}), "a record of kind 7 cannot be read"),
        (pack({"Else": 1}), "cannot be read"),
        (b"\xc1", "invalid MessagePack"),
        (HEAD + b"\x02" + b"\x91" * 2000, "invalid MessagePack"),
    ],
)
def test_a_malformed_consul_state_is_a_value_error(stream, expected):
    def read_all():
        reader = Reader(State())
        reader.feed(stream)
        reader.finish()

    with pytest.raises(ValueError, match=expected):
        read_all()


@given(st.binary(max_size=200))
def test_random_bytes_raise_only_value_error(noise):
    reader = Reader(State())
    try:
        reader.feed(HEAD + noise)
        reader.finish()
    except ValueError:
        pass


@pytest.mark.parametrize("kind", [5, 21, 29, 30, 31, 33, 34, 41, 44])
def test_bookkeeping_is_not_reported(kind):
    assert read(record(kind, {"Key": "server-management-token", "Value": "secret"}))[0] == []


@pytest.mark.parametrize("size", [1, 1000])
def test_an_unknown_record_type_could_widen_access(size):
    with_struct_keys = b"\x81" + pack({"Name": "web"}) + pack(1)
    losses, state = read(
        b"\x3c" + with_struct_keys, record(70, b"x"), record(70, {}), record(2, KEY), size=size
    )
    assert named(losses) == {"unknown record type 60": True, "unknown record type 70": True}
    assert list(state.kv.rows) == ["b/c"]


def message(**fields):
    """A protobuf message with a number, and the fields ``f1``, ``f2``, ..."""
    parts = (bytes([int(name[1:]) << 3 | 2, len(value)]) + value for name, value in fields.items())
    return b"\x78\x96\x01" + b"".join(parts)


def resource(group, kind):
    return record(42, message(f1=message(f2=b"x", f3=message(f1=group, f3=kind))))


def test_records_of_missing_features_are_named():
    losses, _ = read(
        record(65, message(f1=b"default", f2=b"built in", f3=b"")),
        record(69, message(f1=b"default")),
        record(65, message(f1=b"team")),
        record(69, message(f1=b"west")),
        record(35, message(f1=b"id", f2=b"east")),
        record(35, {"ID": "id2", "Name": "north"}),
        record(38, message(f1=b"domain", f2=b"east")),
        record(40, message(f1=b"id", f3=message(f1=b"stream-secret"))),
        record(4, {"ID": "token-secret", "Name": "ops"}),
        resource(b"auth", b"TrafficPermissions"),
        resource(b"hcp", b"Link"),
    )
    assert named(losses) == {
        "namespace team": False,
        "admin partition west": False,
        "peering east": False,
        "peering north": False,
        "peering trust bundle east": False,
        "peering secret id": False,
        "legacy ACL token ops": True,
        "generic resource auth.TrafficPermissions/x": True,
        "generic resource hcp.Link/x": False,
    }
    assert "-secret" not in repr(losses)


def test_default_policies_of_the_default_namespace_could_widen_access():
    losses, _ = read(record(65, message(f1=b"default", f3=message(f1=message(f1=b"id")))))
    assert named(losses) == {"namespace default": True}
