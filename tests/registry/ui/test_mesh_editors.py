"""The editors of config entries and intentions: conflicts, permissions, and the keyboard alone."""

from __future__ import annotations

import json

import pytest
from playwright.sync_api import expect
from support.browser import NARROW, WIDE, new_tab
from support.ui_site import log_in, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

MAX_TAB_STOPS = 80


def timeout_of(api, name):
    return api("GET", f"config/service-resolver/{name}")["ConnectTimeout"]


def resolver(name, timeout):
    return {"Kind": "service-resolver", "Name": name, "ConnectTimeout": timeout}


@pytest.mark.parametrize("page", ["config/service-resolver/cache?edit", "config/create"])
def test_only_a_labelled_action_replaces_an_entry_that_the_user_has_not_seen(tab, api, page):
    api("PUT", "config", resolver("cache", "1s"))
    tab.open(page)
    tab.field("Entry as JSON").fill(json.dumps(resolver("cache", "3s")))
    api("PUT", "config", resolver("cache", "2s"))
    tab.page.set_viewport_size(NARROW | {"height": 400})
    for _ in range(2):
        with tab.page.expect_response("**/dry-run"):
            tab.main.get_by_role("button", name="Save", exact=True).press("Enter")
        expect(tab.main.get_by_role("alert")).to_be_in_viewport()
    assert timeout_of(api, "cache") == "2s"
    tab.page.set_viewport_size(WIDE)
    look_at(tab, "entry-conflict")
    api("PUT", "config", resolver("cache", "4s"))
    tab.click("Replace the stored version")
    expect(tab.main.locator("del")).to_contain_text("4s")
    tab.click("Replace the stored version")
    tab.shows("modify index")
    assert timeout_of(api, "cache") == "3s"


def test_a_changed_name_is_pointed_out_before_it_makes_a_second_entry(tab, api):
    api("PUT", "config", resolver("first", "1s"))
    tab.open("config/service-resolver/first?edit")
    tab.field("Entry as JSON").fill(json.dumps(resolver("second", "1s")))
    expect(tab.main.get_by_role("status")).to_contain_text("second")
    look_at(tab, "entry-renamed")
    tab.field("Entry as JSON").fill(json.dumps(resolver("First", "1s")))
    expect(tab.main.get_by_role("status")).to_have_count(0)


def is_allowed(api, method, path):
    query = f"source=web&destination=shop&method={method}&path={path}"
    return api("GET", f"lictor/intentions/explain?{query}")["Allowed"]


@pytest.mark.parametrize(
    ("decision", "others"), [("allow", "deny"), ("deny", "allow"), ("deny", "deny")]
)
def test_the_last_row_decides_all_other_requests(tab, api, decision, others):
    api("PUT", "config", {"Kind": "service-defaults", "Name": "shop", "Protocol": "http"})
    sources = [{"Name": "*", "Action": "deny"}]
    api("PUT", "config", {"Kind": "service-intentions", "Name": "shop", "Sources": sources})
    tab.open("intentions/create?source=web&destination=shop")
    tab.field("Decide by HTTP request").check()
    tab.field("Decision").select_option(decision)
    tab.field("Methods").fill("GET")
    tab.field("All other requests").select_option(others)
    look_at(tab, "intention-permissions")
    tab.click("Review")
    tab.dialog.locator("[type=submit]").click()
    tab.shows("Precedence")
    verdicts = [is_allowed(api, method, "/a") for method in ("GET", "POST")]
    assert verdicts == [decision == "allow", others == "allow"]
    tab.click("Edit")
    expect(tab.field("Decision")).to_have_value(decision)
    expect(tab.field("All other requests")).to_have_value(others)


def test_a_deny_of_any_request_is_accepted(tab, api):
    tab.open("intentions/create?source=web&destination=vault")
    tab.field("Decide by HTTP request").check()
    tab.field("Decision").select_option("deny")
    tab.field("Path").fill("")
    tab.click("Review")
    tab.dialog.locator("[type=submit]").click()
    tab.shows("Precedence")
    [permission] = api("GET", "config/service-intentions/vault")["Sources"][0]["Permissions"]
    assert permission["Action"] == "deny"


def test_a_failed_dry_run_does_not_hold_up_a_deny(tab, api):
    tab.page.route("**/dry-run", lambda route: route.fulfill(status=429, body="too busy"))
    tab.open("intentions/create?source=web&destination=safe")
    tab.field("Deny").check()
    tab.click("Review")
    expect(tab.dialog.locator("[data-level=warning]")).to_contain_text("too busy")
    tab.confirm("Save anyway")
    tab.shows("Precedence")
    assert api("GET", "config/service-intentions/safe")["Sources"][0]["Action"] == "deny"


def test_what_a_token_may_not_do_is_not_offered(context, proxy, api):
    rules = """
    node_prefix "" { policy = "read" }
    service_prefix "" { policy = "read" }
    service "mine" { policy = "write" }
    key_prefix "" { policy = "write" }
    key_prefix "top/secret/" { policy = "deny" }
    """
    api("PUT", "acl/policy", {"Name": "narrow", "Rules": rules})
    secret = api("PUT", "acl/token", {"Policies": [{"Name": "narrow"}]})["SecretID"]
    api("PUT", "kv/top/a", b"1")
    api("PUT", "connect/intentions/exact?source=mine&destination=theirs", {"Action": "deny"})
    api.register("rack", {"Service": "mine"})
    for target in ({"Node": "rack"}, {"ServiceName": "mine"}):
        api("PUT", "lictor/maintenance", target | {"Force": True})
    with new_tab(context, f"{proxy}/consul") as tab:
        tab.open("services")
        log_in(tab, secret)
        tab.go("maintenance")
        expect(tab.main.locator("tr", has_text="All of mine").get_by_role("button")).to_be_visible()
        expect(tab.main.locator("tr", has_text="Node rack")).to_be_visible()
        expect(tab.main.get_by_role("button", name="End", exact=True)).to_have_count(1)
        tab.go("kv/top/")
        tab.click("Delete folder")
        expect(tab.dialog.get_by_role("button")).to_have_text(["Close"])
        tab.confirm("Close")
        tab.go("intentions/create?source=mine&destination=theirs")
        tab.click("Review")
        expect(tab.dialog.locator("[data-level=refusal]")).to_be_visible()


def tab_to(tab, target):
    """Press Tab until ``target`` has the focus, which must then be visible."""
    expect(target).to_be_visible()
    for _ in range(MAX_TAB_STOPS):
        if target.evaluate("(it) => it === document.activeElement"):
            assert target.evaluate("(it) => getComputedStyle(it).outlineStyle") != "none"
            return
        tab.page.keyboard.press("Tab")
    pytest.fail(f"the key Tab does not reach {target}")


def press(tab, name, role="button"):
    scope = tab.dialog if tab.dialog.count() else tab.main
    tab_to(tab, scope.get_by_role(role, name=name).first)
    tab.page.keyboard.press("Enter")


def test_the_keyboard_alone_creates_and_deletes_an_intention_and_a_key(tab, api):
    keyboard = tab.page.keyboard
    tab.open("services")
    tab.at("Services")
    keyboard.type("gi")
    tab.at("Intentions")
    press(tab, "Create", "link")
    for label, name in (("Source", " report "), ("Destination", "ledger ")):
        tab_to(tab, tab.field(label))
        keyboard.type(name)
    tab_to(tab, tab.field("Allow"))
    keyboard.press("ArrowDown")
    keyboard.press("Enter")
    expect(tab.dialog).to_be_visible()
    keyboard.press("Escape")
    expect(tab.field("Deny")).to_be_focused()
    keyboard.press("Enter")
    expect(tab.dialog).to_be_visible()
    press(tab, "Save")
    tab.at("report → ledger")
    created = api("GET", "connect/intentions/exact?source=report&destination=ledger")
    assert created["Action"] == "deny"
    expect(tab.main.locator("time")).to_have_count(1)
    press(tab, "Delete")
    expect(tab.dialog).to_be_visible()
    press(tab, "Delete")
    tab.at("Intentions")
    assert api("GET", "config/service-intentions/ledger") is None

    tab.open("kv/teams/pay/")
    press(tab, "Create", "link")
    tab_to(tab, tab.main.get_by_role("textbox").first)
    keyboard.press("End")
    keyboard.type("typed")
    tab_to(tab, tab.main.locator("textarea"))
    keyboard.type("by hand")
    press(tab, "Save")
    tab.shows("Modify index")
    assert api.value("typed") == "by hand"
    press(tab, "Delete")
    expect(tab.dialog).to_be_visible()
    press(tab, "Delete")
    expect(tab.dialog).to_have_count(0)
    assert api.value("typed") is None
