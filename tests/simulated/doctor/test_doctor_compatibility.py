"""The doctor on stored policies that a write would refuse."""

import pytest
from support.simulated_acl import MANAGED, READER, ROOT, grant, with_acls
from support.simulated_cluster import simulated

from lictor.registry.model.acl import ACLPolicy
from lictor.registry.model.commands.acl import SetPolicy


async def reported(cluster, code, token=""):
    checks = (await cluster.get("s0", "/v1/lictor/doctor", token=token))["Checks"]
    [check] = [each for each in checks if each["Code"] == code]
    return {each["Subject"] for each in check["Findings"]} or check["Status"]


@simulated(1, **MANAGED)
async def test_a_stored_policy_with_two_values_stays_valid_and_is_reported(cluster):
    assert await reported(cluster, "policy-repeats-key", ROOT) == "ok"
    rules = 'key "a" { policy = "deny" policy = "write" }'
    old = ACLPolicy(
        id=ROOT, name="old", description="", rules=rules, create_index=0, modify_index=0
    )
    await cluster.apply(SetPolicy(old, exists=False))
    body = {"Policies": [{"Name": "old"}]}
    token = (await cluster.call("s0", "PUT", "/v1/acl/token", body, token=ROOT))["SecretID"]
    assert await cluster.status("s0", "PUT", "/v1/kv/a", token=token) == 200
    assert await reported(cluster, "policy-repeats-key", ROOT) == {"old"}
    assert await reported(cluster, "policy-repeats-key", token) == "skipped"


@pytest.mark.parametrize("deny", ['key_prefx "secret/"', 'key_prefix "secret/*"'])
@with_acls(1)
async def test_a_deny_without_effect_is_refused_and_a_stored_one_is_reported(cluster, deny):
    rules = f'key_prefix "" {{ policy = "read" }} {deny} {{ policy = "deny" }}'
    policy = await cluster.manage("PUT", "/v1/acl/policy", {"Name": "new"})
    for path, body in (
        ("policy", {"Name": "other"}),
        (f"policy/{policy['ID']}", {"Name": "new"}),
    ):
        for name in ("s0", "c"):
            status, text = await cluster.request(
                name, "PUT", f"/v1/acl/{path}", body | {"Rules": rules}, token=ROOT
            )
            assert (status >= 400, b"key_pref" in text) == (True, True)
    assert await reported(cluster, "policy-deny-ineffective", ROOT) == "ok"
    await grant(cluster, READER, rules)
    assert await cluster.status("s0", "GET", "/v1/kv/secret/db", token=READER) == 404
    assert await reported(cluster, "policy-deny-ineffective", ROOT) == {"pa"}
