"""Each guarded write, made by the command line and in the web UI, gets the same verdict."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Callable
from typing import NamedTuple

import pytest
from playwright.sync_api import expect
from support.browser import Tab
from support.polling import wait_for
from support.processes import lictor_command
from support.proxy_reports import sent
from support.ui_site import ROOT, RULES, TEAM, look_at

pytestmark = [pytest.mark.acceptance, pytest.mark.slow, pytest.mark.needs_browser]

LEVELS = ("refusal", "objection", "warning", "note")


def entry(kind, name, **fields):
    return {"Kind": f"service-{kind}", "Name": name, **fields}


def resolver(second="v2"):
    subsets = {"v1": "v1", "v2": second}
    filters = {name: {"Filter": f"Service.Meta.version == {it}"} for name, it in subsets.items()}
    return entry("resolver", "api", Subsets=filters)


def intentions(name, **source):
    return entry("intentions", name, Sources=[{"Name": "web", **source}])


GET_ONLY = [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]
ENTRIES = [
    entry("defaults", "api", Protocol="http"),
    entry("defaults", "cart", Protocol="http"),
    resolver(),
    entry("splitter", "api", Splits=[{"Weight": 50, "ServiceSubset": it} for it in ("v1", "v2")]),
    intentions("api", Action="allow"),
    intentions("cart", Permissions=GET_ONLY),
    intentions("db", Action="allow"),
]


@pytest.fixture(scope="module")
def mesh(api):
    for name, version in (("api", "v1"), ("api", "v2"), ("cart", ""), ("db", ""), ("web", "")):
        callees = ("api", "db") if name == "web" else ()
        upstreams = [
            {"DestinationName": it, "LocalBindPort": 9000 + at} for at, it in enumerate(callees)
        ]
        serves = {"DestinationServiceName": name, "Upstreams": upstreams}
        proxy = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": serves}
        for service in ({"Service": name}, proxy):
            api.register(f"{name}-{version}", service | {"Meta": {"version": version}})
    return api


def ids(api):
    """What the placeholders in commands and addresses stand for."""
    tokens = {"root": ROOT, "team": TEAM}
    found = {
        name: api("GET", "acl/token/self", token=it)["AccessorID"] for name, it in tokens.items()
    }
    history = api("GET", "lictor/history/config/service-resolver/api")
    broken = next((each["Index"] for each in history or () if "v3" in json.dumps(each)), 0)
    return found | {"policy": api("GET", "acl/policy/name/pay")["ID"], "broken": broken}


def reset(api):
    """Store what every case begins with, and report traffic for both versions of api."""
    for each in (*ENTRIES, resolver("v3"), resolver()):
        api("PUT", "config", each)
    api("DELETE", "config/service-defaults/db")
    policy = api("GET", "acl/policy/name/pay")
    api("PUT", f"acl/policy/{policy['ID']}", policy | {"Rules": RULES})
    team = {"Description": "Payments team", "Policies": [{"Name": "pay"}]}
    api("PUT", f"acl/token/{ids(api)['team']}", team)
    for version in ("v1", "v2"):
        api("PUT", "lictor/proxies", sent("web", "api", 20, subset=version))
    wait_for("traffic", lambda: api("GET", "lictor/traffic/subsets?service=api")["Rows"])


def stored(api):
    """What the guarded writes change, without indexes, IDs and times."""
    kinds = ("defaults", "resolver", "splitter", "intentions")
    records = [api("GET", f"config/service-{kind}") for kind in kinds]
    records += [api("GET", "acl/policy/name/pay"), api("GET", "acl/tokens")]

    def lasting(fields):
        return {k: v for k, v in fields.items() if not re.search("Index|ID$|Time|At$|Hash", k)}

    return json.loads(json.dumps(records), object_hook=lasting)


class Write(NamedTuple):
    level: str
    """The gravest level of its remarks."""
    named: str
    """What the gravest remark must name."""
    command: list[str]
    in_browser: Callable[[Tab, dict], None]
    document: dict | str | None = None
    """The command's standard input."""


def writing(document, level, named):
    def in_browser(tab, _):
        tab.go(f"config/{document['Kind']}/{document['Name']}?edit")
        tab.field("Entry as JSON").fill(json.dumps(document))
        tab.click("Save")

    return Write(level, named, ["config", "write", "-"], in_browser, document)


def deleting(kind, name, level, named):
    def in_browser(tab, _):
        tab.go(f"config/service-{kind}/{name}")
        tab.click("Delete")

    command = ["config", "delete", f"-kind=service-{kind}", f"-name={name}"]
    return Write(level, named, command, in_browser)


def denying(source, destination, level, named):
    def in_browser(tab, _):
        page = "exact" if source == "web" else "create"
        tab.go(f"intentions/{page}?source={source}&destination={destination}&edit")
        tab.field("Deny").check()
        tab.click("Review")

    command = ["intention", "create", "-replace", "-deny", source, destination]
    return Write(level, named, command, in_browser)


def roll_back(tab, _):
    tab.go("config/service-resolver/api/history")
    tab.click("Roll back to this")


def writing_rules(rules, level, named):
    def in_browser(tab, ids):
        tab.go(f"acls/policies/{ids['policy']}?edit")
        tab.field("Rules").fill(rules)
        tab.click("Save")

    return Write(
        level, named, ["acl", "policy", "update", "-name=pay", "-rules=-"], in_browser, rules
    )


def unlinking(token, policy, level, named):
    def in_browser(tab, ids):
        tab.go(f"acls/tokens/{ids[token]}?edit")
        tab.field(policy).uncheck()
        tab.click("Save")

    description = ["-description=Payments team"] if token == "team" else []
    command = ["acl", "token", "update", f"-id={{{token}}}", "-no-merge", *description]
    return Write(level, named, command, in_browser)


def delete_own_token(tab, ids):
    tab.go(f"acls/tokens/{ids['root']}")
    tab.click("Delete")


def delete_intention(tab, _):
    tab.go("intentions/exact?source=web&destination=db")
    tab.click("Delete")


WRITES = {
    "a served subset loses its instances": writing(resolver("v3"), "objection", "v2"),
    "a splitter names no subset": writing(
        entry("splitter", "api", Splits=[{"Weight": 100, "ServiceSubset": "v9"}]), "refusal", "v9"
    ),
    "an entry has an unknown field": writing(
        entry("defaults", "cart", Protocl="http"), "refusal", "Protocl"
    ),
    "a name ends with a space": writing(
        entry("intentions", "db", Sources=[{"Name": "web ", "Action": "deny"}]), "refusal", "web "
    ),
    "a TCP service gets a permission": writing(
        intentions("db", Permissions=GET_ONLY), "warning", "db"
    ),
    "a permission loses its protocol": deleting("defaults", "cart", "warning", "cart"),
    "a splitter loses its resolver": deleting("resolver", "api", "refusal", "splitter"),
    "a declared upstream is denied": denying("web", "db", "warning", "web => db"),
    "a declared upstream loses its allow": Write(
        "warning", "web => db", ["intention", "delete", "web", "db"], delete_intention
    ),
    "an unknown service is denied": denying("wbe", "db", "note", "wbe"),
    "a rollback empties a served subset": Write(
        "objection",
        "v2",
        ["config", "rollback", "-kind=service-resolver", "-name=api", "-to={broken}"],
        roll_back,
    ),
    "a deny is misspelled": writing_rules(
        'key-prefix "shop/payments/" { policy = "deny" }', "refusal", "key-prefix"
    ),
    "a denied prefix begins with a slash": writing_rules(
        'key_prefix "/shop/" { policy = "deny" }', "refusal", "/shop/"
    ),
    "a folder is denied as one key": writing_rules(
        RULES + 'key "teams/pay/vault/" { policy = "deny" }', "warning", "key_prefix"
    ),
    "a policy loses rules": writing_rules('mesh = "write"', "warning", "teams/pay/"),
    "the last manager loses its policy": unlinking("root", "global-management", "refusal", "ACLs"),
    "a token loses its policy": unlinking("team", "pay", "warning", "pay"),
    "a token deletes itself": Write(
        "refusal", "itself", ["acl", "token", "delete", "-id={root}"], delete_own_token
    ),
}


def run(api, write, *flags):
    known = ids(api)
    arguments = [*write.command[:2], *flags, *(it.format(**known) for it in write.command[2:])]
    environment = os.environ | {"LICTOR_HTTP_ADDR": api.agent.url, "LICTOR_HTTP_TOKEN": ROOT}
    return subprocess.run(
        [*lictor_command(), *arguments],
        input=write.document if isinstance(write.document, str) else json.dumps(write.document),
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )


def plain(text):
    return " ".join(text.replace("`", "").split()).rstrip(".")


def shown(tab):
    """The texts of the remarks on the page, by level."""
    expect(tab.page.locator("[data-level]").first).to_be_visible()
    texts = {it: tab.page.locator(f"[data-level={it}]").all_inner_texts() for it in LEVELS}
    return {level: list(map(plain, found)) for level, found in texts.items() if found}


@pytest.mark.parametrize("name", WRITES)
def test_the_command_and_the_page_give_the_same_verdict(operator, mesh, name, tmp_path):
    write, tab = WRITES[name], operator
    reset(mesh)
    before = stored(mesh)
    tab.open("no-such-page")
    write.in_browser(tab, ids(mesh))
    remarks = shown(tab)
    gravest = next(iter(remarks))
    assert gravest == write.level, remarks
    assert any(write.named in text for text in remarks[gravest]), remarks
    look_at(tab, f"guard-{name.replace(' ', '-')}")
    assert stored(mesh) == before

    if isinstance(write.document, dict):
        (tmp_path / "entry.json").write_text(json.dumps(write.document))
        planned = run(mesh, write._replace(command=["plan", str(tmp_path)]))
        output = plain(planned.stdout + planned.stderr)
        texts = [text.removeprefix("this change ") for text in remarks[gravest]]
        assert [text for text in texts if text not in output] == [], output
    done = run(mesh, write)
    assert [text for text in remarks[gravest] if text not in plain(done.stderr)] == [], done.stderr
    is_stopped = gravest in {"refusal", "objection"}
    assert (done.returncode != 0, stored(mesh) == before) == (is_stopped, is_stopped)
    if gravest == "refusal":
        expect(tab.dialog.locator("[type=submit]")).to_have_count(0)
        return
    if gravest == "objection":
        done = run(mesh, write, "-allow-dead-ends")
    assert done.returncode == 0, done.stderr
    assert len(re.findall("^(Warning|Note): ", done.stderr, re.MULTILINE)) == sum(
        map(len, remarks.values())
    )
    by_command = stored(mesh)

    reset(mesh)
    tab.open("no-such-page")
    write.in_browser(tab, ids(mesh))
    assert shown(tab) == remarks
    submit = tab.dialog.locator("[type=submit]")
    if gravest == "objection":
        submit.click()
        assert stored(mesh) == before, "an objection needs the user's consent"
        tab.dialog.get_by_role("checkbox").first.check()
    submit.click()
    expect(tab.dialog).to_have_count(0)
    assert stored(mesh) == by_command != before
