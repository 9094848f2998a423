"""What a service's pages show of its checks, splits, denials and taps, from made-up reports."""

from __future__ import annotations

import re
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect
from support.browser import new_tab
from support.polling import wait_for
from support.proxy_reports import received, sent
from support.ui_site import TEAM, log_in, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]


@pytest.fixture
def direct_tab(context, api):
    """A tab at the agent itself, since the tests' reverse proxy holds a stream back."""
    with new_tab(context, f"http://{api.agent.address}") as tab:
        tab.open("services")
        log_in(tab, TEAM)
        yield tab


def check(service, name, status, output=""):
    return {"Name": name, "ServiceID": service, "Status": status, "Output": output}


def in_mesh(api, name, *checks, node=None, sidecar="passing"):
    serves = {"DestinationServiceName": name, "DestinationServiceID": name}
    proxy = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
    api.register(node or name, {"Service": name}, *checks)
    api.register(node or name, proxy, check(f"{name}-proxy", "listening", sidecar, "refused"))
    api("PUT", "config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})


def intend(api, source, destination, action="allow"):
    ends = f"source={source}&destination={destination}"
    api("PUT", f"connect/intentions/exact?{ends}", {"Action": action})


def problems(tab):
    return tab.main.locator(".problems > .notice")


def test_the_worst_check_is_shown_and_linked_from_the_first_tab(tab, api):
    warning, critical = (
        check("pay", "a-disk", "warning", "90% full"),
        check("pay", "b-db", "critical", "no database"),
    )
    in_mesh(api, "pay", warning, critical, node="pay-1")
    in_mesh(
        api,
        "pay",
        check("pay", "a", "passing"),
        check("pay", "b", "passing"),
        node="pay-2",
        sidecar="critical",
    )
    in_mesh(api, "pay", node="pay-3")
    api("PUT", "lictor/proxies", received("web", "pay", 10))
    tab.go("services/pay")
    tab.shows("Callers and upstreams")
    expect(problems(tab)).to_have_text([re.compile("pay on pay-1.*1 more.*b-db: no database")])
    look_at(tab, "service-worst-check")
    tab.click("Show its checks")
    expect(tab.main.locator(".items strong").first).to_have_text("b-db")
    tab.go("services/pay/instances")
    expect(tab.main.locator("tbody .hint")).to_have_text(["no database", "refused"])
    tab.go("services/pay/instances/pay-2/pay/health-checks")
    expect(tab.main.locator(".facts .health")).to_have_text("1 critical2 passing")
    api("PUT", "catalog/deregister", {"Node": "pay-1"})
    tab.go("services/pay")
    expect(problems(tab)).to_have_text([re.compile("sidecar of pay on pay-2.*refused")])


def test_a_split_with_another_service_shows_the_share_of_each(tab, api):
    for name in ("orders", "canary"):
        in_mesh(api, name)
        intend(api, "shop", name)
    routes = (
        sent("shop", "orders", 39)["Routes"]
        + sent("shop", "orders", 39, to="canary", Failures=39)["Routes"]
    )
    for report in (
        sent("shop", "orders", 78, Failures=39) | {"Routes": routes},
        received("shop", "orders", 39),
        received("shop", "canary", 39, Failures=39),
    ):
        api("PUT", "lictor/proxies", report | {"Seconds": 10})
    tab.go("topology?service=shop")
    rows = tab.main.locator("tbody tr")
    expect(rows).to_have_text(
        [re.compile(f"^shop{name}http3.9/s") for name in ("canary", "orders")]
    )
    tab.shows("Requests7.8/s")
    history = api("GET", "lictor/traffic/history/orders") | {"Steps": 3}
    for each in (history["Inbound"], *history["Forwarded"]):  # real steps take ten seconds each
        each.update(Rate=[3.9] * 3, SuccessRate=[1] * 3, P95=[0.01] * 3)
    tab.page.route("**/traffic/history/*", lambda route: route.fulfill(json=history))
    tab.go("services/orders")
    tab.shows("Rate3.9/s", "Sent on to canary3.9/s", "39 of 39 requests failed")
    expect(tab.main.locator(".chart").first.locator(".series")).to_have_count(2)
    look_at(tab, "service-split")


def test_denials_are_called_past_once_their_rule_is_deleted(tab, api):
    in_mesh(api, "ledger")
    intend(api, "*", "ledger")
    intend(api, "report", "ledger", "deny")
    explained = api("GET", "lictor/intentions/explain?source=report&destination=ledger")
    now, rule = int(datetime.now(UTC).timestamp()), explained["Reason"]
    flow = {"Source": "report", "Destination": "ledger", "Protocol": "http", "Allowed": False}
    api(
        "PUT",
        "lictor/flows",
        [flow | {"Rule": rule, "Count": 9, "FirstSeen": now, "LastSeen": now}],
    )
    api("PUT", "lictor/proxies", received("report", "ledger", 9, Denied=9))
    wait_for("the flow", lambda: api("GET", "lictor/flows?destination=ledger"))
    tab.go("services/ledger")
    expect(problems(tab)).to_contain_text([rule])
    api("DELETE", "connect/intentions/exact?source=report&destination=ledger")
    expect(problems(tab)).to_have_text([re.compile("report to ledger were denied.*allow them now")])
    tab.lacks(rule)
    expect(tab.main.get_by_role("alert")).to_have_count(0)
    tab.lacks("are denied")
    look_at(tab, "service-past-denials")


def test_a_taps_filters_are_in_the_address_and_apply_to_its_rows(direct_tab, api):
    tab = direct_tab

    def feed(**fields):
        body = {"ProxyID": "mail-proxy", "Service": "mail"} | fields
        return api("PUT", "lictor/proxies/taps", body).get("Taps", [])

    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "mail"}}
    api("PUT", "agent/service/register", proxy | {"Name": "mail-proxy", "Check": {"TTL": "1h"}})
    tab.go("services/mail/tap")
    tab.click("Start tap")
    (tap,) = wait_for("the tap", feed)
    request = {"Time": "2100-01-01T00:00:00.000Z", "Protocol": "http", "Method": "GET"}
    requests = [
        request | {"Path": "/inbox", "Status": 200, "Outcome": "ok", "Duration": 0.3},
        request | {"Path": "/outbox", "Status": 503, "Outcome": "failed", "Duration": 0.1},
    ]
    delivery = {"ID": tap["ID"], "Service": "mail", "Session": "s", "Matched": 2}
    feed(Deliveries=[delivery | {"Requests": requests}])
    rows = tab.main.locator("tbody tr")
    expect(rows).to_have_count(2)
    tab.field("Status").fill("5xx")
    expect(rows).to_have_text([re.compile("/outbox")])
    tab.field("Status").press("Enter")
    wait_for("the new filter", lambda: [it["Filter"].get("Status") for it in feed()] == ["5xx"])
    expect(rows).to_have_count(1)
    tab.click("Stop")
    tab.shows("Stopped")
    tab.field("Status").fill("")
    tab.click("More filters")
    tab.field("Minimum duration").fill("250ms")
    expect(rows).to_have_text([re.compile("/inbox")])
    look_at(tab, "service-tap-filters")
    tab.page.reload()
    expect(tab.field("Minimum duration")).to_have_value("250ms")
    tab.shows("No tap is running")


def test_a_tap_points_out_the_calls_that_fail_at_their_caller(tab, api):
    in_mesh(api, "stock")
    in_mesh(api, "till")
    intend(api, "till", "stock")
    api("PUT", "lictor/proxies", sent("till", "stock", 20, Failures=20))
    tab.go("services/stock/tap?start")
    tab.shows("Tap the failing calls of till")
    tab.lacks("Waiting for requests")
    look_at(tab, "service-tap-unseen")
    with tab.page.expect_request(re.compile("/tap/till.*outgoing=true.*outcome=failed")):
        tab.click("Tap the failing calls of till")
