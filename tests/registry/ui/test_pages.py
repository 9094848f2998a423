"""Every page and every edit of the web UI, in Chromium, against the demo cluster."""

from __future__ import annotations

import base64
import json
import re
from urllib.parse import quote

import pytest
from playwright.sync_api import expect
from support.browser import HOSTILE, NARROW, new_tab
from support.demo_cluster import demo_cluster
from support.polling import wait_for
from support.shells import NAMES, words_of
from support.soak import sample

from lictor.cli.demo.load import light_load
from lictor.shell import command_line

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

EVIL = quote(HOSTILE, safe="")
DASHBOARD = "https://dashboards.test/d?service={{Service.Name}}&dc={{Datacenter}}"

ENTRIES = [
    {
        "Kind": "service-resolver", "Name": "shop",
        "Subsets": {"canary": {"Filter": "Service.Meta.version == 2"}},
        "Failover": {"*": {"Service": "shop-backup"}},
    },
    {
        "Kind": "service-splitter", "Name": "shop",
        "Splits": [{"Weight": 90}, {"Weight": 10, "ServiceSubset": "canary"}],
    },
    {
        "Kind": "service-router", "Name": "shop",
        "Routes": [
            {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}},
        ],
    },
    {
        "Kind": "service-intentions", "Name": "shop",
        "Sources": [
            {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/cart"}}]},
            {"Name": "*", "Action": "deny", "Description": HOSTILE},
        ],
    },
]  # fmt: skip

KEYS = {
    "app/db/host": b"db.service.consul",
    "app/settings.json": b'{\n  "retries": 3,\n  "owner": "Payments"\n}',
    "greeting": b"hello",
    HOSTILE: HOSTILE.encode(),
}


@pytest.fixture(scope="module")
def demo(context, tmp_path_factory):
    links = f'-hcl=ui_config {{ dashboard_url_templates {{ service = "{DASHBOARD}" }} }}'
    with demo_cluster(tmp_path_factory.mktemp("demo"), mesh=True, arguments=[links]) as demo:
        # A request that fails at the start would mark its service in the list for a minute.
        for name, count in (("web", 1), ("api", 3), ("db", 1)):
            path = f"health/connect/{name}?passing"
            wait_for(name, lambda path=path, count=count: len(demo.get(path)) == count)
        for entry in ENTRIES:
            demo.put("config", entry)
        wait_for("history", lambda: demo.get("lictor/history")["Enabled"])
        demo.put("kv/app/db/host", b"localhost")
        for key, value in KEYS.items():
            demo.put(f"kv/{quote(key)}", value)
        for name, status in (("shop", "critical"), (HOSTILE, "warning")):
            check = {"Name": name, "ServiceID": name, "Status": status, "Output": HOSTILE}
            service = {"Service": name, "Port": 80, "Tags": [HOSTILE], "Meta": {"a": HOSTILE}}
            node = {"Node": "external", "Address": "192.0.2.1"}
            demo.put("catalog/register", {**node, "Service": service, "Check": check})
        with light_load(f"http://127.0.0.1:{demo.services['web-1'].port}/"):
            # Until then, the page of a service opens on its instances.
            wait_for("traffic", lambda: demo.get("lictor/traffic/services?service=api")["Services"])
            yield demo


@pytest.fixture
def tab(context, demo):
    with new_tab(context, demo.url) as tab:
        yield tab
    assert [url for url in tab.requests if not re.match(r"http://[\w.]+:\d+/", url)] == []


def value_of(demo, key):
    return demo.call("GET", f"kv/{quote(key)}?raw")


def write_by_transaction(demo, key, value):
    demo.put(
        "txn", [{"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value).decode()}}]
    )


PAGES = {
    "services": ("services", "apimesh3 of 3 instances healthy", "critical", HOSTILE),
    "service": ("services/api", "Callers and upstreams", "GET /"),
    "instances": ("services/api/instances", "api-3", "client-2", "sidecar"),
    "instance": ("services/web/instances/client-1/web-1/health-checks", "200 OK", "Upstreams"),
    "hostile": (f"services/{EVIL}/instances/external/{EVIL}/health-checks", f"a={HOSTILE}"),
    "routing": ("services/shop/routing", "/admin*", "90%", "subset canary", "failover 1"),
    "dns": ("services/shop/dns", "left out", "critical"),
    "service-intentions": ("services/shop/intentions", "web → shop"),
    "nodes": ("nodes", "server-1", "client-2"),
    "node": ("nodes/client-1", "Serf Health Status", "db-1"),
    "kv": ("kv/", "app/", "greeting", HOSTILE),
    "kv-search": ("kv/?filter=payments", "app/settings.json", "1 match"),
    "kv-key": ("kv/app/settings.json/edit", '"retries": 3', "Modify index"),
    "kv-edit": ("kv/app/settings.json/edit?edit", "lictor kv put -cas"),
    "kv-empty": ("kv/nothing/", "No keys inside this folder", "lictor kv put nothing/greeting"),
    "kv-history": ("kv/app/db/host/edit?history", "- localhost", "+ db.service.consul"),
    "kv-timeline": ("kv/app/?timeline", "update db/host", "Roll back to before this"),
    "timeline": ("services/shop/timeline", "added→critical", HOSTILE),
    "audit": ("audit?operation=kv-set", "kv/app/db/host", "changed"),
    "intentions": ("intentions", "1 HTTP permission", HOSTILE),
    "intention": ("intentions/default:web:default:shop", "web → shop", "/cart*"),
    "intention-edit": ("intentions/exact?source=web&destination=shop&edit", "config write"),
    "explain": ("intentions/explain?source=db&destination=shop", "Denied", "decides"),
    "config": ("config", "service-router", "service-intentions"),
    "config-entry": ("config/service-splitter/shop", '"Weight": 90'),
    "servers": ("servers", "leader", "Stabilization time", "client-2"),
    "certificates": ("certificates", "active root", "in 10 years"),
    "acls-off": ("acls", "ACLs are disabled"),
    "proxies": ("proxies", "web-1-sidecar-proxy", "Built-in", "accepted"),
    "datacenters": ("datacenters", "primary", "1 of 1", ".consul"),
    "doctor": ("doctor", "Passed", "shop", "Fix:"),
    "topology": ("topology", "edges3 · ", "P95"),
}
"""The address of each page, and text that it must show."""


@pytest.fixture(scope="module")
def shared_tab(context, demo):
    """Loading axe-core takes longer than its checks, so the pages share a tab."""
    with new_tab(context, demo.url) as tab:
        tab.open("no-such-page")
        yield tab


@pytest.mark.parametrize("name", PAGES)
def test_a_page_has_an_address_and_is_accessible(shared_tab, name):
    path, *texts = PAGES[name]
    shared_tab.go(path)
    shared_tab.shows(*texts)
    shared_tab.audit(name, dark=name in sample(PAGES, 3))
    shared_tab.go("no-such-page")  # its blocking queries end
    assert shared_tab.problems == []


def test_the_ui_and_the_server_suggest_the_same_words(tab):
    tab.open("no-such-page")
    built = tab.page.evaluate(
        """async (names) => {
          const main = document.querySelector("script[type=module]").src;
          const { lictor } = await import(new URL("core/shell.js", main));
          return names.map((name) => lictor("kv put", { token: name }, name, name));
        }""",
        NAMES,
    )
    expected = [command_line("lictor kv put -token={} {} {}", *[name] * 3) for name in NAMES]
    assert words_of(built) == words_of(expected)


def test_the_doctor_page_shows_commands_whole_and_names_escaped(tab, demo):
    name = "two  `words`\u202e"
    command = command_line("lictor intention explain {} web", name)
    finding = {"Subject": name, "Cause": f"{name} fails", "Fix": f"For a`b, run `{command}`."}
    check = demo.get("lictor/doctor")["Checks"][0] | {"Status": "error", "Findings": [finding]}
    tab.page.route("**/v1/lictor/doctor*", lambda route: route.fulfill(json={"Checks": [check]}))
    tab.open("doctor")
    shown = tab.main.locator(".finding")
    assert shown.locator(".mono").last.inner_text() == command
    assert shown.inner_text().count("\\u202e") == 2
    assert "\u202e" not in shown.inner_text()


@pytest.mark.release
def test_search_filter_and_order_are_in_the_address(tab):
    tab.page.goto(tab.url)
    tab.at("Services")
    tab.field("Health").select_option("passing")
    tab.lacks("shop")
    tab.click("Service")
    tab.search("b")
    tab.shows("2 services")
    tab.page.reload()
    expect(tab.main.locator("tbody tr td:first-child a")).to_have_text(["db", "web"])
    tab.search("nothing")
    tab.click("Clear search")
    tab.shows("shop")
    tab.click("api")
    expect(tab.main.get_by_role("link", name="Open dashboard")).to_have_attribute(
        "href", "https://dashboards.test/d?service=api&dc=dc1"
    )
    tab.page.go_back()
    tab.at("Services")


def test_a_page_follows_the_cluster_with_a_blocking_query(tab, demo):
    tab.open("services/api/instances")
    tab.shows("api-3")
    demo.services["api-3"].healthy = False
    try:
        tab.shows("503 Service Unavailable")  # the number alone may be part of a port
    finally:
        demo.services["api-3"].healthy = True
    assert any("/v1/health/service/api?index=" in url for url in tab.requests)


@pytest.mark.release
def test_many_open_folders_leave_connections_for_a_write(tab, demo):
    for number in range(8):
        demo.put(f"kv/wide/{number}/key-{number}", b"")
    tab.open("kv/wide/")
    for number in range(8):
        tab.click(f"Expand {number}/")
        tab.shows(f"key-{number}")
    demo.put("kv/wide/7/late", b"")
    tab.shows("late")
    tab.click("Delete folder")
    tab.confirm("Delete")
    tab.at("Key/Value")
    assert demo.get("kv/wide/?keys") is None


@pytest.mark.release
def test_the_keyboard_reaches_pages_and_search(tab):
    tab.open("services")
    tab.at("Services")
    tab.page.keyboard.type("gn/")
    tab.page.keyboard.type("server-2")
    tab.shows("1 node")
    tab.main.get_by_role("link", name="server-2").press("Enter")
    expect(tab.main.locator("h1")).to_be_focused()
    tab.page.keyboard.type("?")
    expect(tab.dialog).to_contain_text("g t")
    tab.page.keyboard.press("Escape")
    expect(tab.dialog).to_have_count(0)


@pytest.mark.release
def test_a_narrow_screen_has_a_menu_and_the_theme_is_kept(tab):
    tab.page.set_viewport_size(NARROW)
    tab.open("no-such-page")
    tab.at("Page not found")
    tab.page.get_by_role("button", name="Menu").click()
    tab.page.get_by_label("Theme").select_option("dark")
    tab.page.get_by_role("link", name="Nodes").click()
    tab.page.reload()
    expect(tab.page.locator("html")).to_have_css("color-scheme", "dark")
    tab.page.evaluate("localStorage.clear()")


def test_a_lost_agent_is_reported_and_the_page_recovers(tab, demo):
    tab.open("kv/greeting/edit")
    tab.shows("hello")
    tab.page.route("**/v1/**", lambda route: route.abort())
    demo.put("kv/greeting", b"hello again")
    expect(tab.page.get_by_role("alert")).to_contain_text("Disconnected")
    tab.shows("hello")
    tab.page.unroute("**/v1/**")
    tab.shows("hello again")
    expect(tab.page.get_by_role("alert")).to_have_count(0)


def test_a_key_is_created_edited_and_deleted(tab, demo):
    key = f"new/{HOSTILE}"
    tab.open("kv/new/")
    tab.click("Create")
    tab.field("Key").fill(HOSTILE)
    tab.field("Value").fill(f"{HOSTILE}\nü")
    tab.click("Save")
    tab.at(HOSTILE)
    assert value_of(demo, key) == f"{HOSTILE}\nü".encode()
    tab.click("Edit")
    tab.field("Value").fill(f"\t\x1b[2J{HOSTILE}!")
    tab.run_command()
    assert value_of(demo, key) == f"\t\x1b[2J{HOSTILE}!".encode()
    tab.click("Cancel")
    tab.confirm("Discard")
    tab.shows("[2J")
    tab.click("Delete")
    tab.confirm("Delete")
    tab.shows("No keys inside this folder")
    assert value_of(demo, key) is None


def test_a_conflict_shows_a_diff_and_keeps_flags_and_line_ends(tab, demo):
    flags = 2**64 - 1
    demo.put("kv/shared", b"a\r\nb\r\n")
    tab.open("kv/shared/edit?edit")
    tab.field("Value").fill("a\nours\n")
    demo.put(f"kv/shared?flags={flags}", b"a\r\ntheirs\r\n")
    tab.click("Save")
    expect(tab.main.locator("del")).to_have_text("- theirs")
    expect(tab.main.locator("ins")).to_have_text("+ ours")
    assert value_of(demo, "shared") == b"a\r\ntheirs\r\n"
    tab.audit("kv-conflict")
    tab.click("Replace the stored version")
    tab.shows(str(flags), "Modify index")
    assert value_of(demo, "shared") == b"a\r\nours\r\n"
    assert demo.get("kv/shared")[0]["Flags"] == flags


def test_a_binary_value_is_edited_as_base64(tab, demo):
    demo.put("kv/binary", b"\xff\x00")
    tab.open("kv/binary/edit?edit")
    expect(tab.field("Value")).to_have_value("/wA=")
    tab.field("Value").fill("/wE=")
    tab.click("Save")
    tab.shows("Binary value")
    assert value_of(demo, "binary") == b"\xff\x01"


def test_a_key_with_dots_for_a_folder_is_not_taken_for_another(tab, demo):
    demo.put("kv/victim", b"safe")
    write_by_transaction(demo, "odd/../victim", b"odd one")
    tab.open("kv/odd/")
    tab.click("../")
    tab.click("victim")
    tab.shows("odd one")
    tab.click("Edit")
    tab.field("Value").fill("changed")
    tab.click("Save")
    tab.shows("changed", "Modify index")
    tab.click("Delete")
    tab.confirm("Delete")
    tab.shows("No keys inside this folder")
    assert value_of(demo, "victim") == b"safe"


def test_a_deleted_key_is_rolled_back_unless_it_changes_meanwhile(tab, demo):
    demo.put("kv/limit", b"10")
    demo.put("kv/limit", b"0")
    demo.call("DELETE", "kv/limit")
    tab.open("kv/limit/edit")
    tab.click("History")
    first = tab.main.get_by_role("button", name="Roll back to this")
    expect(first).to_have_count(2)
    first.last.click()
    expect(tab.dialog).to_contain_text("limit is created again+ 10")
    demo.put("kv/limit", b"5")
    tab.confirm("Roll back")
    expect(tab.dialog).to_contain_text("Not rolled back")
    tab.confirm("Cancel")
    expect(first).to_have_count(3)
    first.last.click()
    expect(tab.dialog).to_contain_text("- 5+ 10")
    tab.confirm("Roll back")
    tab.shows("Modify index")
    assert value_of(demo, "limit") == b"10"


def test_a_folder_is_rolled_back(tab, demo):
    demo.put("kv/release/a", b"old")
    good = demo.get("kv/release/a")[0]["ModifyIndex"]
    demo.put("kv/release/a", b"new")
    demo.put("kv/release/b", b"added")
    tab.open("kv/release/")
    tab.click("Roll back")
    tab.field("Roll back to").fill(str(good))
    tab.click("Review")
    expect(tab.dialog).to_contain_text("release/b is deleted")
    tab.run_command()
    assert (value_of(demo, "release/a"), value_of(demo, "release/b")) == (b"old", None)


def test_intentions_are_rolled_back_as_a_config_entry(tab, demo):
    path = "connect/intentions/exact?source=web&destination=mail"
    for action in ("allow", "deny"):
        demo.put(path, {"Action": action})
    tab.open("config/service-intentions/mail")
    tab.click("History")
    tab.click("Roll back to this")
    expect(tab.dialog).to_contain_text("no recent traffic")
    expect(tab.dialog.locator("ins").first).to_contain_text("allow")
    tab.confirm("Roll back")
    tab.shows("modify index")
    assert demo.get(path)["Action"] == "allow"


@pytest.mark.parametrize(
    ("page", "read"),
    [("config/service-router/shop", "config/service-router"), ("kv/greeting/edit", "kv/greeting")],
)
def test_delete_is_disabled_until_the_page_knows_what_it_would_delete(tab, page, read):
    held = []
    tab.page.route(re.compile(f"/v1/{read}"), lambda route: held.append(route), times=1)
    tab.open(page)
    expect(tab.main.get_by_role("button", name="Delete", exact=True)).to_be_disabled()
    wait_for("the read", lambda: tab.page.title() and held)  # a call lets handlers run
    held[0].continue_()
    tab.click("Delete")
    tab.confirm("Cancel")


def test_a_config_entry_is_created_edited_and_deleted(tab, demo):
    path = "config/service-resolver/cache"
    tab.open("config/create?name=cache")
    tab.field("Start from").select_option("service-resolver")
    tab.click("Save")
    tab.at("cache")
    tab.click("Edit")
    text = tab.field("Entry as JSON")
    text.fill(text.input_value().replace("5s", "7s"))
    tab.run_command()
    assert demo.get(path)["ConnectTimeout"] == "7s"
    text.fill(text.input_value().replace("7s", "soon"))
    tab.click("Save")
    expect(tab.main.get_by_role("alert")).to_contain_text("soon")
    text.fill(text.input_value().replace("soon", "9s"))
    tab.click("Save")
    expect(tab.main.locator("del")).to_contain_text("7s")
    tab.click("Replace the stored version")
    tab.shows("modify index")
    assert demo.get(path)["ConnectTimeout"] == "9s"
    tab.click("Delete")
    tab.confirm("Delete")
    tab.at("Config entries")
    assert demo.get(path) is None


def test_http_permissions_are_edited_and_explained(tab, demo):
    demo.put("connect/intentions/exact?source=other&destination=billing", {"Action": "deny"})
    other = demo.get("connect/intentions/exact?source=other&destination=billing")
    tab.open("intentions/create?destination=billing")
    tab.field("Source").fill("web")
    tab.field("Decide by HTTP request").check()
    tab.click("Add permission")
    tab.field("Decision").last.select_option("deny")
    tab.field("Path").last.fill("/admin")
    tab.field("Methods").last.fill("put post")
    tab.main.get_by_role("button", name="Add header").last.click()
    tab.field("Header name").fill("x-debug")
    tab.field("Header match").select_option("Present")
    tab.click("Move up")
    tab.click("Review")
    tab.confirm("Save")
    tab.shows("PUT|POST /admin*, x-debug")
    header = [{"Name": "x-debug", "Present": True}]
    assert demo.get("connect/intentions/exact?source=web&destination=billing")["Permissions"] == [
        {
            "Action": "deny",
            "HTTP": {"PathPrefix": "/admin", "Header": header, "Methods": ["PUT", "POST"]},
        },
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    kept = demo.get("connect/intentions/exact?source=other&destination=billing")
    assert (kept["ID"], kept["CreatedAt"]) == (other["ID"], other["CreatedAt"])
    tab.click("Explain")
    tab.field("Method").fill("PUT")
    tab.field("Path").fill("/admin/users")
    tab.field("Headers").fill("x-debug: 1")
    tab.click("Explain")
    tab.shows("Denied: ", "permission 1")
    tab.click("web → billing")
    tab.click("Edit")
    tab.field("Allow").check()
    tab.field("Description").fill(HOSTILE)
    tab.run_command()
    edited = demo.get("connect/intentions/exact?source=web&destination=billing")
    assert (edited["Action"], edited["Description"]) == ("allow", HOSTILE)
    tab.field("Deny").check()
    tab.click("Review")
    expect(tab.main.locator("del")).to_contain_text("allow")
    tab.click("Replace the stored version")
    tab.confirm("Save")
    tab.shows("Precedence")
    assert demo.get("connect/intentions/exact?source=web&destination=billing")["Action"] == "deny"


def test_the_plan_warns_of_what_breaks_and_the_topology_shows_the_denial(tab, demo):
    wait_for("a flow", lambda: demo.get("lictor/flows?destination=db"), interval=0.2)
    tab.open("intentions/create?source=api&destination=db")
    tab.field("Deny").check()
    tab.click("Review")
    expect(tab.dialog.locator("tbody")).to_contain_text("api → dbbreaks")
    assert demo.get("config/service-intentions/db") is None
    tab.audit("intention-plan")
    tab.confirm("Save anyway")
    tab.at("api → db")
    tab.open("topology")
    expect(tab.main.locator("svg .label.bad", has_text="denied")).to_have_count(1)
    tab.main.locator("svg a", has_text="db").click()
    tab.shows("2 · 1")
    tab.field("Distance").select_option("Whole paths")
    tab.shows("edges3 · ")  # a call before the protocol was set adds a TCP edge
    tab.main.get_by_title("Explain the decision").click()
    tab.shows("Denied: ")
    tab.click("api → db")
    tab.click("Delete")
    expect(tab.dialog.locator("tbody")).to_contain_text("opens")
    tab.confirm("Delete")
    tab.at("Intentions")
    assert demo.get("config/service-intentions/db") is None


def mesh_of(pairs):
    figures = {"Protocol": "http", "Requests": 600, "Failures": 0, "Denied": 0, "Rate": 10.0}
    times = {"SuccessRate": 1.0, "P50": 0.002, "P95": 0.01, "P99": 0.05}
    edges = [{"Source": a, "Destination": b, **figures, **times} for a, b in pairs]
    edges[0] |= {"SuccessRate": 0.5, "Failures": 300, "P50": 0.1263, "P95Range": [0.1, 0.25]}
    return {"Window": 60.0, "Truncated": False, "Edges": edges}


def test_a_pair_has_one_edge_and_the_outside_is_no_service(tab):
    mesh = mesh_of([("web", "api"), ("web", "api"), ("web", "plaintext")])
    mesh["Edges"][0] |= {"Protocol": "tcp", "Recovered": True}
    tab.page.route("**/v1/lictor/traffic*", lambda route: route.fulfill(json=mesh))
    tab.open("topology")
    tab.shows("2 · 2", "Outside the mesh", "recovered")
    expect(tab.main.locator(".diagram .label")).to_have_count(2)
    expect(tab.main.locator(".diagram .label.bad")).to_have_count(0)


OVERLAPS = """(elements) => {
  const boxes = elements.map((each) => each.getBoundingClientRect());
  const before = (a, b) => a.right <= b.left || a.bottom <= b.top;
  const apart = (a, b) => before(a, b) || before(b, a);
  return boxes.flatMap((a, i) => boxes.slice(0, i).filter((b) => !apart(a, b))).length;
}"""


@pytest.mark.release
def test_nothing_overlaps_in_a_mesh_with_cycles(tab):
    calls = "gw>web gw>auth web>cart web>auth web>db cart>db cart>pay pay>web pay>pay auth>db"
    mesh = mesh_of([*(pair.split(">") for pair in calls.split()), ("cron", HOSTILE)])
    tab.page.route("**/v1/lictor/traffic*", lambda route: route.fulfill(json=mesh))
    tab.open("topology")
    tab.shows("8 · 11", "50%", "130 ms", "100\N{EN DASH}250 ms")
    assert tab.main.locator(".diagram rect").evaluate_all(OVERLAPS) == 0
    tab.audit("topology-cycles")


@pytest.mark.release
def test_a_large_mesh_is_a_grid_with_search_and_focus(tab):
    pairs = [
        (f"svc-{n}", f"svc-{(n * k) % 40 + n // 40 * 40 + 40}")
        for n in range(120)
        for k in (1, 3, 7)
    ]
    mesh = mesh_of(dict.fromkeys(pairs))
    tab.page.route("**/v1/lictor/traffic*", lambda route: route.fulfill(json=mesh))
    tab.open("topology")
    expect(tab.main.locator("svg a")).to_have_count(160)
    assert tab.main.locator(".diagram rect").evaluate_all(OVERLAPS) == 0
    tab.main.get_by_role("link", name="svc-1", exact=True).first.hover()
    expect(tab.main.locator(".highlight .edge")).to_have_count(3)
    tab.audit("topology-large")
    tab.search("svc-159")
    tab.shows("4 · 3")


def test_a_services_traffic_is_shown_by_subset_and_route(tab):
    tab.open("services/unvisited/traffic")
    tab.shows("No traffic was counted")
    failing, good = mesh_of([("a", "b")] * 2)["Edges"]
    rows = [
        good | {"Subset": "v1", "Route": "default", "Open": 12},
        failing | {"Subset": "v2", "Route": HOSTILE, "ClientErrors": 7, "P95Range": None},
        good | {"Subset": "", "Route": "GET /" + "long" * 28, "Datacenter": "dc2"},
    ]
    found = {"Window": 60, "Truncated": False, "Uncounted": 1, "Rows": rows}
    tab.page.route(re.compile("/traffic/(subsets|routes)"), lambda route: route.fulfill(json=found))
    tab.go("services/shop/traffic")
    tab.shows("v2", "50%", HOSTILE, "dc2", "is missing")
    tab.audit("service-traffic")


def test_what_a_proxy_rejected_is_shown(tab):
    proxy = {"Node": "n", "ProxyID": "p", "Service": "s", "DataPlane": "envoy", "Version": "1.40"}
    reports = [{**proxy, "Unsupported": ["retries"], "Rejected": [HOSTILE]}]
    tab.page.route("**/v1/lictor/proxies*", lambda route: route.fulfill(json=reports))
    tab.open("proxies?status=critical")
    tab.shows(f"rejected {HOSTILE}", "unsupported retries", "Envoy 1.40")


def test_another_site_cannot_write(tab, demo):
    """A form or a no-cors request needs no preflight, so only the agent can refuse it."""
    port = demo.cluster.published.http
    send = "async ([url, body]) => void await fetch(url, {method: 'POST', mode: 'no-cors', body})"
    query = '{"Name": "x", "Service": {"Service": "x"}}'
    tab.page.goto(f"http://attacker.test:{port}/v1/lictor/ready")
    assert tab.page.evaluate("async () => (await fetch('/v1/catalog/nodes')).status") == 403
    for target in (demo.url, f"http://attacker.test:{port}"):  # across sites, and by rebinding
        with tab.page.expect_response("**/v1/query") as sent:
            tab.page.evaluate(send, [f"{target}/v1/query", query])
        assert sent.value.status == 403
    beacon = "([url, body]) => navigator.sendBeacon(url, body)"
    hidden = send.replace("body})", "body, referrerPolicy: 'no-referrer'})")
    form = """([action]) => document.body.appendChild(
        Object.assign(document.createElement('form'), {action, method: 'POST'})).submit()"""
    for script in (beacon, hidden, form):  # to this name the browser sends no Sec-Fetch-Site
        with tab.page.expect_response("**/v1/query") as sent:
            tab.page.evaluate(script, [f"http://agent.test:{port}/v1/query", query])
        assert sent.value.status == 403
    assert demo.get("query") == []


def test_a_tap_starts_on_request_and_shows_hostile_paths_as_text(tab, demo):
    wait_for("traffic", lambda: demo.get("lictor/traffic?service=api")["Edges"])
    tab.open("services/api/tap")
    tab.shows("No tap is running")
    assert not any("/lictor/tap/" in url for url in tab.requests)
    tab.field("Status").fill("6")
    tab.click("Start tap")
    tab.shows("such as 404")
    tab.field("Status").fill("")
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "api"}}
    demo.put("agent/service/register", proxy | {"Name": "odd", "Check": {"TTL": "1h"}})
    try:
        tab.click("Start tap")
        tab.shows("(allow)")
        report = {"ProxyID": "odd", "Service": "api"}

        def feed(**fields):
            return json.loads(demo.call("PUT", "lictor/proxies/taps", report | fields))

        (tap,) = wait_for("the tap", lambda: feed().get("Taps"))
        request = {"Time": "2100-01-01T00:00:00.000Z", "Protocol": "http", "Method": "GET"}
        request |= {"Outcome": "failed", "Status": 500, "Route": HOSTILE}
        paths = ("/<img src=x onerror=alert(1)>", "/\u202egpj.exe\x1b[2J\n", "/" + "w" * 300)
        delivery = {"ID": tap["ID"], "Service": "api", "Session": "s", "Matched": 3}
        feed(Deliveries=[delivery | {"Requests": [request | {"Path": each} for each in paths]}])
        tab.shows(paths[0], r"/\u202egpj.exe\u001b[2J\u000a", HOSTILE)
        tab.lacks("Start tap")
        tab.click("Stop")
        tab.shows("Stopped")
        wait_for("the end of the tap", lambda: "Taps" not in feed())
        tab.audit("tap")
    finally:
        demo.put("agent/service/deregister/odd", b"")
