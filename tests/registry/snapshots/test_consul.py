"""Snapshots of a real Consul, in the form in which 1.8.7 was seen to write them."""

from functools import partial

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.registry.model.acl import secret_digest
from lictor.registry.snapshots.consul import Reader, is_consul_state
from lictor.registry.state.snapshots import StateCopy
from lictor.registry.state.store import State

pack = partial(msgpack.packb, use_bin_type=False)  # as old MessagePack has it

HEAD = pack({"LastIndex": 90})
NODE = {
    "Address": "10.0.0.9",
    "Check": None,
    "Checks": None,
    "CreateIndex": 80,
    "Datacenter": "dc1",
    "ID": "",
    "ModifyIndex": 81,
    "Node": "Ext",
    "NodeMeta": {"rack": "1"},
    "Service": None,
    "SkipNodeUpdate": False,
    "TaggedAddresses": None,
    "Token": "",
}
SERVICE = {
    "Address": "",
    "Connect": {"Native": False, "SidecarService": None},
    "CreateIndex": 82,
    "EnableTagOverride": True,
    "ID": "db1",
    "Kind": "",
    "LocallyRegisteredAsSidecar": False,
    "Meta": None,
    "ModifyIndex": 82,
    "Port": 5432,
    "Proxy": {
        "Config": {"x": 1.0},
        "Expose": {"Checks": False, "Paths": None},
        "MeshGateway": {"Mode": ""},
        "Upstreams": None,
    },
    "Service": "db",
    "TaggedAddresses": None,
    "Tags": ["a"],
    "Weights": {"Passing": 2, "Warning": 1},
}
CHECK = {
    "CheckID": "c1",
    "CreateIndex": 83,
    "Definition": {"HTTP": "http://x", "Interval": 10_000_000_000, "Header": None, "Timeout": 0},
    "ModifyIndex": 84,
    "Name": "n",
    "Node": "Ext",
    "Notes": "",
    "Output": "",
    "ServiceID": "db1",
    "ServiceName": "db",
    "ServiceTags": None,
    "Status": "warning",
    "Type": "http",
}
KEY = {
    "CreateIndex": 9,
    "Flags": 2**64 - 1,
    "Key": b"b/c",
    "LockIndex": 1,
    "ModifyIndex": 10,
    "Session": "",
    "Value": b"\x00\xff",
}
INTENTION = {
    "Action": "deny",
    "CreateIndex": 85,
    "CreatedAt": b"\x01"
    + (62135596800 + 17).to_bytes(8, "big")
    + (5).to_bytes(4, "big")
    + b"\xff\xff",
    "DestinationName": "db",
    "Description": "",
    "Hash": b"\xff",
    "ID": "1",
    "Meta": {},
    "ModifyIndex": 86,
    "SourceName": "web",
    "SourceType": "consul",
    "UpdatedAt": b"",
}


def record(kind, content):
    return pack(kind) + pack(content)


def read(*records, size=1000):
    stream = b"".join([HEAD, *records])
    reader = Reader(State())
    for start in range(0, len(stream), size):
        reader.feed(stream[start : start + size])
    return reader, reader.finish()


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_consul_records_are_imported(size):
    reader, state = read(
        record(0, NODE),
        record(0, {**NODE, "Service": SERVICE}),
        record(0, {**NODE, "Check": CHECK}),
        record(2, KEY),
        record(12, {**INTENTION, "SourceName": "*", "ModifyIndex": 88}),
        record(12, INTENTION),
        record(13, {"ID": "1"}),
        record(13, {"ID": "2"}),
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
    assert reader.left_out == {"CA roots": 2}
    assert (state.index, state.kv.index) == (90, 10)
    assert State.restored(StateCopy(state).frames()).kv.rows == state.kv.rows


def test_colliding_keys_after_the_first_are_skipped_and_counted():
    keys = [record(2, KEY | {"Key": key}) for key in (b"a\xfe", b"a\xff", b"a")]
    reader, state = read(*keys)
    assert list(state.kv.keys) == ["a", "a\N{REPLACEMENT CHARACTER}"]
    assert reader.left_out == {"keys that collide when decoded as UTF-8": 1}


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


QUERY = {
    "CreateIndex": 22,
    "DNS": {"TTL": "10s"},
    "ID": "dd54f6f0-607a-8745-6983-0934c6fcf92d",
    "ModifyIndex": 23,
    "Name": "Q1",
    "Service": {
        "Connect": False,
        "Failover": {"Datacenters": ["dc2"], "NearestN": 2},
        "IgnoreCheckIDs": None,
        "Near": "_agent",
        "NodeMeta": {"a": "b"},
        "OnlyPassing": True,
        "Service": "db",
        "ServiceMeta": None,
        "Tags": ["a", "!b"],
    },
    "Session": "",
    "Template": {"Regexp": "", "RemoveEmptyTags": False, "Type": ""},
    "Token": "secret",
}
AUTOPILOT = {
    "CleanupDeadServers": False,
    "CreateIndex": 4,
    "DisableUpgradeMigration": False,
    "LastContactThreshold": 300_000_000,
    "MaxTrailingLogs": 251,
    "MinQuorum": 3,
    "ModifyIndex": 24,
    "RedundancyZoneTag": "",
    "ServerStabilizationTime": 11_000_000_000,
    "UpgradeVersionTag": "",
}
PLACE = {
    "Coord": {"Adjustment": 0.5, "Error": 1.0, "Height": 1e-05, "Vec": [0.1, *[0.0] * 7]},
    "Node": "Ext",
    "Segment": "",
}
RESOLVER = {
    "ConnectTimeout": 3_000_000_000,
    "CreateIndex": 17,
    "DefaultSubset": "v1",
    "Failover": None,
    "Kind": "service-resolver",
    "Meta": None,
    "ModifyIndex": 18,
    "Name": "web",
    "Redirect": None,
    "Subsets": {"v1": {"Filter": "Service.Meta.v == 1", "OnlyPassing": True}},
    "NewerThanUs": {"Bogus": 1},
}
DEFAULTS = {
    "Config": {"n": 1.0, "f": 0.5},
    "CreateIndex": 13,
    "Kind": "proxy-defaults",
    "ModifyIndex": 13,
    "Name": "global",
}


def entry(content):
    packed = pack(content) if content["Kind"] == "proxy-defaults" else content
    asked = {"Datacenter": "", "Entry": packed, "Op": "", "Token": ""}
    return record(22, pack(content["Kind"]) + pack(asked))


@pytest.mark.parametrize("size", [1, 1000])
def test_cluster_configuration_is_imported(size):
    reader, state = read(
        record(6, [PLACE, {**PLACE, "Segment": "s"}]),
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
    assert reader.left_out == {"config entries of kind sameness-group": 1}
    assert state.config_entries.index == 18
    restored = State.restored(StateCopy(state).frames())
    for table, again in zip(state.tables, restored.tables, strict=True):
        assert table.rows == again.rows


TOKEN = {
    "AccessorID": "22222222-0000-0000-0000-000000000001",
    "AuthMethod": "",
    "CreateIndex": 13,
    "CreateTime": INTENTION["CreatedAt"],
    "Description": "t",
    "ExpirationTTL": 0,
    "ExpirationTime": None,
    "Hash": b"\xd1\xf9",
    "Local": False,
    "ModifyIndex": 14,
    "NodeIdentities": None,
    "Policies": [{"ID": "915060cd-5e2f-777f-ca2d-4ffbfbd8609b", "Name": "p1"}],
    "Roles": None,
    "Rules": "",
    "SecretID": "22222222-0000-0000-0000-000000000002",
    "ServiceIdentities": [{"Datacenters": None, "ServiceName": "db"}],
    "Type": "",
}
POLICY = {
    "CreateIndex": 10,
    "Datacenters": ["dc1"],
    "Description": "d",
    "Hash": b"j:\xc4",
    "ID": "915060cd-5e2f-777f-ca2d-4ffbfbd8609b",
    "ModifyIndex": 11,
    "Name": "p1",
    "Rules": 'operator = "read"',
    "Syntax": 0,
}
ROLE = {
    "CreateIndex": 12,
    "Description": "",
    "Hash": b"=\xf3",
    "ID": "60467ff4-1586-2d99-8747-2684d033a079",
    "ModifyIndex": 12,
    "Name": "r1",
    "NodeIdentities": [{"Datacenter": "dc1", "NodeName": "n"}],
    "Policies": None,
    "ServiceIdentities": None,
}
AUTH_METHOD = {
    "Config": {"BoundIssuer": "me", "JWTValidationPubKeys": ["..."]},
    "CreateIndex": 15,
    "Description": "m",
    "DisplayName": "",
    "MaxTokenTTL": 300_000_000_000,
    "ModifyIndex": 15,
    "Name": "J",
    "TokenLocality": "",
    "Type": "jwt",
}
BINDING_RULE = {
    "AuthMethod": "J",
    "BindName": "x",
    "BindType": "service",
    "CreateIndex": 16,
    "Description": "b",
    "ID": "a14e6015-21c5-9627-da69-a9d3aa858eba",
    "ModifyIndex": 16,
    "Selector": "",
}


def test_acl_records_are_imported():
    old = {**TOKEN, "AccessorID": "", "SecretID": "old", "Type": "client", "Rules": "x"}
    reader, state = read(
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
    assert not reader.left_out
    token = state.tokens.rows[TOKEN["AccessorID"]]
    assert (token.created_at, token.expires_at) == (17_000_000_005, 0)
    assert token.service_identities[0].service_name == "db"
    assert token in state.tokens.by("policy", POLICY["ID"])
    (found,) = state.tokens.by("secret", secret_digest("older"))
    assert (found.type, found.rules) == ("client", "x")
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


@pytest.mark.parametrize(
    ("stream", "expected"),
    [
        (b"", "ends early"),
        (HEAD + pack(2), "ends early"),
        (HEAD + record(2, {"Key": b"a"}), "a record of kind 2 cannot be read"),
        (HEAD + record(0, {**NODE, "Address": 7}), "a record of kind 0 cannot be read"),
        (HEAD + pack("x"), "a record has no kind"),
        (HEAD + record(3, 5), "a record of kind 3 cannot be read"),
        (HEAD + record(22, b"\xaemesh"), "a config entry ends early"),
        (HEAD + record(22, pack("mesh") + pack({"Entry": b""})), "a config entry ends early"),
        (HEAD + record(22, pack("mesh") + pack({})), "a record of kind 22 cannot be read"),
        (HEAD + entry({**RESOLVER, "Subsets": 7}), "a config entry of kind service-resolver"),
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
def test_noise_is_a_value_error_or_nothing(noise):
    reader = Reader(State())
    try:
        reader.feed(HEAD + noise)
        reader.finish()
    except ValueError:
        pass
