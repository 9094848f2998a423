"""A new binding rule must heed Kubernetes namespaces, and the doctor names older rules."""

import trustme
from support.cases.acl_login_cases import PEM, whole
from support.shells import words_of
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.acl.auth.binding_rules import rule_problem
from lictor.registry.http.api.acl import auth_methods

NAME, SPACE = "serviceaccount.name", "serviceaccount.namespace"
OPEN = [
    "",
    f"{NAME} == web",
    f"{SPACE} != default",
    f"not {SPACE} == shop",
    f"{SPACE} == shop or {NAME} == `web`",
    f"not ({SPACE} != shop and {NAME} != web)",
]
BOUND = [
    f"{SPACE} == shop",
    f'{NAME} == web and {SPACE} matches "^shop$"',
    f"{SPACE} == shop or {SPACE} == bank",
    f"not ({SPACE} != shop or {NAME} != web)",
    'serviceaccount.uid == "1"',
    f'{SPACE} matches ".*"',
]


@simulated(1, **MANAGED)
async def test_a_rule_is_reported_until_it_binds_a_namespace(cluster, monkeypatch):
    async def put(path, **body):
        return await cluster.call("s0", "PUT", f"/v1/acl/{path}", body, token=ROOT)

    async def bind(name, selector="", method="k8s", path="binding-rule"):
        rule = {"AuthMethod": method, "BindType": "service", "BindName": name}
        return (await put(path, Selector=selector, **rule))["ID"]

    async def check(token=ROOT):
        checks = (await cluster.get("s0", "/v1/lictor/doctor", token=token))["Checks"]
        return next(it for it in checks if it["Code"] == "binding-rule-any-namespace")

    authority = trustme.CA().cert_pem.bytes().decode()
    config = {"Host": "https://127.0.0.1:1", "CACert": authority, "ServiceAccountJWT": whole()}
    await put("auth-method", Name="k8s", Type="kubernetes", Config=config)
    await put("auth-method", Name="ci", Type="jwt", Config={"JWTValidationPubKeys": [PEM]})
    await bind("job", method="ci")
    await bind(f"${{{SPACE}}}_${{{NAME}}}")
    for selector in BOUND:
        await bind(f"${{{NAME}}}", selector)
    for selector in OPEN:
        rule = {"AuthMethod": "k8s", "BindType": "service", "BindName": "a", "Selector": selector}
        assert await cluster.status("s0", "PUT", "/v1/acl/binding-rule", rule, token=ROOT) >= 400
    with monkeypatch.context() as older_release:
        older_release.setattr(auth_methods, "new_rule_problem", rule_problem)
        expected = {f"binding-rule/{await bind(f'${{{NAME}}}', selector)}" for selector in OPEN}
    found = (await check())["Findings"]
    assert {each["Subject"] for each in found} == expected
    assert (await check((await put("token"))["SecretID"]))["Status"] == "skipped"

    for *_, id_, selector in words_of(each["Fix"].split("`")[1] for each in found):
        path = f"binding-rule/{id_.removeprefix('-id=')}"
        await bind("web", selector.removeprefix("-selector="), path=path)
    assert (await check())["Status"] == "ok"
