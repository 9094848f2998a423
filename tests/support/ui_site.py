"""An agent with ACLs and a team's token, for the tests of the web UI."""

from __future__ import annotations

import base64
import json
from contextlib import contextmanager

from playwright.sync_api import expect

from support.browser import new_tab
from support.polling import wait_for
from support.processes import lictor
from support.soak import ALL_CASES

ROOT = "5f0c1b7e-3d52-4a8e-9c61-0a7b2d4e6f80"
TEAM = "8a1d2c3b-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
CONFIG = f"""-hcl=acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}
}}
ui_config {{ enabled = true }}
connect {{ enabled = true }}
http_config {{ path_prefix = "/whole" }}"""
RULES = """
key_prefix "teams/pay/" { policy = "write" }
service_prefix "" { policy = "write" intentions = "write" }
service_prefix "bank" { policy = "deny" }
node_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }
mesh = "write"
"""
ROUTES = {"/consul/": "/", "/whole/": "/whole/", "/files/ui/": "/ui/"}
"""The prefix is stripped, is left on, or leads only to the UI's files."""


class Operator:
    """Calls the agent itself, by default with the management token."""

    def __init__(self, agent):
        self.agent = agent

    def __call__(self, method, path, body=None, token=ROOT):
        data = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        reply = self.agent.request(method, f"/v1/{path}", data, headers={"X-Consul-Token": token})
        if reply.status not in {200, 404}:
            raise OSError(f"{method} {path}: {reply.status} {reply.text}")
        return reply.json() if reply.status == 200 and reply.body else None

    def is_ready(self):
        self.agent.check_running()
        try:
            return self("GET", "acl/token/self") and self("GET", "lictor/history")["Enabled"]
        except OSError:
            return False

    def put(self, key, text, token=TEAM):
        value = base64.b64encode(text.encode()).decode()
        operation = {"Verb": "set", "Key": f"teams/pay/{key}", "Value": value}
        self("PUT", "txn", [{"KV": operation}], token)

    def value(self, key):
        tree = self("GET", "kv/teams/pay/?recurse") or []
        found = [each["Value"] for each in tree if each["Key"] == f"teams/pay/{key}"]
        return base64.b64decode(found[0] or "").decode() if found else None

    def register(self, node, service, *checks):
        body = {"Node": node, "Address": "192.0.2.1", "Service": service, "Checks": checks}
        self("PUT", "catalog/register", body)


@contextmanager
def running(directory, *arguments):
    agent = lictor(directory, arguments=[CONFIG, *arguments])
    try:
        agent.launch()
        api = Operator(agent)
        wait_for("history", api.is_ready)
        api("PUT", "acl/policy", {"Name": "pay", "Rules": RULES})
        token = {"SecretID": TEAM, "Description": "Payments team", "Policies": [{"Name": "pay"}]}
        api("PUT", "acl/token", token)
        yield api
    finally:
        agent.kill()


def look_at(tab, name):
    """Accessibility, both themes and a narrow screen; that is slow, so only in a long run."""
    if ALL_CASES:
        tab.audit(name)


def log_in(tab, secret):
    tab.at("Log in")
    tab.field("Token").fill(secret)
    tab.click("Log in")
    expect(tab.page.get_by_title("Your token")).to_be_visible()


def logged_in(context, proxy, secret):
    with new_tab(context, f"{proxy}/consul") as tab:
        tab.open("services")
        log_in(tab, secret)
        yield tab
    assert [url for url in tab.requests if not url.startswith(f"{proxy}/consul/")] == []
