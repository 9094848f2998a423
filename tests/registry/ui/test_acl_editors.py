"""The editors of tokens, policies and roles show the agent's verdict, and the true result."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect
from support.ui_site import logged_in, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

UNKNOWN = "eeeeeeee-0000-4000-8000-000000000000"
MANAGES = {"Policies": [{"Name": "global-management"}]}
READ = 'key "a" { policy = "read" }'


@pytest.fixture
def admin(operator):
    operator.page.bring_to_front()
    yield operator
    operator.page.unroute_all(behavior="ignoreErrors")
    operator.go("no-such-page")
    if operator.dialog.get_by_role("button", name="Discard").count():
        operator.confirm("Discard")
    assert operator.problems == []


def refusal(tab):
    return tab.page.locator("[data-level=refusal]")


def lose_next_response(tab, pattern):
    def lose(route):
        if route.request.method != "PUT":
            return route.fallback()
        route.fetch()
        route.abort()
        return tab.page.unroute(pattern)

    tab.page.route(pattern, lose)


def test_a_misspelled_deny_is_refused(admin, api):
    admin.open("acls/policies/create")
    admin.field("Name").fill("misspelled")
    admin.field("Rules").fill('key-prefix "shop/payments/" { policy = "deny" }')
    admin.click("Save")
    expect(refusal(admin)).to_contain_text("key-prefix")
    look_at(admin, "acl-policy-refused")
    assert api("GET", "acl/policy/name/misspelled") is None


def test_the_last_manager_keeps_its_policy_and_cannot_be_deleted(admin, api):
    path = f"acls/tokens/{api('GET', 'acl/token/self')['AccessorID']}"
    admin.open(path)
    admin.click("Delete")
    expect(refusal(admin)).to_be_visible()
    look_at(admin, "acl-delete-refused")
    admin.confirm("Close")
    admin.click("Edit")
    admin.field("global-management").uncheck()
    admin.click("Save")
    expect(refusal(admin)).to_contain_text("manage ACLs")
    assert api("GET", "acl/token/self")["Policies"]


@pytest.mark.parametrize("verb", ["Save", "Delete"])
def test_giving_up_access_is_warned_of_and_reported_as_done(context, proxy, api, verb):
    role = api("PUT", "acl/role", {"Name": f"admins-{verb}"} | MANAGES)
    token = api("PUT", "acl/token", {"Roles": [{"ID": role["ID"]}]})
    for tab in logged_in(context, proxy, token["SecretID"]):
        if verb == "Save":
            tab.go(f"acls/tokens/{token['AccessorID']}?edit")
            tab.field(role["Name"]).uncheck()
        else:
            tab.go(f"acls/roles/{role['ID']}")
        tab.click(verb)
        expect(tab.dialog).to_contain_text("own token")
        look_at(tab, f"acl-warning-{verb}")
        tab.confirm(f"{verb} anyway")
        tab.shows("Saved the token" if verb == "Save" else "Deleted the role", "no longer")
        expect(tab.dialog).to_have_count(0)
        expect(tab.main.get_by_role("button")).to_have_count(0)
        look_at(tab, f"acl-access-given-up-{verb}")
    assert not api("GET", f"acl/token/{token['AccessorID']}").get("Roles")


def test_only_the_labelled_button_replaces_another_version(admin, api):
    policy = api("PUT", "acl/policy", {"Name": "contested", "Rules": READ})
    path = f"acl/policy/{policy['ID']}"
    admin.open(f"acls/policies/{policy['ID']}?edit")
    admin.field("Description").fill("mine")
    api("PUT", path, policy | {"Description": "theirs"})
    for _ in range(2):
        with admin.page.expect_response(f"**/v1/{path}"):
            admin.field("Description").press("Enter")
        expect(admin.main.locator("del")).to_contain_text("theirs")
    look_at(admin, "acl-conflict")
    api("PUT", path, policy | {"Description": "newer"})
    admin.click("Replace the stored version")
    expect(admin.main.locator("del")).to_contain_text("newer")
    assert api("GET", path)["Description"] == "newer"
    api("DELETE", path)
    admin.click("Replace the stored version")
    admin.click("Create it again")
    admin.at("contested")
    assert api("GET", "acl/policy/name/contested")["Description"] == "mine"


@pytest.mark.parametrize("kind", ["tokens", "roles"])
def test_saving_again_after_a_lost_response_writes_nothing_more(admin, api, kind):
    def stored(text):
        return [each for each in api("GET", f"acl/{kind}") if each["Description"] == text]

    admin.open(f"acls/{kind}/create")
    admin.field("pay").check()
    if kind == "roles":
        admin.field("Name").fill("once")
    for text in ("created once", "updated once"):
        admin.field("Description").fill(text)
        lose_next_response(admin, "**/v1/acl/**")
        admin.click("Save")
        admin.shows("may or may not")
        [first] = stored(text)
        admin.click("Save")
        admin.at("once" if kind == "roles" else text)
        assert stored(text) == [first]
        admin.click("Edit")


def test_a_deleted_record_is_reported_as_missing(admin):
    for kind in ("tokens", "policies", "roles"):
        for query in ("?edit", ""):
            admin.go("no-such-page")
            admin.go(f"acls/{kind}/{UNKNOWN}{query}")
            admin.shows("Not found", "deleted")
            admin.lacks("Log in")
            expect(admin.main.get_by_role("button")).to_have_count(0)
    look_at(admin, "acl-missing")


def test_enter_in_a_filter_only_filters(admin, api):
    for number in range(9):
        api("PUT", "acl/policy", {"Name": f"many-{number}", "Rules": READ})
    admin.open("acls/tokens/create")
    admin.field("many-1").check()
    admin.requests.clear()
    admin.field("Filter policies").fill("many-3")
    admin.field("Filter policies").press("Enter")
    expect(admin.field("many-2")).to_be_hidden()
    look_at(admin, "acl-filter")
    assert not [url for url in admin.requests if "dry-run" in url]


def test_a_reader_is_offered_no_write(context, proxy, api, admin):
    policy = api("PUT", "acl/policy", {"Name": "reads-acls", "Rules": 'acl = "read"'})
    token = api("PUT", "acl/token", {"Policies": [{"ID": policy["ID"]}]})
    admin.open("acls/policies/00000000-0000-0000-0000-000000000001")
    admin.shows("Edit")
    admin.lacks("Delete")
    for tab in logged_in(context, proxy, token["SecretID"]):
        tab.go("acls/policies")
        tab.shows("Read-only: needs acl:write")
        tab.lacks("Create")
        look_at(tab, "acl-read-only")
        for path in ("acls/roles/create", f"acls/policies/{policy['ID']}?edit"):
            tab.go(path)
            tab.shows("Access denied", "acl:write")
            tab.lacks("Save")
