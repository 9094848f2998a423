"""``lictor doctor`` and the traffic commands: their output and exit codes."""

from __future__ import annotations

import json

import pytest

from lictor.registry.doctor.checks import CHECKS
from lictor.registry.doctor.titles import FAULTS

DOCTOR, TRAFFIC = "GET /v1/lictor/doctor", "GET /v1/lictor/traffic"


def check(status):
    finding = {"Severity": status, "Subject": "s\x1b[2J", "Cause": "it lags", "Fix": "Wait."}
    findings = [finding] if status in {"warning", "error"} else []
    return {
        "Code": "c",
        "Group": "g",
        "Title": "All is well",
        "Status": status,
        "Findings": findings,
    }


def edge(source, requests, bucket, *, denied=0):
    latencies = [requests * (at == bucket) for at in range(15)]
    return {
        "Source": source, "Destination": "api", "Protocol": "http", "Requests": requests,
        "Failures": 0, "Denied": denied, "Rate": requests / 60,
        "SuccessRate": 1 - denied / requests,
        "P50": 0.001 * bucket, "P95": 0.001 * bucket, "P99": 0.001 * bucket, "Total": requests,
        "Latencies": latencies,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("status", "code"), [("ok", 0), ("skipped", 0), ("warning", 1), ("error", 2)]
)
def test_the_worst_check_decides_the_exit_code(agent, lictor, status, code):
    agent.answers[DOCTOR] = {"Checks": [check("ok"), check(status)]}
    found = lictor("doctor")
    assert found.code == code
    assert (r"s\u001b[2J: it lags" in found.stdout and "Fix: Wait." in found.stdout) is bool(code)
    as_json = lictor("doctor", "-format=json")
    assert (as_json.code, json.loads(as_json.stdout)) == (code, agent.answers[DOCTOR])


def test_errors_come_first_and_other_checks_only_on_request(agent, lictor):
    skipped = check("skipped") | {"Reason": "hidden"}
    faults = [check(each) | {"Fault": f"An {each}"} for each in ("warning", "error")]
    agent.answers[DOCTOR] = {"Checks": [check("ok"), *[skipped] * 50, *faults]}
    short, whole = lictor("doctor").stdout, lictor("doctor", "-all").stdout
    assert all("An error" in text.splitlines()[0] for text in (short, whole))
    assert ("All is well" in short, "50 skipped" in short) == (False, True)
    assert (short.count("hidden"), whole.count("hidden")) == (0, 50)


def test_every_check_has_a_title_for_its_fault():
    assert FAULTS.keys() == {code for checks in CHECKS.values() for code in checks}


def test_an_agent_that_does_not_answer_is_a_finding(agent, lictor):
    found = lictor("doctor", "-format=json")
    assert (found.code, json.loads(found.stdout)["Checks"][0]["Code"]) == (2, "agent-unreachable")


@pytest.mark.parametrize("is_listed", [True, False])
def test_another_server_is_asked_only_in_place_of_a_listed_one(
    agent, lictor, monkeypatch, tmp_path, is_listed
):
    agent.answers[DOCTOR] = {"Checks": [check("ok")]}
    down, also_down = (f"unix://{tmp_path}/{name}" for name in "ab")
    monkeypatch.setenv("LICTOR_SERVER_ADDRS", f"{down * is_listed} {also_down} {agent.address}")
    found = lictor("doctor", "-format=json", f"-http-addr={down}")
    codes = [each["Code"] for each in json.loads(found.stdout)["Checks"]]
    assert (found.code, codes) == (2, ["agent-unreachable", *["c"] * is_listed])


def test_stat_sums_the_edges_of_a_service(agent, lictor):
    edges = [edge("web", 540, 1), edge("batch", 60, 7, denied=60)]
    agent.answers[TRAFFIC] = {"Truncated": False, "Edges": edges}
    (api,) = json.loads(lictor("connect", "stat", "-format=json").stdout)
    assert (api["Rate"], api["SuccessRate"], api["P95"]) == (10.0, 0.9, 0.075)
    assert lictor("connect", "stat").stdout.splitlines()[1].split()[:5] == [
        "api", "http", "10.0", "90.00%", "60",
    ]  # fmt: skip
    assert json.loads(lictor("connect", "edges", "-format=json").stdout) == edges


@pytest.mark.parametrize(
    ("order", "first"), [("rate", "web"), ("success", "batch"), ("latency", "batch")]
)
def test_top_prints_once_without_a_terminal(agent, lictor, order, first):
    edges = [edge("batch", 60, 7, denied=60), edge("web", 540, 1)]
    agent.answers[TRAFFIC] = {"Truncated": True, "Edges": edges}
    found = lictor("connect", "top", f"-sort={order}")
    assert found.stdout.splitlines()[1].split()[0] == first
    assert "some are missing" in found.stderr


@pytest.mark.parametrize("name", ["stat", "edges", "top"])
def test_traffic_that_the_token_may_not_see_is_not_called_absent(agent, lictor, reply, name):
    def run(hidden, *edges):
        body = json.dumps({"Truncated": False, "Edges": edges}).encode()
        headers = {"X-Consul-Results-Filtered-By-Acls": "true", "X-Lictor-Hidden": hidden}
        agent.answers[TRAFFIC] = reply(200, body, headers)
        return lictor("connect", name)

    found = run("all")
    assert (found.code, "service:read" in found.stderr) == (1, True)
    found = run("some", edge("web", 9, 8))
    assert (found.code, "token" in found.stderr) == (0, True)
    assert found.stdout.split()[-2] == ("100-250ms" if name == "stat" else "8.0ms")


def test_stat_by_subset_shows_rows_as_text_and_warns_of_gaps(agent, lictor):
    counts = {"Requests": 60, "Failures": 30, "ClientErrors": 7, "Retried": 0, "Cancelled": 0}
    row = counts | {
        "Service": "api", "Subset": "v2\x1b[2J", "Route": "", "Datacenter": "dc2", "Open": 3,
        "Protocol": "http", "Rate": 1.0, "SuccessRate": 0.5, "P50": 0.002, "P95": 0.1, "P99": None,
        "Total": counts | {"Epoch": "e", "FineLatencies": None},
    }  # fmt: skip
    gaps = {"Truncated": True, "Uncounted": 2}
    agent.answers[f"{TRAFFIC}/subsets"] = gaps | {"Window": 60, "Epoch": "e", "Rows": [row]}
    text = lictor("connect", "stat", "-by=subset", "api").stdout
    service, _, *figures = text.splitlines()[1].split()
    assert (service, " ".join(figures)) == ("api@dc2", "http 1.0 50.00% 7 2.0ms 100.0ms - 3")
    assert "\x1b" not in text
    found = lictor("connect", "stat", "-by=subset", "-format=json")
    assert (json.loads(found.stdout), found.stderr.count("Warning")) == ([row], 2)
    assert lictor("connect", "stat", "-by=color").code == 1


@pytest.mark.parametrize("name", ["stat", "top"])
def test_paths_are_text_and_a_failing_one_comes_before_a_busy_one(agent, lictor, name):
    bad = {
        "Method": "POST", "Path": "/\x1b[2J  9", "Requests": 9, "Failures": 9, "ClientErrors": 0,
        "Rate": 0.15, "SuccessRate": 0, "P50": 0.002, "P95": 0.1, "P99": None, "LastFailure": "503",
    }  # fmt: skip
    busy = bad | {"Failures": 0, "Rate": 9, "SuccessRate": 1}
    agent.answers[f"{TRAFFIC}/paths/api"] = {"Window": 60, "Rows": [bad, busy], "Note": "A note."}
    found = lictor("connect", name, "api", "-by=path")
    assert " ".join(found.stdout.splitlines()[1].split()[2:]) == "0.15 0.00% 0 2.0ms 100.0ms - 503"
    assert ("\x1b" in found.stdout, found.stderr) == (False, "A note.\n")
    assert lictor("connect", name, "-by=path").code == 1
