"""py-consul against an agent with ACLs: what it makes must grant what it says."""

from __future__ import annotations

from uuid import uuid4

import jwt
import pytest
from consul.exceptions import ACLPermissionDenied, BadRequest, ConsulException
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support import processes
from support.polling import wait_for
from support.py_consul import client_of

FIRST = "11111111-0000-0000-0000-000000000001"
SETTINGS = '-hcl=acl { enabled = true default_policy = "deny" enable_token_persistence = true }'
KEY = ec.generate_private_key(ec.SECP256R1())
PUBLIC = KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
TRUSTING = {"JWTValidationPubKeys": [PUBLIC], "ClaimMappings": {"sub": "name"}}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = processes.lictor(tmp_path_factory.mktemp("acl"), arguments=[SETTINGS])
    agent.launch()
    try:
        wait_for("a leader", lambda: leads(agent), seconds=40.0)
        yield agent
    finally:
        agent.kill()


def leads(agent) -> bool:
    try:
        return bool(agent.request("GET", "/v1/status/leader").json())
    except OSError, ValueError:
        return False


@pytest.fixture(scope="module")
def client(agent):
    with client_of(agent) as anonymous:
        with pytest.raises(BadRequest, match="UUID"):
            anonymous.acl.bootstrap("guessable")
        assert anonymous.acl.bootstrap(FIRST)["SecretID"] == FIRST
    with client_of(agent, token=FIRST) as client:
        yield client


def writing(prefix: str) -> dict:
    return {"key_prefix": {prefix: {"policy": "write"}}}


def allowed(call, *arguments, **options) -> bool:
    try:
        return call(*arguments, **options)
    except ACLPermissionDenied:
        return False


def registers(client, token: dict, *names: str) -> list[str]:
    """Those of the services that ``token`` may register."""
    register = client.agent.service.register
    return [name for name in names if allowed(register, name, token=token["SecretID"])]


def test_acl_bootstrap_succeeds_once(client):
    assert client.acl.token.read_self()["Policies"][0]["Name"] == "global-management"
    with pytest.raises(ACLPermissionDenied, match="no longer allowed"):
        client.acl.bootstrap()


def test_a_policy_grants_its_latest_rules_until_it_is_deleted(client):
    id_ = client.acl.policy.create("keys", description="some", rules=writing("a/"))["ID"]
    secret = client.acl.token.create(policies_id=[id_])["SecretID"]

    def written():
        return [key for key in ("a/1", "b/1") if allowed(client.kv.put, key, "x", token=secret)]

    assert client.acl.policy.read(id_)["Description"] == "some"
    assert written() == ["a/1"]
    client.acl.policy.update(id_, "renamed", rules=writing("b/"))
    assert "renamed" in [policy["Name"] for policy in client.acl.policy.list()]
    assert written() == ["b/1"]
    assert client.acl.policy.delete(id_)
    assert written() == []


def test_a_token_is_read_replaced_cloned_and_deleted(client):
    accessor, secret = str(uuid4()), str(uuid4())
    made = client.acl.token.create(
        accessor_id=accessor, secret_id=secret, node_identities=["n:dc1"], expiration_ttl="1h"
    )
    assert made["ExpirationTime"] > made["CreateTime"]
    assert client.acl.token.read(accessor) == client.acl.token.read_self(token=secret) == made
    client.acl.token.update(accessor, service_identities=[{"ServiceName": "cart"}])
    clone = client.acl.token.clone(accessor, description="again")
    assert clone["Description"] == "again"
    assert client.acl.token.delete(accessor)
    assert registers(client, made, "cart") == []
    assert registers(client, clone, "cart", "db") == ["cart"]


def test_tokens_are_listed_by_service_identity(client):
    made = [
        client.acl.token.create(service_identities=[{"ServiceName": "shop"}]),
        client.acl.token.create(templated_policies=[{"builtin/service": {"Name": "shop"}}]),
    ]
    client.acl.token.create(templated_policies=[{"builtin/node": {"Name": "shop"}}])
    listed = client.acl.token.list(servicename="shop")
    assert {token["AccessorID"] for token in listed} == {token["AccessorID"] for token in made}


def test_a_role_grants_its_current_policies(client):
    role = client.acl.role.create("ci", service_identities=[{"ServiceName": "old"}])
    token = client.acl.token.create(roles_name=["ci"])
    assert client.acl.role.read(role["ID"]) == client.acl.role.read_by_name("ci") == role
    assert role in client.acl.role.list()
    assert registers(client, token, "old", "new") == ["old"]
    templated = [{"builtin/service": {"Name": "new"}}]
    changed = client.acl.role.update(role["ID"], "ci", templated_policies=templated)
    assert changed["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "new"}
    assert registers(client, token, "old", "new") == ["new"]
    assert client.acl.role.delete(role["ID"])
    assert client.acl.role.read(role["ID"]) is None
    assert registers(client, token, "old", "new") == []


def test_templated_policies_require_acl_read(client):
    listed = client.acl.templated_policy.list()
    assert client.acl.templated_policy.read("builtin/node") == listed["builtin/node"]
    shown = client.acl.templated_policy.preview("builtin/node", {"Name": "n7"})
    assert shown["Rules"] == listed["builtin/node"]["Template"].replace("{{.Name}}", "n7")
    secret = client.acl.token.create(templated_policies=[{"builtin/dns": {}}])["SecretID"]
    assert not allowed(client.acl.templated_policy.list, token=secret)
    assert not allowed(client.acl.templated_policy.read, "builtin/dns", token=secret)
    assert not allowed(client.acl.templated_policy.preview, "builtin/dns", token=secret)


def test_a_login_gets_the_bound_permissions_until_logout(client):
    acl, proof = (
        client.acl,
        jwt.encode({"sub": "web", "nbf": 1, "exp": 2**32}, jwt.Key.load(KEY, "ES256")),
    )
    acl.auth_method.create("ci", "jwt", config=TRUSTING)
    acl.auth_method.update("ci", "jwt", config=TRUSTING, max_token_ttl="1h")
    assert acl.auth_method.read("ci")["MaxTokenTTL"] == "1h0m0s"
    assert [method["Name"] for method in acl.auth_method.list()] == ["ci"]
    rule = acl.binding_rule.create("ci", "service", "${value.name}")
    assert acl.binding_rule.list(auth_method="ci") == [acl.binding_rule.read(rule["ID"])] == [rule]
    token = acl.login("ci", proof, meta={"job": "7"})
    assert registers(client, token, "web", "web-2") == ["web"]
    assert acl.logout(token["SecretID"])
    assert registers(client, token, "web") == []

    templated = (rule["ID"], "ci", "templated-policy", "builtin/service")
    with pytest.raises(ConsulException, match="unknown variable"):
        acl.binding_rule.update(*templated, bind_vars={"Name": "${value.none}"})
    with pytest.raises(ConsulException, match="name is required"):
        acl.binding_rule.update(*templated)
    acl.binding_rule.update(*templated, bind_vars={"Name": "${value.name}-2"})
    assert registers(client, acl.login("ci", proof), "web", "web-2") == ["web-2"]

    assert acl.binding_rule.delete(rule["ID"])
    assert not allowed(acl.login, "ci", proof)
    assert acl.auth_method.delete("ci")
    assert acl.auth_method.read("ci") is None


def test_the_tokens_of_the_agent_are_set(agent, client):
    secrets = [str(uuid4()) for _ in range(4)]
    assert client.agent.token.set_agent(secrets[0])
    assert client.agent.token.set_replication(secrets[1])
    assert client.agent.token.set_config_file_service_registration(secrets[2])
    assert client.agent.token.set_agent_recovery(secrets[3])
    kept = agent.data_dir / "acl-tokens.json"
    assert all(secret.encode() in kept.read_bytes() for secret in secrets)
    assert client.agent.metrics(token=secrets[3])["Gauges"]
    with client_of(agent) as anonymous:
        assert client.agent.token.set_default(FIRST)
        assert allowed(anonymous.kv.put, "open", "x")
        assert client.agent.token.set("default", "")
        assert not allowed(anonymous.kv.put, "open", "x")
