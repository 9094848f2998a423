"""The web UI at three secured servers: HTTPS, changes of leader, and servers that stop."""

from __future__ import annotations

import re
import time
from contextlib import ExitStack, suppress

import pytest
import trustme
from playwright.sync_api import expect
from support.browser import WIDE, new_tab
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import free_port
from support.ui_site import CONFIG, ROOT, Operator, log_in, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

RECOVERY = "the-recovery-token"
UNUSED = "1b2c3d4e-5f60-4a7b-8c9d-0e1f2a3b4c5d"
SETTINGS = f"""-hcl=acl {{ tokens {{ agent_recovery = "{RECOVERY}" }} }}
performance {{ rpc_hold_timeout = "5s" }}"""
UNCERTAIN = "may or may not have been made"

GREEN = """() => {
  const probe = document.documentElement.appendChild(document.createElement("i"));
  probe.className = "text-good";
  const green = getComputedStyle(probe).color;
  probe.remove();
  const paints = (node) => ["color", "fill", "stroke"].map((it) => getComputedStyle(node)[it]);
  return [...document.querySelectorAll("main *")].filter((it) => paints(it).includes(green)).length;
}"""


@pytest.fixture(scope="module")
def https_port():
    return free_port()


@pytest.fixture(scope="module")
def servers(context, tmp_path_factory, https_port):
    directory = tmp_path_factory.mktemp("cluster")
    pem = directory / "https.pem"
    trustme.CA().issue_cert("ui.example.test").private_key_and_cert_chain_pem.write_to_path(pem)
    tls = f'tls {{ https {{ cert_file = "{pem}" key_file = "{pem}" }} }}'
    with ProcessCluster(directory, 3, CONFIG, SETTINGS) as cluster:
        cluster.agent.arguments.append(f"-hcl=ports {{ https = {https_port} }}\n{tls}")
        cluster.launch()
        wait_for("history", Operator(cluster.agent).is_ready)
        yield cluster


@pytest.fixture
def cluster(servers):
    """The servers, all of them running and healthy."""
    servers.launch()

    def is_healthy():
        with suppress(OSError):
            state = Operator(servers.agent)("GET", "operator/autopilot/state")
            return state["Healthy"] and state["FailureTolerance"] == 1

    wait_for("healthy servers", is_healthy)
    yield servers
    for server in servers.running():
        server.resume()


@pytest.fixture
def visit(context):
    """Opens a page at a URL in a new tab, after logging in."""
    with ExitStack() as tabs:

        def open_page(url, path, secret=ROOT, browser=context):
            tab = tabs.enter_context(new_tab(browser, url))
            tab.open(f"login?next=/ui/dc1/{path}")
            log_in(tab, secret)
            return tab

        yield open_page


def banner(tab):
    return tab.page.locator(".banner")


def edit(tab, text):
    tab.click("Edit")
    tab.field("Value").fill(text)


def test_a_key_is_saved_and_followed_over_https(cluster, visit, context, https_port):
    api = Operator(cluster.agent)
    api("PUT", "kv/secure", b"one")
    browser = context.browser.new_context(viewport=WIDE, ignore_https_errors=True)
    tab = visit(f"https://ui.example.test:{https_port}", "kv/secure/edit", browser=browser)
    edit(tab, "two")
    tab.click("Save")
    expect(tab.page.locator(".toast")).to_contain_text("Saved")
    assert api("GET", "kv/secure")[0]["Value"] == "dHdv"
    api("PUT", "kv/secure", b"three")
    tab.shows("three")
    browser.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.click("Copy")
    tab.shows("Copied")
    assert tab.page.evaluate("navigator.clipboard.readText()") == "three"
    expect(banner(tab)).to_be_empty()
    assert all(url.startswith(tab.url) for url in tab.requests)


@pytest.mark.parametrize(
    ("action", "frozen"), [("Save", "leader"), ("Save", "followers"), ("Roll back", "followers")]
)
def test_a_write_during_a_change_of_leader_is_made_once(cluster, visit, action, frozen):
    """A frozen leader leaves a forwarded write in doubt; frozen followers, one in its own log."""
    leader, followers = cluster.leader(), cluster.followers()
    serving, paused = (followers[0], [leader]) if frozen == "leader" else (leader, followers)
    api, key = Operator(serving), f"{action[0]}-{frozen}"
    for value in (b"desired", b"present"):
        api("PUT", f"kv/{key}", value)
    tab = visit(serving.url, f"kv/{key}/edit")
    if action == "Save":
        edit(tab, "desired")
    else:
        tab.click("History")
        tab.click("Roll back to this")
        expect(tab.dialog).to_be_visible()

    def revisions():
        with suppress(OSError):
            return len(api("GET", f"lictor/history/kv/{key}?consistent"))

    done = tab.page.locator(".toast", has_text=re.compile("Saved|Rolled back"))
    problem = tab.page.locator("form [role=alert]")
    for server in paused:
        server.pause()
    tab.click(action)
    expect(done.or_(problem)).to_be_visible()
    reported = "" if done.count() else problem.text_content()
    for server in paused:
        server.resume()
    assert "rpc error" not in reported
    made = wait_for("a leader", revisions) - 2
    assert made == (not reported) or UNCERTAIN in reported, reported
    if reported:
        tab.click(action)
        expect(done).to_be_visible()
    assert revisions() == 3
    assert api("GET", f"kv/{key}")[0]["Value"] == "ZGVzaXJlZA=="


def test_no_page_of_a_frozen_agent_is_green_and_each_recovers(cluster, visit):
    agent = cluster.followers()[0]
    Operator(agent)("PUT", "kv/frozen", b"before")
    editor = visit(agent.url, "kv/frozen/edit")
    edit(editor, "after")
    polling, blocking = visit(agent.url, "servers"), visit(agent.url, "nodes")
    for tab in (polling, blocking):
        wait_for("green", lambda tab=tab: tab.page.evaluate(GREEN))

    agent.pause()
    began = time.monotonic()  # noqa: TID251
    editor.click("Save")
    for tab in (polling, blocking):
        expect(banner(tab).locator(".bad")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d"))
        assert tab.page.evaluate(GREEN) == 0
    assert time.monotonic() - began < 20  # noqa: TID251 - about 9 s on a quiet machine
    polling.lacks("Healthy")
    editor.shows(UNCERTAIN)
    look_at(polling, "frozen-servers")
    look_at(blocking, "frozen-nodes")

    agent.resume()
    for tab in (polling, blocking):
        expect(banner(tab)).to_be_empty()
        wait_for("green", lambda tab=tab: tab.page.evaluate(GREEN))


def test_servers_stop_one_by_one_and_an_operator_still_logs_in(cluster, visit):
    leader, (first, second) = cluster.leader(), cluster.followers()
    api = Operator(leader)
    reader = [{"Name": "builtin/global-read-only"}]
    api("PUT", "acl/token", {"SecretID": UNUSED, "Description": "On call", "Policies": reader})
    tab = visit(leader.url, "servers")
    tab.shows("Healthy")

    first.kill()
    tab.shows("Writes still work", f"{first.name} became unhealthy just now")
    stopped = tab.page.get_by_role("link", name=first.name, exact=True)
    row = tab.main.get_by_role("table", name="servers").locator("tr", has=stopped)
    expect(row.locator("[data-label=Lag]")).to_have_text(re.compile(r"^\d entr"))
    expect(row.locator("[data-label='Last contact']")).to_have_text(re.compile(r"^[\d.]+s$"))
    look_at(tab, "stopped-follower")

    second.kill()
    expect(banner(tab).locator(".bad")).to_contain_text("writes fail")
    tab.lacks("Healthy")
    assert tab.page.evaluate(GREEN) == 0
    expect(tab.page.get_by_title("Your token")).to_contain_text("Initial Management Token")

    for secret, name in ((UNUSED, "On call"), (RECOVERY, "Recovery token")):
        tab.page.get_by_title("Your token").click()
        tab.lacks("deleted")
        tab.click("Log out")
        log_in(tab, secret)
        expect(tab.page.get_by_title("Your token")).to_contain_text(name)
        members = tab.main.get_by_role("table", name="members")
        expect(members.locator("tbody tr")).to_have_count(3)
        look_at(tab, "no-leader")
        banner(tab).get_by_role("link", name="doctor").click()
        tab.shows("no leader", "servers alive in gossip")
        tab.lacks("rpc error")
    look_at(tab, "no-leader-doctor")

    cluster.launch()
    expect(banner(tab)).to_be_empty()
    tab.go("servers")
    tab.shows("Access denied", "recovery token")
    expect(members.locator("tbody tr")).to_have_count(3)
