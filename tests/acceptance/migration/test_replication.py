"""Lictor follows the ACLs, the mesh's configuration and the CA of a real Consul."""

import io
import json
from contextlib import ExitStack

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support import polling
from support.envoy import Envoy, xds_arguments
from support.migration import MANAGEMENT, SECONDS, Pair
from support.processes import consul_binary, free_port
from support.sidecars import Sidecar, application, outcome, register

from lictor.registry.migration.replication.copies import changed_rows, copy_of
from lictor.registry.snapshots.archive import verify
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.state.store import State

pytestmark = pytest.mark.needs_consul

TABLES = (
    *("tokens", "policies", "roles", "auth_methods", "binding_rules"),
    *("intentions", "config_entries", "queries", "ca_roots", "ca_config"),
)
PEM = serialization.Encoding.PEM
ENTRIES = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"n": 1, "f": 0.5, "m": {"a": ["b"]}}},
    {"Kind": "service-defaults", "Name": "shop", "Protocol": "http"},
    {
        "Kind": "service-resolver",
        "Name": "shop",
        "ConnectTimeout": "3s",
        "Subsets": {"v1": {"Filter": "Service.Meta.v == 1"}},
        "Failover": {"*": {"ServiceSubset": "v1"}},
    },
    {
        "Kind": "service-splitter",
        "Name": "shop",
        "Splits": [{"Weight": 33.33, "ServiceSubset": "v1"}, {"Weight": 66.67}],
    },
    {
        "Kind": "service-router",
        "Name": "shop",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/a", "Header": [{"Name": "x", "Present": True}]}},
                "Destination": {"RequestTimeout": "1500ms", "NumRetries": 2},
            }
        ],
    },
    {
        "Kind": "ingress-gateway",
        "Name": "in",
        "Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "shop"}]}],
    },
    {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "bank", "SNI": "b"}]},
]


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """Only scheduled snapshots show all of Lictor's state during a migration."""
    directory = tmp_path_factory.mktemp("replication")
    schedule = 'snapshot { interval = "1s" retain = 1000 }'
    saving = f'-hcl=snapshot_agent {{ {schedule} local_storage {{ path = "{directory}" }} }}'
    with Pair(directory, lictor_arguments=[*xds_arguments(), saving]) as pair:
        pair.start()
        pair.migrate("start")
        yield pair


def wait_for(what, condition):
    return polling.wait_for(what, condition, seconds=SECONDS, interval=0.1)


def send(agent, method, path, body=None):
    response = agent.request(method, path, None if body is None else json.dumps(body))
    assert response.status == 200, response.text
    return response.json() if response.body else None


def stored(archive):
    chunks = []
    verify(io.BytesIO(archive), chunks.append)
    return chunks


def differences_from_an_import(pair):
    reader = Reader(State())
    reader.feed(b"".join(stored(pair.consul.request("GET", "/v1/snapshot").body)))
    imported = copy_of(reader.finish(), (), *TABLES)
    latest = wait_for("a snapshot", lambda: max(pair.directory.glob("*.snap"), default=None))
    return changed_rows(imported, State.restored(stored(latest.read_bytes())))


def wait_until_equal(pair):
    try:
        polling.wait_for(
            "equal sides", lambda: not differences_from_an_import(pair), seconds=SECONDS, interval=1
        )
    except TimeoutError:
        pytest.fail(f"{differences_from_an_import(pair)}\n{pair.logs()}")


def is_valid(agent, secret):
    return (
        agent.request("GET", "/v1/acl/token/self", None, {"X-Consul-Token": secret}).status == 200
    )


def test_what_is_replicated_equals_an_import(pair):
    consul = pair.consul
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    public = key.public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
    policy = send(consul, "PUT", "/v1/acl/policy", {"Name": "p", "Rules": 'operator = "read"'})
    grants = {
        "Policies": [{"Name": "p"}],
        "ServiceIdentities": [{"ServiceName": "a", "Datacenters": ["dc1"]}],
        "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
    }
    consul.put("/v1/acl/role", {"Name": "r", **grants})
    token = send(consul, "PUT", "/v1/acl/token", grants)
    consul.put("/v1/acl/token", {"Roles": [{"Name": "r"}], "Local": True, "ExpirationTTL": "9h"})
    consul.put("/v1/acl/create", {"ID": "old", "Rules": 'key "a" { policy = "read" }'})
    consul.put("/v1/acl/create", {"ID": "old-empty"})
    consul.put("/v1/acl/create", {"ID": "old-manager", "Type": "management"})
    method = {"Name": "J", "Type": "jwt", "MaxTokenTTL": "5m"}
    consul.put("/v1/acl/auth-method", {**method, "Config": {"JWTValidationPubKeys": [public]}})
    consul.put("/v1/acl/binding-rule", {"AuthMethod": "J", "BindType": "role", "BindName": "r"})
    for entry in ENTRIES:
        consul.put("/v1/config", entry)
    intentions = [intend(consul, source, "shop", "deny") for source in ("z", "*", "a", "m", "b")]
    query = {"Name": "q", "Token": "old", "Service": {"Service": "shop"}, "DNS": {"TTL": "5s"}}
    query = send(consul, "POST", "/v1/query", query)
    wait_until_equal(pair)
    assert all(is_valid(pair.lictor, each) for each in (token["SecretID"], "old", "old-manager"))

    consul.put(f"/v1/acl/policy/{policy['ID']}", {"Name": "p2", "Rules": 'operator = "deny"'})
    consul.put("/v1/acl/update", {"ID": "old", "Rules": 'key "a" { policy = "deny" }'})
    consul.put("/v1/acl/destroy/old-manager")
    for path in (
        f"acl/token/{token['AccessorID']}",
        "acl/auth-method/J",
        "config/service-router/shop",
        f"connect/intentions/{intentions[0]}",
        f"query/{query['ID']}",
    ):
        send(consul, "DELETE", f"/v1/{path}")
    wait_until_equal(pair)
    assert not any(is_valid(pair.lictor, each) for each in (token["SecretID"], "old-manager"))


def intend(consul, source, destination, action):
    names = {"SourceName": source, "DestinationName": destination, "SourceType": "consul"}
    return send(consul, "POST", "/v1/connect/intentions", {**names, "Action": action})["ID"]


def rotate_root(consul):
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    config = consul.get("/v1/connect/ca/configuration")["Config"] | {"PrivateKey": key.decode()}
    consul.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": config})


def leaf_of(agent, service):
    pem = agent.get(f"/v1/agent/connect/ca/leaf/{service}")["CertPEM"]
    return x509.load_pem_x509_certificate(pem.encode())


@pytest.mark.parametrize("plane", [Sidecar, pytest.param(Envoy, marks=pytest.mark.needs_envoy)])
def test_sidecars_of_both_sides_call_each_other_across_a_rotation(pair, plane, tmp_path):
    """Lictor's sidecar has a leaf of the new root, and Consul's begins with one of the old root."""
    consul, lictor = pair.consul, pair.lictor
    old, new = (f"{side}-{plane.__name__.lower()}" for side in ("old", "new"))
    ports = to_new, to_old = free_port(), free_port()
    with ExitStack() as stack:
        served = stack.enter_context(application())
        register(consul, old, served.port, upstreams={new: to_new})
        first = leaf_of(consul, old)
        roots = len(lictor.get("/v1/connect/ca/roots")["Roots"])
        rotate_root(consul)
        wait_until_equal(pair)
        wait_for("the root", lambda: len(lictor.get("/v1/agent/connect/ca/roots")["Roots"]) > roots)
        register(lictor, new, served.port, upstreams={old: to_old})
        second = leaf_of(lictor, new)
        assert second.issuer != first.issuer
        assert second.serial_number > first.serial_number + 2**40

        theirs = Sidecar(consul, [f"-sidecar-for={old}"], tmp_path, [consul_binary()], MANAGEMENT)
        ours = plane(lictor, [f"-sidecar-for={new}"], tmp_path, token=MANAGEMENT)
        stack.callback(theirs.launch().stop, seconds=SECONDS)
        stack.callback(ours.launch().stop, seconds=SECONDS)
        for name in (old, new):
            intend(consul, "*", name, "allow")
        wait_for("calls both ways", lambda: all(outcome(port) == b"ping" for port in ports))
        intend(consul, old, new, "deny")
        wait_for("the deny at Lictor", lambda: list(map(outcome, ports)) == [None, b"ping"])
        intend(consul, new, old, "deny")
        wait_for("the deny at Consul", lambda: outcome(to_old) is None)
