"""Credentials that the servers store are hidden from tokens that only read."""

from __future__ import annotations

from support.simulated_acl import ROOT, with_acls

from lictor.registry.model.acl import AuthMethod
from lictor.registry.model.commands.acl import SetAuthMethod


@with_acls(1)
async def test_only_a_writer_reads_the_credentials_of_an_auth_method(cluster):
    config = {"Host": "https://a:SECRET@k8s.example", "serviceAccountJWT": "SECRET", "CACert": "ca"}
    method = AuthMethod(name="k", type="kubernetes", config=config, create_index=0, modify_index=0)
    await cluster.apply(SetAuthMethod(method, ""))
    reader = await cluster.create_token('acl = "read"')
    for name in ("s0", "c"):
        whole = await cluster.call(name, "GET", "/v1/acl/auth-method/k", token=ROOT)
        shown = await cluster.call(name, "GET", "/v1/acl/auth-method/k", token=reader)
        assert whole["Config"] == config
        assert ("SECRET" in str(shown), shown["Config"]["CACert"]) == (False, "ca")
