"""The web UI on the demo cluster with ACLs: logging in, the ACL pages, and a read-only token."""

from __future__ import annotations

import time

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from playwright.sync_api import expect
from support.browser import HOSTILE, new_tab
from support.demo_cluster import demo_cluster
from support.polling import wait_for

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

ROOT = "5f0c1b7e-3d52-4a8e-9c61-0a7b2d4e6f80"
READER = "8a1d2c3b-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
ACL = f"""-hcl=acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}
}}"""
READS = """
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
key_prefix "public/" { policy = "read" }
acl = "read"
"""


@pytest.fixture(scope="module")
def demo(context, tmp_path_factory):
    directory = tmp_path_factory.mktemp("demo")
    with demo_cluster(directory, mesh=False, arguments=[ACL], token=ROOT) as demo:
        demo.put("acl/policy", {"Name": "reads", "Description": HOSTILE, "Rules": READS})
        demo.put("acl/role", {"Name": "auditor", "Policies": [{"Name": "reads"}]})
        reader = {"SecretID": READER, "Description": "Reader", "Roles": [{"Name": "auditor"}]}
        demo.put("acl/token", reader)
        wait_for("history", lambda: demo.get("lictor/history")["Enabled"])
        demo.put("kv/public/note", b"a pin")
        demo.put("kv/public/note", b"a needle")
        demo.put("kv/private/note", b"another needle")
        demo.put("connect/intentions/exact?source=web&destination=api", {"Action": "allow"})
        demo.put("config", {"Kind": "service-defaults", "Name": "api"})
        yield demo


@pytest.fixture
def tab(context, demo):
    with new_tab(context, demo.url) as tab:
        yield tab
    assert [url for url in tab.requests if ROOT in url or READER in url] == []


def log_in(tab, secret, then):
    tab.open(f"login?next=/ui/dc1/{then}")
    tab.field("Token").fill(secret)
    tab.click("Log in")
    expect(tab.page).not_to_have_url(f"{tab.url}/ui/dc1/login?next=/ui/dc1/{then}")


def named(demo, path, field, name):
    return next((each for each in demo.get(path) if each[field] == name), None)


def test_without_a_token_each_page_says_to_log_in(tab):
    tab.open("services")
    tab.at("Log in")
    tab.page.get_by_role("link", name="Services").click()
    tab.shows("No services", "until you log in")
    tab.page.get_by_role("link", name="Servers").click()
    tab.shows("Access denied", "operator:read")
    tab.audit("denied")
    tab.click("Log in")
    tab.field("Token").fill("wrong")
    tab.click("Log in")
    tab.shows("no such token")
    tab.audit("login")
    tab.field("Token").fill(ROOT)
    tab.click("Log in")
    tab.shows("server-1", "leader")
    assert tab.page.evaluate("[localStorage.length, document.cookie]") == [0, ""]
    tab.page.get_by_title("Your token").click()
    tab.click("Log out")
    tab.at("Log in")
    assert tab.page.evaluate("sessionStorage.length") == 0


def test_an_auth_method_logs_in_and_logging_out_deletes_its_token(tab, demo):
    key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    public = key.public_key().public_bytes(*form).decode()
    config = {"JWTValidationPubKeys": [public], "JWTSupportedAlgs": ["ES256"]}
    demo.put("acl/auth-method", {"Name": "sso", "Type": "jwt", "Config": config})
    demo.put("acl/binding-rule", {"AuthMethod": "sso", "BindType": "role", "BindName": "auditor"})
    tab.open("login")
    tab.field("Auth method").fill("sso")
    now = int(time.time())  # noqa: TID251
    claims = {"sub": "someone", "iat": now, "exp": now + 600}
    tab.field("Bearer token").fill(jwt.encode(claims, jwt.Key.load(key, "ES256")))
    tab.click("Log in with auth method")
    tab.shows("api")
    assert len(demo.get("acl/tokens?authmethod=sso")) == 1
    tab.page.get_by_title("Your token").click()
    tab.click("Log out")
    tab.at("Log in")
    assert demo.get("acl/tokens?authmethod=sso") == []


def test_a_read_only_token_sees_its_part_and_changes_nothing(tab, demo):
    log_in(tab, READER, "kv/")
    tab.shows("public/")
    tab.lacks("private/")
    tab.search("needle")
    tab.shows("public/note", "1 match")
    reader = named(demo, "acl/tokens", "Description", "Reader")["AccessorID"]
    for path, text, needs in (
        ("kv/public/note/edit", "a needle", "key"),
        ("intentions/exact?source=web&destination=api", "Precedence", "intention"),
        ("config/service-defaults/api", "modify index", "service"),
        (f"acls/tokens/{reader}", "Hidden: needs acl:write", "acl"),
    ):
        tab.open(path)
        tab.shows(text, f"Read-only: needs {needs}:write")
        tab.lacks("Delete")
    tab.open("kv/public/note/edit?history")
    tab.shows("Access denied", "key:write")
    tab.lacks("a pin")
    tab.open("audit")
    tab.shows("Access denied")
    tab.open("kv/private/note/edit")
    tab.shows("Access denied", "key:read")
    tab.open("kv/public/note/edit?edit")
    tab.field("Value").fill("changed")
    tab.click("Save")
    tab.shows("Your token may not make this change")
    expect(tab.field("Value")).to_have_value("changed")
    assert demo.call("GET", "kv/public/note?raw") == b"a needle"


def test_a_policy_is_created_edited_and_deleted(tab, demo):
    log_in(tab, ROOT, "acls/policies")
    tab.shows("global-management", HOSTILE)
    tab.audit("policies")
    tab.click("Create")
    tab.field("Name").fill("deploy")
    tab.field("Rules").fill('key_prefix "a/" { policy = "nonsense" }')
    tab.click("Save")
    expect(tab.main.get_by_role("alert")).to_be_visible()
    tab.field("Rules").fill('key_prefix "a/" { policy = "read" }')
    tab.audit("policy-edit")
    tab.click("Save")
    tab.at("deploy")
    tab.click("Edit")
    tab.field("Rules").fill('key_prefix "b/" { policy = "read" }')
    tab.run_command(ROOT)
    tab.field("Rules").fill('key_prefix "c/" { policy = "read" }')
    tab.click("Save")
    expect(tab.main.locator("del")).to_contain_text('"b/"')
    tab.click("Replace the stored version")
    tab.confirm("Save anyway")
    tab.at("deploy")
    assert '"c/"' in demo.get("acl/policy/name/deploy")["Rules"]
    tab.click("Delete")
    tab.confirm("Delete")
    tab.at("Access control")
    assert named(demo, "acl/policies", "Name", "deploy") is None


def test_a_role_is_created_edited_and_deleted(tab, demo):
    log_in(tab, ROOT, "acls/roles")
    tab.click("Create")
    tab.field("Name").fill("oncall")
    tab.field("reads").check()
    tab.click("Save")
    tab.at("oncall")
    tab.click("Edit")
    tab.field("reads").uncheck()
    tab.field("Service identities").fill("web api:dc1,dc2")
    tab.click("Save")
    tab.confirm("Save anyway")
    tab.shows("service: api")
    role = demo.get("acl/role/name/oncall")
    assert not role.get("Policies")
    assert {"ServiceName": "api", "Datacenters": ["dc1", "dc2"]} in role["ServiceIdentities"]
    tab.click("Delete")
    tab.confirm("Delete")
    tab.shows("1 role")


def test_a_token_is_created_edited_and_deleted(tab, demo):
    log_in(tab, ROOT, "acls")
    tab.shows("role: auditor")
    tab.audit("tokens")
    tab.click("Create")
    tab.field("Description").fill(HOSTILE)
    tab.field("Expires after").fill("1h")
    tab.field("auditor").check()
    tab.audit("token-edit")
    tab.click("Save")
    tab.at(HOSTILE)
    path = f"acl/token/{named(demo, 'acl/tokens', 'Description', HOSTILE)['AccessorID']}"
    created = demo.get(path)
    expect(tab.main.get_by_text(created["SecretID"])).to_be_hidden()
    tab.main.get_by_text("Show").click()
    expect(tab.main.get_by_text(created["SecretID"])).to_be_visible()
    tab.audit("token")
    tab.click("Edit")
    tab.field("Node identities").fill("client-1")
    tab.click("Save")
    tab.shows("node: client-1", "role: auditor")
    for field in ("SecretID", "ExpirationTime"):
        assert demo.get(path)[field] == created[field]
    tab.click("Edit")
    tab.field("auditor").uncheck()
    tab.run_command(ROOT)
    assert not demo.get(path).get("Roles")
    tab.click("Cancel")
    tab.confirm("Discard")
    tab.click("Delete")
    tab.confirm("Delete")
    tab.at("Access control")
    assert named(demo, "acl/tokens", "Description", HOSTILE) is None
