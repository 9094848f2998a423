"""``lictor connect tap``: its output, its notices and its exit codes."""

from __future__ import annotations

import json

import pytest

from lictor.cli.commands.connect import tap

TAP = "GET /v1/lictor/tap/api"
ATTACHED = {"Instances": [{"ID": "api-1", "State": "attached"}]}
REQUEST = {"Time": "2026-01-01T09:14:02.118Z", "Protocol": "http", "Outcome": "ok", "Status": 200}
HOSTILE = '/\x1b[2J\x9b31m\r\n\u202e[red]<b>  route="forged"'


def stream(*updates):
    return b"".join(json.dumps(each).encode() + b"\n" for each in updates)


def test_hostile_text_stays_one_line_of_text_in_both_formats(agent, lictor):
    request = REQUEST | dict.fromkeys(("Path", "Route", "Intention"), HOSTILE) | {"Source": "\x07"}
    agent.answers[TAP] = stream(ATTACHED, {"Requests": [request] * 2, "Dropped": 7})
    found = lictor("connect", "tap", "-count=1", "api")
    _, line = found.stdout.splitlines()
    assert (found.code, line.isprintable(), line.count(' route="')) == (0, True, 1)
    assert "7 dropped" in found.stderr
    (line,) = lictor("connect", "tap", "-count=1", "-format=json", "api").stdout.splitlines()
    assert (line.isprintable(), json.loads(line)) == (True, request)


@pytest.mark.parametrize("last", [{"Error": "ACL not found"}, {}])
def test_a_stream_that_breaks_off_is_an_error(agent, lictor, last, monkeypatch):
    monkeypatch.setattr(tap, "RECONNECT_INTERVAL", 0.01)
    monkeypatch.setattr(tap, "RECONNECT_TIMEOUT", 0.05)
    agent.answers[TAP] = [stream(ATTACHED, {"Requests": [REQUEST]}, last), b""]
    found = lictor("connect", "tap", "api")
    assert found.code == 1
    assert last.get("Error", "closed") in found.stderr


@pytest.mark.parametrize(("state", "code"), [("attached", 0), ("silent", 1)])
def test_a_quiet_period_succeeds_only_if_an_instance_was_attached(agent, lictor, state, code):
    native = {"ID": "api-2", "State": "unsupported", "Reason": "it is native"}
    agent.answers[TAP] = stream({"Instances": [{"ID": "api-1", "State": state}, native]}, {}, {})
    found = lictor("connect", "tap", "-duration=1us", "api")
    assert (found.code, found.stdout) == (code, "")
    assert "api-2: it is native" in found.stderr
    assert ("missing" in found.stderr) == (state == "silent")


@pytest.mark.parametrize("args", ["", "api web", "-count=0 api", "-duration=0s api"])
def test_bad_arguments_are_refused(agent, lictor, args):
    agent.answers[TAP] = stream(ATTACHED, {"Requests": [REQUEST]})
    found = lictor("connect", "tap", *args.split())
    assert (found.code, found.stdout) == (1, "")


def test_a_tap_reconnects_and_keeps_its_totals(agent, lictor, monkeypatch):
    monkeypatch.setattr(tap, "RECONNECT_INTERVAL", 0.01)
    lines = stream(ATTACHED, {"Requests": [REQUEST], "Dropped": 3})
    agent.answers[TAP] = [lines + b'{"Requ', b"", lines]
    found = lictor("connect", "tap", "-count=2", "api")
    assert found.code == 0
    assert "6 dropped" in found.stderr
    assert "interrupted" in found.stderr


def test_uncounted_losses_are_noted_once_and_in_the_totals(agent, lictor):
    agent.answers[TAP] = stream(ATTACHED, *[{"Requests": [REQUEST], "Incomplete": True}] * 3)
    _, notice, totals = lictor("connect", "tap", "-count=3", "api").stderr.splitlines()
    assert "missing" in notice
    assert "missing" in totals


def test_a_destination_is_shown_unless_it_is_the_tapped_service(agent, lictor):
    requests = [REQUEST | {"Source": "web", "Destination": name} for name in ("api", "db")]
    agent.answers[TAP] = stream(ATTACHED, {"Requests": requests})
    _, own, linked = lictor("connect", "tap", "-count=2", "api").stdout.splitlines()
    assert ("to=" in own, 'to="db"' in linked) == (False, True)


def test_a_job_shows_its_outgoing_calls_without_a_flag(agent, lictor, reply):
    details = {"Destination": "db", "Version": "1.2.0", "Reason": "timeout", "TraceID": "abc"}
    lines = stream(ATTACHED | {"Outgoing": True, "Requests": [REQUEST | details]})
    agent.answers[TAP] = [reply(404, b"no instance"), lines]
    found = lictor("connect", "tap", "-count=1", "api")
    assert all(text in found.stdout for text in details.values())
    assert ["outgoing" in each for each in agent.requests if "/tap" in each] == [False, True]
