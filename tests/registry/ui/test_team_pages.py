"""The web UI as one team uses it: with the team's token, behind a reverse proxy with a sub-path."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime, timedelta

import pytest
import trustme
from playwright.sync_api import expect
from support.browser import HOSTILE, new_tab
from support.polling import wait_for
from support.proxy_reports import received, sent
from support.reverse_proxy import reverse_proxy
from support.soak import sample
from support.ui_site import ROOT, ROUTES, TEAM, log_in, look_at, running

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]


def test_a_deep_link_leads_through_the_login_with_the_prefix_left_on(context, proxy, api):
    api.put("deep/er/key", "old")
    with new_tab(context, f"{proxy}/whole") as tab:
        tab.open("kv/teams/pay/deep/er/key/edit?edit")
        log_in(tab, TEAM)
        tab.field("Value").fill("new")
        tab.click("Save")
        tab.shows("Modify index")
        assert api.value("deep/er/key") == "new"
        assert [url for url in tab.requests if not url.startswith(f"{proxy}/whole/")] == []
        tab.page.goto(f"{proxy}/consul/")  # to the browser, another cluster
        tab.at("Log in")
        tab.page.goto(f"{proxy}/files/ui/")
        tab.shows("must forward /files/v1/")
        tab.lacks("<html>")


def test_a_late_answer_still_leads_a_visitor_without_a_token_to_the_login(context, proxy):
    with new_tab(context, f"{proxy}/consul") as tab:
        held = []
        tab.page.route("**/internal/acl/authorize*", lambda route: held.append(route))
        tab.open("services")
        tab.at("Services")
        for route in held:
            route.continue_()
        tab.at("Log in")


def test_a_changed_form_asks_before_every_way_out(tab, api):
    api.put("draft", "stored")
    tab.go("kv/teams/pay/draft/edit")
    tab.click("Edit")
    tab.field("Value").fill("typed")
    address = tab.page.url

    def shortcut():
        tab.main.locator("h1").focus()
        tab.page.keyboard.type("gn")

    def back():
        tab.page.evaluate("history.back()")

    for leave in (lambda: tab.click("History"), lambda: tab.click("Cancel"), shortcut, back):
        leave()
        tab.confirm("Keep editing")
        expect(tab.field("Value")).to_have_value("typed")
        assert tab.page.url == address
    with tab.page.expect_event("dialog") as asked:
        tab.page.evaluate("setTimeout(() => location.reload())")
    assert asked.value.type == "beforeunload"
    asked.value.dismiss()
    back()
    tab.confirm("Discard")
    tab.shows("stored", "Modify index")
    tab.click("Edit")
    tab.field("Value").fill("typed")
    tab.field("Value").fill("stored")
    tab.click("History")
    tab.shows("by Payments team (yours)")


def test_another_template_does_not_replace_an_entry_without_a_question(tab):
    tab.go("config/create")
    tab.field("Entry as JSON").fill("{typed")
    tab.field("Start from").select_option("mesh")
    tab.confirm("Keep editing")
    expect(tab.field("Entry as JSON")).to_have_value("{typed")
    tab.field("Start from").select_option("mesh")
    tab.confirm("Discard")
    expect(tab.field("Entry as JSON")).to_have_value(re.compile('"Kind": "mesh"'))


@pytest.mark.parametrize(
    ("name", "stored", "broken"),
    [
        ("JSON", '{\n  "pool": 10,\n  "retries": 3\n}', '{\n  "pool": 20\n  "retries": 3\n}'),
        pytest.param(
            "YAML",
            "db:\n  pool: 10\n  retries: 3\n",
            "db:\n  pool: 20\n retries: 3\n",
        ),
    ],
    ids=["json", "yaml"],
)
def test_the_editor_shows_a_diff_and_warns_of_broken_syntax(tab, api, name, stored, broken):
    api.put(name, stored)
    tab.go(f"kv/teams/pay/{name}/edit?edit")
    tab.field("Value").fill(stored.replace("10", "15"))
    expect(tab.main.locator("ins")).to_contain_text("15")
    expect(tab.main.locator(".gutter")).to_have_text("1 2 3 4")
    tab.lacks("not valid")
    tab.field("Value").fill(broken)
    tab.shows(f"not valid {name}")
    look_at(tab, f"team-editor-{name}")
    tab.click("Save")
    expect(tab.main.get_by_role("alert")).to_contain_text("line 3")
    assert api.value(name) == stored
    tab.click("Save anyway")
    tab.shows("Modify index")
    assert api.value(name) == broken


def test_a_lock_names_its_holder_and_can_be_ended(tab, api):
    api.register("db-host", None)
    body = {"Name": "patroni", "Node": "db-host", "NodeChecks": [], "TTL": "1h"}
    session = api("PUT", "session/create", body)["ID"]
    assert api("PUT", f"kv/teams/pay/pg/leader?acquire={session}", b"pg1")
    for path, action in (("", "Delete folder"), ("leader/edit", "Delete")):
        tab.go(f"kv/teams/pay/pg/{path}")
        tab.click(action)
        expect(tab.dialog).to_contain_text("teams/pay/pg/leader is locked by patroni on db-host")
        if path:
            look_at(tab, "team-delete-locked")
        tab.confirm("Cancel")
    tab.shows("Holderpatroni", "Nodedb-host", "15s")
    look_at(tab, "team-lock")
    tab.click("End session")
    tab.confirm("End session")
    tab.lacks("patroni")
    assert api("GET", f"session/info/{session}") == []


def test_deleted_keys_and_folders_are_found_and_restored(tab, api):
    keys = ("old/note", "old/app/a", "old/app/sub/b", "old/app/")
    for key in keys:
        api.put(key, f"value of {key}")
    crowd = [{"KV": {"Verb": "set", "Key": f"teams/pay/big/a/{number}"}} for number in range(120)]
    api("PUT", "txn", crowd)
    api.put("big/z", "on the next page")
    api("DELETE", "kv/teams/pay/big/?recurse")
    api("DELETE", "kv/teams/pay/old/app/?recurse", token=TEAM)
    api("DELETE", "kv/teams/pay/old/note")
    api("PUT", "kv/teams/bank/vault", b"1")
    api("DELETE", "kv/teams/bank/vault")
    tab.go("kv/")
    tab.click("Deleted")
    tab.shows("teams/pay/old/app/sub/b", "Payments team")
    tab.lacks("vault")
    look_at(tab, "team-deleted")
    for folder in ("old/app", "old", "big"):
        tab.go(f"kv/teams/pay/{folder}/?deleted")
        tab.click("Restore")
        tab.confirm("Restore")
        expect(tab.dialog).to_have_count(0)
    assert [api.value(key) for key in keys] == [f"value of {key}" for key in keys]
    assert api.value("big/z") == "on the next page"
    tab.go("kv/teams/pay/old/app/")
    tab.click("a key with a value")
    tab.shows("value of old/app/")


def test_a_rollback_from_the_timeline_lists_and_spares_a_lock(tab, api):
    api.put("svc/pool", "10")
    api.put("svc/pool", "0")
    session = api("PUT", "session/create", {"NodeChecks": []})["ID"]
    assert api("PUT", f"kv/teams/pay/svc/job?acquire={session}", b"mine")
    tab.go("kv/teams/pay/svc/?timeline")
    undo = tab.main.get_by_role("button", name="Roll back to before this")
    undo.first.click()
    expect(tab.main.get_by_role("alert")).to_contain_text("svc/job stays as it is")
    undo.nth(1).click()
    expect(tab.dialog).to_contain_text(re.compile(r"svc/job stays as it is.*- 0\+ 10"))
    look_at(tab, "team-rollback")
    tab.confirm("Roll back")
    expect(tab.dialog).to_have_count(0)
    assert (api.value("svc/pool"), api.value("svc/job")) == ("10", "mine")


def certificate():
    issued = trustme.CA().issue_cert("pay.example")
    return issued.cert_chain_pems[0].bytes().decode(), issued.private_key_pem.bytes().decode()


def test_a_private_key_is_behind_show_and_can_be_purged(tab, api):
    pairs = [certificate(), certificate()]
    for chain, key in pairs:
        entry = {"Kind": "inline-certificate", "Name": "pay", "Certificate": chain}
        api("PUT", "config", entry | {"PrivateKey": key}, TEAM)
        api.put("tls/key", key)
    old, new = (key.splitlines()[2] for _, key in pairs)
    for path in (
        "config/inline-certificate/pay", "config/inline-certificate/pay/history",
        "kv/teams/pay/tls/key/edit", "kv/teams/pay/tls/key/edit?history",
    ):  # fmt: skip
        tab.go(path)
        tab.shows("hidden)")
        assert not re.search(f"{re.escape(old)}|{re.escape(new)}", tab.page.content())
        tab.click("Show")
        tab.shows(new)
    tab.go("config/inline-certificate/pay?edit")
    tab.shows("hidden)")
    assert new not in tab.main.inner_text()
    expect(tab.field("Entry as JSON")).to_be_hidden()
    tab.click("Show")
    expect(tab.field("Entry as JSON")).to_be_visible()
    for path, history in (
        ("config/inline-certificate/pay", "config/inline-certificate/pay"),
        ("kv/teams/pay/tls/key/edit", "kv/teams/pay/tls/key"),
    ):
        tab.go(path)
        tab.click("Delete")
        expect(tab.dialog).to_contain_text("stays in the history")
        tab.dialog.get_by_role("checkbox").check()
        expect(tab.dialog).to_contain_text(re.compile("&& lictor (kv|config) purge"))
        tab.confirm("Delete")
        expect(tab.dialog).to_have_count(0)
        revisions = api("GET", f"lictor/history/{history}")
        assert not any(each.get("Entry") or each.get("KV", {}).get("Value") for each in revisions)


def test_instances_are_counted_with_their_nodes_and_sidecars(tab, api):
    def check(service, status="passing", name="c"):
        return {"Name": f"{service}{name}", "ServiceID": service, "Status": status}

    for number, (own, node, sidecar) in enumerate([
        ("passing", "passing", "passing"), ("warning", "passing", "passing"),
        ("passing", "critical", "passing"), ("warning", "passing", "critical"),
    ]):  # fmt: skip
        host, serves = (
            f"pay-{number}",
            {"DestinationServiceName": "pay", "DestinationServiceID": "p"},
        )
        checks = check("p", own), check("p", name="d"), check("", node)
        api.register(host, {"Service": "pay", "ID": "p", "Port": 80}, *checks)
        service = {"Service": "pay-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
        api.register(host, service, check("pay-proxy", sidecar))
    api.register("pay-0", {"Service": "bank"})
    api.register("pay-0", {"Service": "ledger"})
    tab.go("services")
    tab.shows("1 of 4 instances healthy2 critical, 1 warning", "1 of 1 instance healthy")
    tab.lacks("bank")
    look_at(tab, "team-services")


NAMES = {
    "dots": "..", "slashes": "/a//b/../c", "proto": "__proto__", "slash": "a/history", "dot": ".",
    "url": "%2F%41 #?&+;=\\", "tilde": "~", "case": "Ünï-CASE-名前", "long": "x" * 500,
    "unprintable": "a\tb\u200b", "markup": HOSTILE, "word": "create",
}  # fmt: skip


@pytest.mark.parametrize("case", sample(NAMES, len(NAMES)))
def test_every_page_works_for_any_name(tab, api, case):
    name = NAMES[case]

    def follow(text):
        links = tab.main.get_by_role("link").filter(has_text=re.compile(rf"^{escaped(text)}$"))
        links.last.click()

    def escaped(text):
        return "".join(c if c.isalnum() else f"\\u{ord(c):04x}" for c in text)

    service = {"Service": name, "ID": name, "Tags": [case], "Meta": {"__proto__": "own"}}
    api.register(name, service, {"Name": name, "ServiceID": name, "Output": f"output of {case}"})
    api("PUT", "config", {"Kind": "service-resolver", "Name": name, "ConnectTimeout": "7s"})
    tab.go("services")
    follow("".join(c if c.isprintable() else f"\\u{ord(c):04x}" for c in name))
    tab.click("Routing")
    tab.shows("7s")
    tab.click("Timeline")
    tab.shows(f"output of {case}")
    tab.click("Instances")
    tab.main.locator("td a").first.click()
    tab.shows(f"output of {case}", "__proto__=own")
    tab.page.reload()
    tab.shows(f"output of {case}")
    tab.main.locator("dd a").first.click()
    tab.shows("Service instances", case)
    tab.go("config?status=service-resolver")
    follow(name)
    tab.click("History")
    tab.shows('"7s"')
    tab.click("Entry")
    tab.click("Delete")
    tab.confirm("Delete")
    tab.at("Config entries")
    assert name not in [each["Name"] for each in api("GET", "config/service-resolver")]

    for value in ("first", "second"):
        api.put(f"{case}/{name}", value)
    tab.go(f"kv/teams/pay/{case}/?filter=second")
    tab.main.locator(".items a").click()
    tab.click("History")
    tab.click("Roll back to this")
    tab.confirm("Roll back")
    tab.shows("first", "Modify index")
    assert api.value(f"{case}/{name}") == "first"


def with_future_fields(value, marks, skip):
    """``value`` with a field that no page knows in every object, except below ``skip``."""
    if isinstance(value, list):
        return [with_future_fields(each, marks, skip) for each in value]
    if not isinstance(value, dict):
        return value
    marks.append(mark := f"future-{len(marks)}-value")
    inner = {k: v if k in skip else with_future_fields(v, marks, skip) for k, v in value.items()}
    return inner | {"FutureField": mark}


def assert_shows_future_fields(tab, page, request, parts=lambda body: [body], skip=()):
    """``parts`` picks the records of the page from the response to ``request``."""
    marks = []

    def extend(route):
        if "index=" in route.request.url:
            return  # a blocking query, which may wait for good
        body, marks[:] = route.fetch().json(), []
        for part in parts(body):
            part.update(with_future_fields(part, marks, skip))
        route.fulfill(json=body)

    tab.page.route(re.compile(f"/v1/{request}"), extend)
    tab.go(page)
    tab.shows("future-0-value")
    tab.shows(*marks)
    tab.page.unroute_all(behavior="ignoreErrors")


def test_a_page_shows_every_field_also_one_that_it_does_not_know(tab, operator, api):
    upstream = {
        "DestinationName": "db",
        "LocalBindPort": 5432,
        "Config": {"connect_timeout_ms": 77},
    }
    proxy = {
        "DestinationServiceName": "cart", "Mode": "transparent", "Upstreams": [upstream],
        "Expose": {"Paths": [{"Path": "/metrics", "LocalPathPort": 90, "ListenerPort": 91}]},
    }  # fmt: skip
    definition = {"HTTP": "http://cart/up", "Interval": "9s", "Header": {"Cookie": ["crumb"]}}
    api.register(
        "cart-host",
        {"Service": "cart-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy,
         "Weights": {"Passing": 5, "Warning": 0}, "EnableTagOverride": True},
        {"Name": "up", "ServiceID": "cart-proxy", "Status": "passing", "Definition": definition},
    )  # fmt: skip
    bound = {"Node": "cart-host", "NodeChecks": [], "ServiceChecks": [{"ID": "up"}]}
    api("PUT", "session/create", bound)
    keys = {"Remote": {"URI": "https://sso.example/keys"}}
    jwt = {"Providers": [{"Name": "sso", "VerifyClaims": [{"Path": ["role"], "Value": "admin"}]}]}
    http = {"PathPrefix": "/a", "Header": [{"Name": "x", "Exact": "y", "IgnoreCase": True}]}
    source = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": http, "JWT": jwt}]}
    route = {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"NumRetries": 4}}
    for kind, name, fields in (
        ("jwt-provider", "sso", {"JSONWebKeySet": keys}),
        ("service-defaults", "cart", {"Protocol": "http"}),
        ("service-router", "cart", {"Routes": [route]}),
        (
            "service-intentions",
            "cart",
            {"Sources": [source], "JWT": {"Providers": [{"Name": "sso"}]}},
        ),
    ):
        api("PUT", "config", {"Kind": kind, "Name": name, **fields})

    assert_shows_future_fields(
        tab, "services/cart-proxy/instances/cart-host/cart-proxy", "health/service/",
        lambda found: [found[0]["Service"], *found[0]["Checks"]],
    )  # fmt: skip
    tab.shows("transparent", "/metrics", "connect_timeout_ms77", "Warning0", "Enable tag override")
    expect(tab.main.get_by_text("crumb")).to_be_hidden()
    assert_shows_future_fields(
        tab, "nodes/cart-host", "internal/ui/node/", skip={"Services", "Checks"}
    )
    assert_shows_future_fields(tab, "nodes/cart-host", "session/node/", list)
    intention = "intentions/exact?source=WEB&destination=cart"
    assert_shows_future_fields(tab, intention, "connect/intentions", list)
    tab.shows("IgnoreCase", "needs a JWT", "admin")
    assert_shows_future_fields(tab, "config/jwt-provider/sso", "config/jwt-provider/")
    tab.go("services/cart/routing")
    tab.shows("NumRetries4")

    grants = {
        "ServiceIdentities": [{"ServiceName": "cart", "Datacenters": ["dc7"]}],
        "NodeIdentities": [{"NodeName": "cart-host", "Datacenter": "dc8"}],
        "TemplatedPolicies": [
            {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "basket"}}
        ],
    }
    for plural, noun, body in (
        ("policies", "policy", {"Name": "cart"}),
        ("roles", "role", {"Name": "cart", **grants}),
        ("tokens", "token", grants),
    ):
        made = api("PUT", f"acl/{noun}", body)
        name = made.get("AccessorID") or made["ID"]
        assert_shows_future_fields(operator, f"acls/{plural}/{name}", f"acl/{noun}/{name}")
    operator.shows("dc7", "dc8", "basket")

    for name, page, text in (
        ("instance", "services/cart-proxy/instances/cart-host/cart-proxy", "Upstreams"),
        ("intention", intention, "admin"),
        ("node", "nodes/cart-host", "Lock delay"),
    ):
        tab.go(page)
        tab.shows(text)
        look_at(tab, f"team-{name}")


def test_the_whole_audit_log_is_searched(operator, api):
    api.put("needle", "1")
    api.put("needle", "2", ROOT)
    for number in range(510):
        api.put("hay", str(number))
    tab = operator
    tab.go("audit")
    tab.shows("500 records")
    tab.search("NEEDLE")
    tab.shows("2 records")
    tab.field("Token").fill("payments")
    tab.shows("1 record", "Payments team")
    look_at(tab, "team-audit")
    tomorrow = datetime.now(UTC) + timedelta(days=2)
    tab.field("From").fill(f"{tomorrow:%Y-%m-%dT%H:%M}")
    tab.click("Clear search")
    tab.click("Older")
    tab.shows("needle")
    tab.go("kv/teams/pay/needle/edit?history")
    tab.shows("by Payments team")


def test_a_revision_older_than_the_history_is_restored_below_a_content_path(context, tmp_path):
    more = '-hcl=ui_config { content_path = "/whole/console/" } history { max_age = "3s" }'
    with running(tmp_path, more) as api, reverse_proxy(api.agent.ports.http, ROUTES) as proxy:
        api.put("pool", "10")
        index = api("GET", "kv/teams/pay/pool")[0]["ModifyIndex"]

        def is_outlived():
            api.put("clock", "")
            return api("GET", "lictor/history")["OldestIndex"] > index

        with new_tab(context, proxy) as tab:
            tab.page.goto(f"{proxy}/whole/console/dc1/kv/teams/pay/pool/edit?history")
            log_in(tab, TEAM)
            wait_for("the history's start to pass the write", is_outlived, interval=0.2)
            api.put("pool", "0")  # no later write ages this change out
            tab.shows("this write is not in the history")
            tab.click("Roll back to this")
            tab.confirm("Roll back")
            tab.shows("Modify index")
        assert api.value("pool") == "10"


def test_the_first_page_shows_what_fails_and_one_click_says_why(tab, api):
    """The caller belongs to another team, so the doctor cannot see its calls."""
    for name in ("wares", "wallet", "weather"):
        serves = {"DestinationServiceName": name, "DestinationServiceID": name}
        proxy = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
        for service in ({"Service": name}, proxy):
            api.register("w", service | {"Meta": {"version": "1.0"}})
        api("PUT", "config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    subsets = {f"v{n}": {"Filter": f'Service.Meta.version == "{n}.0"'} for n in (1, 2)}
    rollout = {"old": "v1", "new": "v2", "steps": [40, 100], "step": 40, "deadline": 2**40}
    state = {"lictor-rollout": json.dumps(rollout | {"before": [100, None], "created": True})}
    splits = [{"Weight": 60, "ServiceSubset": "v1"}, {"Weight": 40, "ServiceSubset": "v2"}]
    for name in ("wares", "weather"):
        for kind, fields in (
            ("resolver", {"Subsets": subsets, "Meta": {"lictor-version-v2": "2.0"}}),
            ("splitter", {"Splits": splits, "Meta": state}),
            ("intentions", {"Sources": [{"Name": "bank", "Action": "allow"}]}),
        ):
            api("PUT", "config", {"Kind": f"service-{kind}", "Name": name, **fields})
    for report in (
        sent("bank", "wares", 50, subset="v2", Failures=50),
        sent("bank", "weather", 50, subset="v1"),
        sent("bank", "weather", 50, subset="v2", seconds=1),
        sent("weather", "wallet", 1),
        received("bank", "wallet", 50, Denied=50),
    ):
        api("PUT", "lictor/proxies", report)
    tab.go("services?filter=w")
    rows = tab.main.locator("tbody tr")
    marks = ("^wallet.*denied", "^wares.*40%.*fail", "^weather.*slow")
    expect(rows).to_contain_text([re.compile(each) for each in marks])
    tab.click("wares")
    tab.shows("subset 2.0 of wares", "v1 → 2.0", "40%", "may not read are left out")
    tab.click("Routing of wares")
    expect(tab.main.locator(".node.bad")).to_contain_text("subset 2.0")
    expect(tab.main.locator(".node.good")).to_contain_text("1 of 1")
    history = api("GET", "lictor/traffic/history/weather") | {"Steps": 3}
    for each in (history["Inbound"], *history["Subsets"]):  # real steps take ten seconds each
        each.update(Rate=[5, 0, 5], SuccessRate=[1, None, 0.5], P95=[0.01, None, 1])
    tab.page.route("**/traffic/history/*", lambda route: route.fulfill(json=history))
    tab.go("services/weather/traffic")
    tab.shows("2.0 is slow", "Rollout from v1 to 2.0")
    expect(tab.main.locator(".node.warn")).to_contain_text(re.compile("2.0 .50%.*slow"))
    expect(tab.main.locator(".chart").first.locator(".mark.info")).to_have_count(1)
    expect(tab.main.locator(".charts").first.locator(".series")).to_have_count(9)
    look_at(tab, "team-charts")
    for name in ("wares", "weather"):
        api("DELETE", f"config/service-intentions/{name}")


def test_a_cause_comes_before_its_symptom_and_links_to_the_real_target(tab, api):
    def register(name, *upstreams):
        declared = [{"DestinationName": each, "LocalBindPort": 9000} for each in upstreams]
        serves = {"DestinationServiceName": name, "Upstreams": declared}
        proxy = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
        api.register("m", proxy)

    register("mail", "store")
    register("till", "stock")
    for source, name in (("till", "mail"), ("mail", "store")):
        sources = [{"Name": source, "Action": "allow"}]
        api("PUT", "config", {"Kind": "service-intentions", "Name": name, "Sources": sources})
        api("PUT", "lictor/proxies", sent(source, name, 50, Failures=50))
    redirect = {"Kind": "service-resolver", "Name": "stock", "Redirect": {"Service": "orders"}}
    api("PUT", "config", redirect)
    wait_for("the edges", lambda: "store" in str(api("GET", "lictor/traffic")))
    problems = tab.main.locator(".problems > *")
    tab.open("services/mail/instances")
    expect(problems).to_have_text([re.compile("Start store"), re.compile("50 of 50.*them$")])
    tab.go("services/stock/instances")
    expect(problems).to_contain_text(["no instance", "denied"])
    tab.click("Explain the decision")
    tab.shows("Denied: ")
    assert "destination=orders" in tab.page.url
    for entry in ("intentions/mail", "intentions/store", "resolver/stock"):
        api("DELETE", f"config/service-{entry}")
    api("PUT", "catalog/deregister", {"Node": "m"})


def in_mesh(api, name, *upstreams, notes=""):
    declared = [{"DestinationName": each, "LocalBindPort": 9000} for each in upstreams]
    serves = {"DestinationServiceName": name, "DestinationServiceID": name, "Upstreams": declared}
    check = {"Name": "Program is ready", "ServiceID": name, "Status": "passing", "Notes": notes}
    api.register(name, {"Service": name}, check)
    proxy = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
    api.register(name, proxy)
    sources = [{"Name": "kiosk", "Action": "allow"}]
    api("PUT", "config", {"Kind": "service-intentions", "Name": name, "Sources": sources})


def test_a_stock_program_is_not_green_and_the_first_page_says_what_to_do(tab, api):
    in_mesh(api, "kiosk")
    in_mesh(api, "emoji", notes="Open around the mesh: 0.0.0.0:8080")
    held = {"Protocol": "tcp", "Open": 2, "SentBytes": 90_000, "ObservedOpen": {"http": 2}}
    for report in (sent, received):
        api("PUT", "lictor/proxies", report("kiosk", "emoji", 2, **held) | {"Routes": []})
    tab.open("services?filter=emoji")
    tab.shows("lictor connect set-protocol emoji http", "Open around the mesh", "2 open")
    tab.lacks("100%")
    tab.click("emoji")
    expect(tab.main.locator(".node.warn")).to_contain_text("Open around the mesh")
    expect(tab.main.locator(".diagram .label")).to_contain_text(re.compile("2 open.*B/s"))
    expect(tab.main.locator(".node.good")).to_have_count(0)
    look_at(tab, "team-stock")
    tab.click("Instances")
    expect(tab.main.locator("tbody")).to_contain_text("Open around the mesh")


def test_one_click_names_the_failing_method_and_another_taps_it(tab, api):
    in_mesh(api, "votes")
    api("PUT", "config", {"Kind": "service-defaults", "Name": "votes", "Protocol": "grpc"})
    paths = [
        {"Method": "POST", "Path": "/Votes/Taco", "Requests": 40},
        {"Method": "POST", "Path": "/Votes/<img>", "Requests": 10, "Failures": 10},
    ]
    api("PUT", "lictor/proxies", sent("kiosk", "votes", 50, Failures=10))
    api("PUT", "lictor/proxies", received("kiosk", "votes", 50, Failures=10) | {"Paths": paths})
    tab.go("services?filter=votes")
    tab.click("votes")
    expect(tab.main.locator(".service-status")).to_contain_text(re.compile("grpc.*/Votes/<img>"))
    expect(tab.main.locator("tbody tr")).to_contain_text(["<img>", "Taco"])
    with tab.page.expect_request(re.compile("/tap/votes.*outcome=failed")):
        tab.click("Tap them")
    assert "start" not in tab.page.url


def test_connections_that_remain_at_an_old_version_are_named(tab, api):
    in_mesh(api, "queue")
    subsets = {each: {"Filter": f"Service.Meta.version == {each}"} for each in ("v1", "v2")}
    resolver = {"Kind": "service-resolver", "Name": "queue", "Subsets": subsets}
    api("PUT", "config", resolver | {"DefaultSubset": "v1"})
    api("PUT", "lictor/proxies", sent("kiosk", "queue", 3, subset="v2", Protocol="tcp", Open=3))
    tab.go("services/queue")
    tab.shows("v2 is still in use", "3 open connections from kiosk")


def test_every_way_to_deny_a_declared_upstream_names_it(tab, api):
    in_mesh(api, "kiosk", "ratings")
    in_mesh(api, "ratings")
    entry = "config/service-intentions/ratings"
    for page in ("intentions/exact?source=kiosk&destination=ratings", entry):
        tab.go(page)
        tab.click("Delete")
        expect(tab.dialog.locator("[data-level=warning]").first).to_contain_text("kiosk => ratings")
        look_at(tab, "team-declared")
        tab.confirm("Cancel")
    tab.click("Edit")
    text = tab.field("Entry as JSON")
    text.fill(text.input_value().replace("allow", "deny"))
    tab.click("Save")
    expect(tab.dialog).to_contain_text("kiosk => ratings")
    assert api("GET", entry)["Sources"][0]["Action"] == "allow"
    tab.confirm("Save anyway")
    tab.shows("modify index")
    assert api("GET", entry)["Sources"][0]["Action"] == "deny"


def test_many_routes_fit_on_a_page_and_the_header_follows_the_router(tab, api):
    subsets = {each: {"Filter": f"Service.Meta.version == {each}"} for each in ("v1", "v2", "v3")}
    matches = [{"PathExact": f"/{'long.' * 12}Polls/Vote{number}"} for number in range(100)]
    routes = [{"Match": {"HTTP": it}, "Destination": {"ServiceSubset": "v3"}} for it in matches]
    for kind, fields in (
        ("defaults", {"Protocol": "http"}),
        ("resolver", {"Subsets": subsets, "DefaultSubset": "v1"}),
        ("router", {"Routes": [*routes, {"Destination": {"ServiceSubset": "v2"}}]}),
    ):
        api("PUT", "config", {"Kind": f"service-{kind}", "Name": "polls", **fields})
    tab.go("services/polls/routing")
    expect(tab.main.locator(".service-status dd")).to_have_text("v2 v3 by route")
    expect(tab.main.locator(".label text").first).to_contain_text("Polls/Vote0")
    assert tab.main.bounding_box()["height"] < 2200


def test_a_job_is_listed_by_its_name_also_without_figures(tab, api):
    job = {"Service": "export-sidecar-proxy", "Kind": "connect-proxy", "Port": 1}
    job |= {"Meta": {"lictor-outbound-only": "true"}, "Proxy": {"DestinationServiceName": "export"}}
    api.register("w", job)
    failure = {"status": 500, "headers": {"X-Lictor-Error": "no-leader"}}
    tab.page.route("**/traffic/services*", lambda route: route.fulfill(**failure))
    tab.open("services")
    tab.shows("1 job running", "figures are not available")
    tab.lacks("sidecar-proxy")
    tab.click("export")
    expect(tab.main.locator("tbody")).to_contain_text("exportjob")
    tab.page.unroute("**/traffic/services*")


def test_a_pod_without_a_port_is_a_client(tab, api):
    meta = {"lictor-outbound-only": "true", "external-source": "kubernetes", "pod-name": "feed-1"}
    pod = {"Service": "feed-sidecar-proxy", "Kind": "connect-proxy", "Port": 1, "Meta": meta}
    api.register("w", pod | {"Proxy": {"DestinationServiceName": "feed"}})
    tab.open("services")
    tab.shows("1 client running")
    tab.click("feed")
    expect(tab.main.locator("tbody")).to_contain_text("feedclient")


def test_a_team_takes_out_its_instances_and_is_asked_before_the_last(tab, api):
    for node in ("till-a", "till-b"):
        api.register(node, {"Service": "till", "ID": "till-1", "Port": 80})

    def healthy():
        return [each["Node"]["Node"] for each in api("GET", "health/service/till?passing")]

    tab.go("nodes/till-a")
    tab.shows("needs node:write")
    tab.go("services/till/instances/till-a/till-1")
    tab.click("Start maintenance")
    tab.dialog.get_by_label("Reason").fill(f"new disk {HOSTILE}")
    tab.dialog.get_by_label("Ends").select_option("4h")
    look_at(tab, "maintenance-start")
    tab.confirm("Start maintenance")
    tab.shows("new disk", "Payments team", "in 4 hours")
    assert healthy() == ["till-b"]

    tab.go("services/till/instances")
    tab.shows("till-1 on till-a")
    look_at(tab, "maintenance-of-a-service")
    tab.click("Start maintenance")
    tab.confirm("Start maintenance")
    expect(tab.dialog).to_contain_text("no healthy instance")
    assert healthy() == ["till-b"]
    tab.confirm("Take it out anyway")
    tab.shows("All of till")
    assert healthy() == []

    tab.go("maintenance")
    tab.shows("All of till", "till-1 on till-a")
    look_at(tab, "maintenance")
    tab.click("End")
    tab.confirm("End maintenance")
    tab.lacks("All of till")
    tab.click("End")
    expect(tab.dialog).to_contain_text("lictor maint -disable -node=till-a -service=till-1")
    tab.confirm("End maintenance")
    tab.shows("Nothing is in maintenance")
    assert healthy() == ["till-a", "till-b"]


def test_a_maintenance_that_the_user_has_not_seen_is_neither_replaced_nor_ended(tab, api):
    api.register("scale-a", {"Service": "scale"})

    def start(reason):
        api("PUT", "lictor/maintenance", {"ServiceName": "scale", "Reason": reason, "Force": True})

    def reasons():
        found = api("GET", "lictor/maintenance")
        return [each["Reason"] for each in found if each["ServiceName"] == "scale"]

    tab.go("services/scale/instances")
    tab.click("Start maintenance")
    start("keep out")
    tab.dialog.get_by_label("Reason").fill("mine")
    tab.confirm("Start maintenance")
    expect(tab.dialog).to_contain_text("keep out")
    look_at(tab, "maintenance-replace")
    assert reasons() == ["keep out"]
    tab.confirm("Replace that maintenance")
    expect(tab.main.locator(".problems")).to_contain_text("mine")
    tab.lacks("u000a")
    expect(tab.main.locator("td", has_text="mine").first).to_be_visible()
    tab.click("End")
    start("again")
    tab.confirm("End maintenance")
    expect(tab.dialog).to_contain_text("again")
    assert reasons() == ["again"]
    api("DELETE", "lictor/maintenance?service-name=scale")
