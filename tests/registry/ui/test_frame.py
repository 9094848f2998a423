"""What every page of the web UI shares: the identity, the heartbeat, times and errors."""

from __future__ import annotations

import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from playwright.sync_api import expect
from support.browser import WIDE, new_tab
from support.jwt_issuer import Issuer
from support.polling import wait_for
from support.ui_site import ROOT, TEAM, log_in, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

EXACT = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d")
COUNT_REQUESTS = """() => {
  const original = fetch;
  window.sent = 0;
  window.fetch = (...request) => (window.sent++, original(...request));
}"""
SET_HIDDEN = """(value) => {
  Object.defineProperty(document, "hidden", { value, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
  return [document.body.className, document.querySelector(".banner").textContent];
}"""


@pytest.fixture
def browser(context):
    """A profile with storage and a clock of its own."""
    profile = context.browser.new_context(viewport=WIDE)
    yield profile
    profile.close()


@pytest.fixture
def fresh(browser, api):
    with new_tab(browser, api.agent.url) as tab:
        yield tab


def new_token(api, description):
    return api("PUT", "acl/token", {"Description": description, "Policies": [{"Name": "pay"}]})


def stay_logged_in(tab, secret):
    tab.open("login")
    tab.main.get_by_label("Stay logged in").check()
    tab.field("Token").fill(secret)
    tab.click("Log in")
    tab.at("Services")


def test_a_tab_follows_the_logins_of_another_and_the_end_of_its_token(fresh, browser, api):
    api.put("note", "for the team")
    api("PUT", "kv/private", b"for admins")
    account = fresh.page.locator(".account")
    stay_logged_in(fresh, ROOT)
    fresh.go("kv/private/edit")
    fresh.shows("for admins")
    token = new_token(api, "Brief")
    with new_tab(browser, fresh.url) as other:
        stay_logged_in(other, TEAM)
        expect(account).to_have_text("Payments team")
        fresh.shows("Access denied")
        other.go("login")
        other.click("Log out")
        expect(account).to_have_text("Log in")
        stay_logged_in(other, token["SecretID"])
    fresh.go("kv/teams/pay/note/edit")
    expect(account).to_have_text("Brief")
    api("DELETE", f"acl/token/{token['AccessorID']}")
    expect(account).to_have_text("Token not found")
    fresh.shows("Token not found", "Read-only")
    look_at(fresh, "deleted-token")


def test_a_missing_record_is_not_blamed_on_the_token(operator):
    operator.go("acls/tokens/00000000-0000-4000-8000-00000000dead")
    expect(operator.main.locator(".state")).to_be_visible()
    operator.lacks("Token not found")


@pytest.fixture
def provider():
    """An identity provider, and the URL of its keys."""
    issuer = Issuer()

    class Keys(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(issuer.jwks.encode())

    with HTTPServer(("127.0.0.1", 0), Keys) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield issuer, f"http://127.0.0.1:{server.server_port}/keys"
        server.shutdown()


def test_a_login_is_checked_with_the_keys_of_a_provider(fresh, api, provider):
    issuer, url = provider
    config = {"JWKSURL": url, "JWTSupportedAlgs": ["ES256"], "BoundIssuer": issuer.name}
    api("PUT", "acl/auth-method", {"Name": "staff", "Type": "jwt", "Config": config})
    api("PUT", "acl/binding-rule", {"AuthMethod": "staff", "BindType": "policy", "BindName": "pay"})
    api.put("welcome", "hello")
    fresh.open("login?next=/ui/dc1/kv/teams/pay/welcome/edit")
    for method, bearer in (
        ("staff", Issuer().token(sub="ada", iat=1)),
        ("staff", issuer.token(sub="ada", iat=1, exp=2)),
        ("other", issuer.token(sub="ada", iat=1)),
    ):
        fresh.field("Auth method").fill(method)
        fresh.field("Bearer token").fill(bearer)
        with fresh.page.expect_response("**/acl/login"):
            fresh.click("Log in with auth method")
        expect(fresh.main.locator("[aria-disabled]")).to_have_count(0)
        expect(fresh.main.get_by_role("alert")).to_have_text(re.compile(r"^Not logged in\. .*\.$"))
        fresh.lacks("write access")
    fresh.field("Auth method").fill("staff")
    fresh.click("Log in with auth method")
    fresh.shows("hello")
    fresh.page.get_by_title("Your token").click()
    fresh.shows("pay")
    fresh.click("Log out")
    fresh.at("Log in")
    assert api("GET", "acl/tokens?authmethod=staff") == []


def test_a_deleted_token_is_named_only_to_an_auditor(api, operator, team):
    token = new_token(api, "Former deploy bot")
    api.put("release", "1", token["SecretID"])
    api("DELETE", f"acl/token/{token['AccessorID']}")
    for tab in (operator, team):
        tab.go("kv/teams/pay/release/edit")
        tab.click("History")
        expect(tab.main.locator("time")).to_contain_text(EXACT)
    operator.shows("Former deploy bot (deleted)")
    look_at(operator, "history-times")
    team.shows(token["AccessorID"][:8])
    team.lacks("Former deploy bot")
    operator.go("audit?filter=teams/pay/release")
    operator.shows("Former deploy bot")
    expect(operator.main.locator("time")).to_contain_text(EXACT)
    look_at(operator, "audit-times")


def test_times_age_and_a_sleep_is_not_blamed_on_the_agent(fresh, api):
    page = fresh.page
    page.clock.install()
    fresh.open("login?next=/ui/dc1/audit")
    log_in(fresh, ROOT)
    fresh.shows("just now")

    page.evaluate(SET_HIDDEN, True)
    page.clock.fast_forward("02:00:00")
    page.wait_for_timeout(1000)  # a heartbeat may still be under way
    page.clock.fast_forward("01:00")
    page.evaluate(COUNT_REQUESTS)
    page.clock.run_for(30_000)
    assert page.evaluate("sent") == 0
    assert page.evaluate(SET_HIDDEN, False) == ["stale", ""]
    expect(page.locator(".stale")).to_have_count(0)
    fresh.shows("2 hours ago")
    page.clock.fast_forward("01:00:00")
    fresh.shows("3 hours ago")


def test_a_slow_write_lasts_while_the_agent_responds_to_other_requests(fresh, api):
    page, held = fresh.page, []
    page.clock.install()
    api.put("slow", "before")
    fresh.open("login?next=/ui/dc1/kv/teams/pay/slow/edit")
    log_in(fresh, TEAM)
    fresh.click("Edit")
    fresh.field("Value").fill("after")
    page.route("**/kv/teams/pay/slow?cas=*", lambda route: held.append(route))
    page.route("**/status/leader", lambda route: None)  # as at a client agent with slow servers
    fresh.click("Save")
    for _ in range(30):
        page.clock.run_for(1000)
        page.wait_for_timeout(100)
    wait_for("the write", lambda: page.title() and held)[0].continue_()
    expect(page.locator(".toast")).to_contain_text("Saved")
    assert api.value("slow") == "after"


@pytest.mark.parametrize(
    ("code", "body", "shown"),
    [
        ("refused", "rpc error making call: web has no port", "^[A-Z][^:]*: web has no port\\.$"),
        ("no-leader", "rpc error making call: No cluster leader", "nothing was changed"),
        ("unavailable", "rpc error making call: the connection closed", "may or may not"),
    ],
)
def test_the_error_of_a_write_is_a_sentence(tab, api, code, body, shown):
    api.put("errors", "before")
    tab.go("kv/teams/pay/errors/edit")
    tab.click("Edit")
    failure = {"status": 500, "headers": {"X-Lictor-Error": code}, "body": body}
    tab.page.route("**/errors?cas=*", lambda route: route.fulfill(**failure))
    tab.click("Save")
    expect(tab.main.get_by_role("alert")).to_have_text(re.compile(shown))
    tab.lacks("rpc error")


def test_data_whose_read_fails_is_not_green(operator):
    operator.go("servers")
    healthy = operator.main.locator(".text-good")
    expect(healthy).to_have_text("Healthy")
    green = healthy.evaluate("(element) => getComputedStyle(element).color")
    failure = {"status": 500, "headers": {"X-Lictor-Error": "unavailable"}}
    failure["body"] = "rpc error: no server is reachable"
    operator.page.route("**/autopilot/state", lambda route: route.fulfill(**failure))
    operator.shows("out of date: no server is reachable.")
    expect(healthy).not_to_have_css("color", green)
    operator.page.unroute("**/autopilot/state")
    expect(healthy).to_have_css("color", green)
