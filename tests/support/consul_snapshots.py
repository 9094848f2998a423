"""Builds snapshots in Consul's format. The sample records have the form that 1.8.7 writes."""

import hashlib
from functools import partial

import msgpack

from lictor.registry.snapshots.archive import Meta, packed
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.state.store import State

pack = partial(msgpack.packb, use_bin_type=False)  # as old MessagePack has it

HEAD = pack({"LastIndex": 90})
INDEXES = {"CreateIndex": 20, "ModifyIndex": 21}
DEFAULT_SCOPE = {"Namespace": "default", "Partition": "default"}
"""What Consul Enterprise adds to a record."""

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
COORDINATE = {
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
}
DEFAULTS = {
    "Config": {"n": 1.0, "f": 0.5},
    "CreateIndex": 13,
    "Kind": "proxy-defaults",
    "ModifyIndex": 13,
    "Name": "global",
}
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


def record(kind, content):
    return bytes([kind]) + pack(content)


def entry(content):
    """A config entry. ``mesh`` and ``exported-services`` have their kind only in front."""
    kind = content["Kind"]
    stored = {**INDEXES, "Hash": 2**63, **content}
    if kind in {"mesh", "exported-services"}:
        del stored["Kind"]
    inner = pack(stored) if kind == "proxy-defaults" else stored
    return record(22, pack(kind) + pack({"Datacenter": "", "Entry": inner, "Op": "", "Token": ""}))


def intentions(destination, *sources, **more):
    """A ``service-intentions`` entry; a source that is text has the form ``web:allow``."""
    empty = dict.fromkeys(("Action", "Description", "LegacyID", "Peer", "SamenessGroup"), "")
    empty |= dict.fromkeys(("LegacyCreateTime", "LegacyUpdateTime", "LegacyMeta", "Permissions"))
    given = [
        dict(zip(("Name", "Action"), each.split(":"), strict=True))
        if isinstance(each, str)
        else each
        for each in sources
    ]
    stored = [{**empty, "Precedence": 1, "Type": "consul", **each} for each in given]
    return entry({"Kind": "service-intentions", "Name": destination, "Sources": stored, **more})


def read(*records, size=1000):
    """The losses, and the state as a server loads it."""
    stream = b"".join([HEAD, *records])
    reader = Reader(State())
    for start in range(0, len(stream), size):
        reader.feed(stream[start : start + size])
    state = State.restored(reader.finish().snapshot().frames())
    return reader.losses, state


def named(losses):
    """Whether each loss could widen access, by its kind and name."""
    return {f"{loss.kind} {loss.name}": loss.widens_access for loss in losses}


def archive(*records, index=90, term=2):
    state = b"".join([HEAD, *records])
    meta = Meta(version=1, id=f"{term}-{index}-1", index=index, term=term, size=len(state))
    return b"".join(packed(meta, [state], sha256=hashlib.sha256(state).hexdigest(), wall=0))
