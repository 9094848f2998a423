"""The ``service-intentions`` entries of a Consul snapshot."""

import pytest
from support.consul_snapshots import (
    DEFAULT_SCOPE,
    INTENTION,
    entry,
    intentions,
    named,
    read,
    record,
)

ADMIN = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin", "Header": None}, "JWT": None}]
JWT = {"Providers": [{"Name": "idp", "VerifyClaims": None}]}
PROVIDER = {"Kind": "jwt-provider", "Name": "idp", "JSONWebKeySet": {"Local": {"Filename": "k"}}}


def actions(state):
    return {
        f"{source.ns}/{source.name} => {row.ns}/{row.name}": source.action
        for row in state.intentions.rows.values()
        for source in row.sources
    }


def test_entries_are_imported_whole():
    legacy = {
        "Name": "old", "Action": "allow", "LegacyID": "1", "LegacyMeta": {"k": "v"},
        "LegacyCreateTime": INTENTION["CreatedAt"], **DEFAULT_SCOPE,
    }  # fmt: skip
    gateway = {"Name": "gw", "Permissions": ADMIN}
    losses, state = read(
        intentions("*", "*:deny"),
        intentions("db", "*:deny", legacy, gateway, JWT=JWT, Meta={"a": "b"}, **DEFAULT_SCOPE),
        entry(PROVIDER),
    )
    assert not losses
    assert [(each.action, each.precedence) for each in state.intentions.rows["*"].sources] == [
        ("deny", 5)
    ]
    db = state.intentions.rows["db"]
    old, gw, rest = db.sources
    assert (db.meta, db.jwt.providers[0].name, db.modify_index) == ({"a": "b"}, "idp", 21)
    assert (old.legacy_id, old.legacy_meta, old.legacy_create_time) == (
        "1", {"k": "v"}, 17_000_000_005,
    )  # fmt: skip
    assert gw.permissions[0].http.path_prefix == "/admin"
    assert [each.precedence for each in (old, gw, rest)] == [9, 9, 8]


@pytest.mark.parametrize("field", ["Peer", "Partition", "Namespace", "SamenessGroup"])
def test_an_allow_from_elsewhere_does_not_become_a_local_one(field):
    losses, state = read(intentions("db", {"Name": "web", "Action": "allow", field: "x"}))
    assert (actions(state), named(losses)) == ({}, {"intention web => db": False})


@pytest.mark.parametrize("rule", [{"Action": "deny"}, {"Permissions": ADMIN}])
@pytest.mark.parametrize(
    ("field", "stays"),
    [
        ("Peer", {}),
        ("Partition", {}),
        ("Namespace", {"x/web => default/db": "deny"}),
        ("SamenessGroup", {"default/web => default/db": "deny"}),
    ],
)
def test_a_restriction_from_elsewhere_could_widen_access(rule, field, stays):
    losses, state = read(intentions("db", {"Name": "web", **rule, field: "x"}))
    assert (actions(state), named(losses)) == (stays, {"intention web => db": True})


def test_a_local_source_takes_precedence_over_its_sameness_group():
    group = {"Name": "web", "Action": "deny", "SamenessGroup": "g"}
    _, state = read(intentions("db", group, "web:allow"))
    assert actions(state) == {"default/web => default/db": "allow"}


def test_a_destination_in_a_namespace_is_left_out_but_a_wildcard_is_not():
    everyone = {"Name": "*", "Namespace": "*", "Action": "deny"}
    losses, state = read(
        intentions("db", "a:allow", "b:deny", Namespace="team"),
        intentions("*", everyone, Namespace="*", Partition="default"),
    )
    assert actions(state) == {"*/* => */*": "deny"}
    assert named(losses) == {"intention a => db": False, "intention b => db": True}


@pytest.mark.parametrize(
    "source",
    [
        {"Action": "allow", "Newer": "x"},
        {"Action": "maybe"},
        {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/", "Newer": True}}]},
        {"Permissions": [{"Action": "allow", "HTTP": {"PathRegex": "("}}]},
        {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}, "JWT": JWT}]},
    ],
)
def test_a_source_that_cannot_be_enforced_is_denied(source):
    losses, state = read(intentions("db", {"Name": "web", **source}, "*:allow"))
    assert actions(state) == {
        "default/web => default/db": "deny",
        "default/* => default/db": "allow",
    }
    assert named(losses) == {"intention web => db": True}


@pytest.mark.parametrize("more", [{"JWT": JWT}, {"Newer": 1}])
def test_every_source_is_denied_if_a_requirement_of_the_entry_is_lost(more):
    losses, state = read(
        entry({**PROVIDER, "Namespace": "team"}), intentions("db", "a:allow", "b:allow", **more)
    )
    assert set(actions(state).values()) == {"deny"}
    assert [loss.name for loss in losses if loss.widens_access] == ["a => db", "b => db"]


@pytest.mark.parametrize("field", ["SourcePeer", "SourcePartition", "DestinationPartition"])
def test_a_single_record_from_elsewhere_is_left_out(field):
    losses, state = read(record(12, {**INTENTION, field: "x"}))
    assert (actions(state), named(losses)) == ({}, {"intention web => db": True})
