"""The tabs DNS and Intentions, and the page Explain, for a team under default deny."""

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect
from support.ui_site import look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

GET_ROOT = {"Action": "allow", "HTTP": {"PathExact": "/", "Methods": ["GET"]}}


@pytest.fixture(scope="module", autouse=True)
def services(api):
    for name in ("web", "api", "shop.v2"):
        api.register("n", {"Service": name, "Port": 80})
    api("PUT", "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    for name in ("web", "api"):
        proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": name}}
        api.register("n", {"Service": f"{name}-sidecar-proxy"} | proxy)


@pytest.fixture
def intend(api):
    names = set()

    def write(destination, *sources):
        names.add(destination)
        api(
            "PUT", "config", {"Kind": "service-intentions", "Name": destination, "Sources": sources}
        )

    yield write
    for name in names:
        api("DELETE", f"config/service-intentions/{name}")


def fact(tab, name):
    return tab.main.locator(f"dt:text-is('{name}') + dd")


def test_the_tab_dns_names_the_missing_token_and_then_the_dot(tab, api):
    tab.open("services/web/dns")
    expect(fact(tab, "Reason")).to_contain_text("no DNS token")
    expect(fact(tab, "Fix")).to_contain_text("set-agent-token dns")
    look_at(tab, "dns-without-token")
    token = api("PUT", "acl/token", {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})
    api("PUT", "agent/token/dns", {"Token": token["SecretID"]})
    tab.go("services/shop.v2/dns")
    expect(fact(tab, "Reason")).to_contain_text(re.compile("shop.v2.*dot"))
    tab.go("services/web/dns")
    tab.shows("answered")
    tab.lacks(token["SecretID"])


def test_the_tab_intentions_has_the_wildcards_of_both_directions(tab, intend):
    tab.open("services/api/intentions")
    tab.shows("No intentions")
    expect(fact(tab, "Other inbound calls")).to_contain_text(re.compile("deny.*default"))
    intend("*", {"Name": "report", "Action": "deny"})
    intend("api", {"Name": "*", "Action": "allow"})
    intend("mail", {"Name": "blog", "Action": "deny"})
    tab.shows("report → All services (*)", "All services (*) → api")
    expect(fact(tab, "Other inbound calls")).to_contain_text(re.compile("allow.*→ api"))
    look_at(tab, "service-intentions")
    tab.go("services/web/intentions")
    expect(fact(tab, "Other inbound calls")).to_contain_text(re.compile("deny.*default"))
    rows = tab.main.locator("tbody tr")
    expect(rows).to_have_text([re.compile("→ api.*Outbound"), re.compile("report →.*Inbound")])


def test_explain_on_an_intention_with_permissions_explains_a_request(tab, intend):
    intend("api", {"Name": "web", "Permissions": [GET_ROOT]})
    tab.open("intentions/exact?source=web&destination=api")
    expect(tab.main.locator("tbody tr").last).to_contain_text(re.compile("All other.*deny"))
    look_at(tab, "intention-permissions")
    tab.click("Explain")
    expect(tab.main.locator("tbody tr").first).to_contain_text(re.compile("GET /.*allowed"))
    tab.lacks("Denied")
    look_at(tab, "explain-samples")
    tab.click("GET /")
    tab.shows("Allowed: ", "permission 1")
    expect(tab.field("Path")).to_have_value("/")


def test_a_call_to_an_unknown_service_is_not_shown_as_working(tab, intend):
    intend("stock", {"Name": "web", "Action": "allow"})
    tab.open("intentions/explain?source=web&destination=stock")
    tab.shows('no service named "stock"')
    expect(tab.main.locator(".notice.good")).to_have_count(0)
    look_at(tab, "explain-unknown")
