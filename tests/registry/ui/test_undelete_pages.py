"""Deleting keys in the web UI, and undoing that."""

from __future__ import annotations

import re
import threading

import pytest
from playwright.sync_api import expect
from support.browser import HOSTILE
from support.ui_site import TEAM, look_at, running

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

PAY = "teams/pay"


@pytest.fixture(scope="module")
def api(context, tmp_path_factory):
    excluding = f'-hcl=history {{ exclude = ["{PAY}/mixed/vault"] }}'
    with running(tmp_path_factory.mktemp("agent"), excluding) as api:
        yield api


def fill(api, *keys):
    for start in range(0, len(keys), 64):
        steps = [{"Verb": "set", "Key": f"{PAY}/{key}", "Value": "b2xk"} for key in keys]
        api("PUT", "txn", [{"KV": step} for step in steps[start : start + 64]])


def delete(api, prefix):
    api("DELETE", f"kv/{PAY}/{prefix}?recurse", token=TEAM)


def names(api, prefix):
    return [key.removeprefix(f"{PAY}/") for key in api("GET", f"kv/{PAY}/{prefix}?keys") or ()]


def open_restore(tab, folder):
    tab.go(f"kv/{PAY}/{folder}?deleted")
    tab.click("Restore")
    expect(tab.dialog).to_be_visible()


def restore(tab):
    tab.confirm("Restore")
    expect(tab.page.locator(".toast")).to_contain_text("Restored")
    expect(tab.dialog).to_have_count(0)
    tab.shows("No deleted keys")


def test_a_restore_keeps_newer_work_and_a_rollback_names_it_first(tab, api):
    keys = [f"inv/k{number:02}" for number in range(30)]
    fill(api, *keys)
    delete(api, "inv/")
    api.put("inv/new", "new")
    api.put("inv/k29", "new")
    tab.go(f"kv/{PAY}/inv/?timeline")
    tab.main.get_by_role("button", name="Roll back to before this").nth(2).click()
    harm = tab.dialog.get_by_role("status").first
    expect(harm).to_have_text(re.compile(r"deletes 1 key.*inv/new.*overwrites 1 key.*inv/k29$"))
    expect(harm).to_be_in_viewport()
    look_at(tab, "rollback-harm")
    tab.confirm("Cancel")
    open_restore(tab, "inv/")
    expect(tab.dialog).to_contain_text(re.compile(r"Restore 29 keys.*inv/k29.*inv/k00"))
    restore(tab)
    assert names(api, "inv/") == [*keys, "inv/new"]
    assert [api.value(key) for key in ("inv/k00", "inv/k29", "inv/new")] == ["old", "new", "new"]


def test_only_the_deleted_prefix_returns_also_by_the_command_that_is_shown(tab, api, monkeypatch):
    fill(api, "app/db/host", "app/dbpool", f"app/db/{HOSTILE}", "app/web/port")
    delete(api, "app/db")
    api.put("app/web/port", "new")
    open_restore(tab, "app/")
    expect(tab.dialog).to_contain_text(HOSTILE)
    monkeypatch.setattr(tab, "url", f"http://{api.agent.address}")  # lictor takes no sub-path
    tab.run_command(TEAM)
    assert [api.value(key) for key in ("app/dbpool", "app/web/port")] == ["old", "new"]
    tab.confirm("Restore")
    expect(tab.dialog).to_contain_text("Restored 0 keys of 3")
    tab.confirm("Close")


def test_a_program_that_keeps_writing_one_key_does_not_defeat_a_restore(tab, api):
    fill(api, "busy/a", "busy/b", "busy/beat")
    delete(api, "busy/")
    api.put("busy/beat", "0")
    stop = threading.Event()

    def beat():
        for number in range(1, 5000):
            api.put("busy/beat", str(number))
            if stop.wait(0.05):
                return

    writer = threading.Thread(target=beat)
    writer.start()
    try:
        open_restore(tab, "busy/")
        api.put("busy/beat", "between the review and the restore")
        restore(tab)
    finally:
        stop.set()
        writer.join()
    assert [api.value(f"busy/{key}") == "old" for key in ("a", "b", "beat")] == [True, True, False]


def test_an_excluded_key_is_named_before_the_delete_and_after_it(tab, api):
    fill(api, "mixed/a", "mixed/b", "mixed/vault-key")
    tab.go(f"kv/{PAY}/mixed/")
    tab.click("Delete folder")
    expect(tab.dialog).to_contain_text(
        re.compile("3 keys.*1 key cannot be brought back.*vault-key")
    )
    look_at(tab, "delete-excluded")
    tab.confirm("Delete")
    expect(tab.dialog).to_have_count(0)
    open_restore(tab, "mixed/")
    expect(tab.dialog).to_contain_text("vault-key: it is in history.exclude")
    look_at(tab, "restore-excluded")
    restore(tab)
    assert names(api, "mixed/") == ["mixed/a", "mixed/b"]
    tab.go(f"kv/{PAY}/mixed/vault-key/edit?history")
    tab.shows("is in history.exclude")
    tab.lacks("has not existed")
    look_at(tab, "history-excluded")


@pytest.mark.parametrize("way", ["deleted", "timeline"])
def test_a_locked_key_returns_without_its_lock(tab, api, way):
    session = api("PUT", "session/create", {"NodeChecks": []})["ID"]
    assert api("PUT", f"kv/{PAY}/{way}/leader?acquire={session}&flags=7", b"pg1")
    delete(api, f"{way}/")
    api("PUT", f"session/destroy/{session}")
    tab.go(f"kv/{PAY}/{way}/?{way}")
    tab.click("Restore" if way == "deleted" else "Roll back to before this")
    tab.confirm("Restore" if way == "deleted" else "Roll back")
    expect(tab.dialog).to_have_count(0)
    [entry] = api("GET", f"kv/{PAY}/{way}/leader")
    assert (api.value(f"{way}/leader"), entry["Flags"], entry.get("Session")) == ("pg1", 7, None)


@pytest.mark.parametrize("count", [253, 2100])
def test_a_large_delete_is_one_row(tab, api, count):
    keys = [f"bulk{count}/{number:04}" for number in range(count)]
    fill(api, *keys)
    delete(api, f"bulk{count}/")
    tab.go(f"kv/{PAY}/bulk{count}/?deleted")
    expect(tab.main.locator("tbody tr")).to_have_text([re.compile(f"^{count:,} keys")])
    look_at(tab, "deleted-large")
    tab.click("Restore")
    restore(tab)
    assert names(api, f"bulk{count}/") == keys


def test_a_folder_that_does_not_exist_is_not_reported_as_deleted(tab, api):
    tab.go(f"kv/{PAY}/none/")
    tab.click("Delete folder")
    expect(tab.dialog).to_contain_text("Nothing to delete")
    look_at(tab, "delete-nothing")
    tab.confirm("Close")
    fill(api, "none/a")
    tab.click("Delete folder")
    expect(tab.dialog).to_contain_text("1 key")
    delete(api, "none/")
    tab.confirm("Delete")
    expect(tab.dialog.get_by_role("alert")).to_contain_text("Nothing to delete")
    expect(tab.page.locator(".toast", has_text="Deleted")).to_have_count(0)


def test_a_folder_that_has_grown_since_its_count_is_not_deleted(tab, api):
    fill(api, "grown/a")
    tab.go(f"kv/{PAY}/grown/")
    tab.click("Delete folder")
    expect(tab.dialog).to_contain_text("restored")
    tab.dialog.get_by_role("checkbox").check()
    expect(tab.dialog.get_by_text("restored")).to_be_hidden()
    fill(api, "grown/b")
    tab.confirm("Delete")
    expect(tab.dialog.get_by_role("alert")).to_contain_text("2 keys")
    assert api.value("grown/b") is not None
