"""The editor, the search and the locks of the key/value store, in a browser."""

from __future__ import annotations

import re

import pytest
import trustme
from playwright.sync_api import expect
from support.browser import WIDE
from support.ui_site import look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

REPLACE = "Replace the stored version"


def edit(tab, api, key, stored, draft):
    api.put(key, stored)
    tab.go(f"kv/teams/pay/{key}/edit?edit")
    tab.field("Value").fill(draft)


def button(tab, name):
    return tab.main.get_by_role("button", name=name, exact=True)


def press_enter(tab, control, key):
    """Save with the keyboard, and wait until the editor has read the conflicting value."""
    with tab.page.expect_response(lambda reply: reply.url.endswith(f"/v1/kv/teams/pay/{key}")):
        control.press("Enter")
    expect(button(tab, "Save")).to_be_enabled()


def lose_next_response(tab):
    def lose(route):
        assert route.fetch().json() is True
        route.abort()

    tab.page.route(re.compile(r"/v1/kv/.*cas="), lose, times=1)
    tab.click("Save")
    tab.shows("may or may not")


def test_only_the_labelled_button_replaces_a_value_that_has_changed(tab, api):
    edit(tab, api, "clash", "first", "ours")
    api.put("clash", "\n".join(f"their line {number}" for number in range(30)))
    tab.page.set_viewport_size({"width": 360, "height": 420})
    for _ in range(2):
        press_enter(tab, button(tab, "Save"), "clash")
        expect(tab.main.get_by_role("alert")).to_be_in_viewport(ratio=1)
    tab.page.set_viewport_size(WIDE)
    assert api.value("clash").startswith("their line")
    api.put("clash", "a third")
    tab.click(REPLACE)
    expect(tab.main.locator("del")).to_have_text(["- a third"])
    assert api.value("clash") == "a third"
    tab.field("Value").fill("a third, and ours")
    expect(tab.main.locator("ins mark")).to_have_text(", and ours")
    look_at(tab, "key-conflict")
    tab.click(REPLACE)
    tab.shows("Modify index")
    assert api.value("clash") == "a third, and ours"


def test_creating_a_key_that_exists_does_not_replace_it(tab, api):
    api.put("taken", "theirs")
    tab.go("kv/teams/pay/?create")
    tab.field("Value").fill("ours")
    tab.field("Key").fill("taken")
    for _ in range(2):
        press_enter(tab, tab.field("Key"), "taken")
    assert api.value("taken") == "theirs"
    tab.click(REPLACE)
    tab.shows("Modify index")
    assert api.value("taken") == "ours"


def test_a_double_click_on_save_anyway_does_not_replace_a_changed_value(tab, api):
    edit(tab, api, "app.json", "{}", "{")
    api.put("app.json", "[]")
    tab.click("Save")
    button(tab, "Save anyway").dblclick(delay=150)
    expect(button(tab, REPLACE)).to_be_visible()
    assert api.value("app.json") == "[]"
    tab.click(REPLACE)
    tab.shows("Modify index")
    assert api.value("app.json") == "{"


@pytest.mark.parametrize("last", ["second", "third"])
def test_a_save_whose_response_was_lost_is_no_conflict(tab, api, last):
    edit(tab, api, f"lost-{last}", "first", "second")
    lose_next_response(tab)
    tab.field("Value").fill(last)
    tab.click("Save")
    tab.shows("Modify index")
    expect(tab.page.locator(".toast")).to_contain_text("Saved")
    assert api.value(f"lost-{last}") == last


def test_a_write_after_a_lost_response_is_a_conflict(tab, api):
    edit(tab, api, "lost", "first", "second")
    lose_next_response(tab)
    api.put("lost", "theirs")
    tab.click("Save")
    expect(button(tab, REPLACE)).to_be_visible()
    assert api.value("lost") == "theirs"


def test_bad_base64_is_refused_with_a_sentence(tab, api):
    edit(tab, api, "encoded", "", "")
    tab.field("The value is base64, for binary data").check()
    for text in ("AAAAA", "AA=", "A!AA", "AAAA===="):
        tab.field("Value").fill(text)
        tab.click("Save")
        expect(tab.main.get_by_role("alert")).to_contain_text("not base64")
        tab.lacks("atob")


def test_a_diff_marks_what_changed_in_a_line_and_shows_blanks(tab, api):
    long = "x" * 100_000
    stored = f"port = 8080 # public\nname = web\n  key: 1\na b\n{long}1{long}"
    draft = f"port = 8081 # private\nname = web \n\tkey: 1\na\u00a0b\n{long}2{long}\n"
    edit(tab, api, "alike", stored, draft)
    added = tab.main.locator("ins")
    expect(added).to_have_count(6)
    marks = [line.locator("mark").all_text_contents() for line in added.all()]
    assert marks == [["1", "private"], [" "], ["\t"], ["\u00a0"], ["2"], []]
    assert added.nth(1).locator(".spaces").bounding_box()["width"] > 0
    symbols = [each.get_attribute("data-symbol") for each in added.locator(".blank").all()]
    assert symbols == ["→", "U+00A0", "↵"]
    assert len(added.nth(4).text_content()) < 1000
    look_at(tab, "key-diff")
    api.put("alike", "line\r\n")
    api.put("alike", "line\n")
    tab.open("kv/teams/pay/alike/edit?history")
    expect(tab.main.locator("del mark .blank").first).to_have_attribute("data-symbol", "CR")


def test_search_results_follow_changes_and_hide_private_keys(tab, api):
    key = trustme.CA().private_key_pem.bytes().decode()
    api.put("found/key", key)
    api.put("found/old", "the end")
    tab.go("kv/teams/pay/found/?filter=END")
    results = tab.main.locator(".items a")
    expect(results).to_have_text([re.compile("key$"), re.compile("old$")])
    assert key.split("\n-----END")[0][-12:] not in tab.page.content()
    api.put("found/old", "over")
    api.put("found/new", "an ending")
    expect(results).to_have_text([re.compile("key$"), re.compile("new$")])


def test_locked_keys_are_marked_and_named_before_their_session_ends(tab, api):
    api.register("worker", None)
    body = {"Name": "cron", "Node": "worker", "NodeChecks": [], "Behavior": "delete"}
    session = api("PUT", "session/create", body)["ID"]
    api.put("jobs/free", "")
    for key in ("teams/pay/jobs/daily", "teams/pay/jobs/hourly", "teams/bank/job"):
        assert api("PUT", f"kv/{key}?acquire={session}", b"cron")
    tab.go("kv/teams/pay/jobs/")
    expect(tab.main.locator(".tree a")).to_have_text(["dailylocked", "free", "hourlylocked"])
    for page in ("kv/teams/pay/jobs/daily/edit", "nodes/worker"):
        tab.go(page)
        tab.shows("teams/pay/jobs/dailyteams/pay/jobs/hourly")
        look_at(tab, f"key-locks-{page.partition('/')[0]}")
    tab.click("End session")
    expect(tab.dialog).to_contain_text(re.compile("deletes 2 keys.*daily.*hourly.*may not read"))
    expect(tab.dialog).not_to_contain_text("bank")
    look_at(tab, "key-end-session")
    tab.confirm("End session")
    tab.lacks("cron")
    assert api.value("jobs/daily") is None
