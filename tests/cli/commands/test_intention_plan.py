import json

import pytest
from support.mentions import Mentions

RULING = {"Allowed": True, "Reason": "web => api (allow, precedence 9)", "Precedence": 9}
CHANGE = {
    "Effect": "breaks",
    "Source": "web",
    "Destination": "api",
    "Protocol": "http",
    "Method": "GET",
    "Path": "/users/:id",
    "Count": 12,
    "FirstSeen": 1_790_000_000,
    "LastSeen": 1_790_000_060,
    "Before": [RULING],
    "After": [
        {"Allowed": False, "Reason": "a", "Precedence": 8},
        {"Allowed": True, "Reason": "b", "Precedence": 8},
    ],
}
OPENS = CHANGE | {"Effect": "may open", "Method": "", "Path": ""}

DRAFT = """
Kind = "service-intentions"
Name = "api"
Sources { Name = "web"  Action = "deny" }
"""
ENTRY = {
    "Kind": "service-intentions",
    "Name": "api",
    "Sources": [{"Name": "web", "Action": "deny"}],
}
PLAN = "POST /v1/lictor/intentions/plan"


def planned(agent, *changes):
    agent.answers[PLAN] = {"Index": 7, "Judged": 3, "Changes": changes}


@pytest.fixture
def draft(tmp_path):
    path = tmp_path / "api.hcl"
    path.write_text(DRAFT)
    return str(path)


def test_each_pair_has_one_line(lictor, agent, draft):
    planned(agent, CHANGE, CHANGE | {"Path": "/"}, OPENS | {"Source": "cron", "Open": 2}, OPENS)
    outcome = lictor("intention", "plan", draft)
    assert outcome.code == 2
    web, cron, summary = outcome.stdout.splitlines()
    for part in ("breaks: web => api", "GET /users/:id", "24 seen", "a or b", "may open"):
        assert part in web
    assert "2 open" in cron
    assert "2 would break" in summary
    assert json.loads(agent.bodies[PLAN]) == [ENTRY]


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ([], 0),
        ([OPENS], 0),
        ([CHANGE | {"Effect": "may break"}], 2),
    ],
)
def test_the_exit_code_says_whether_something_breaks(lictor, agent, draft, changes, code):
    planned(agent, *changes)
    outcome = lictor("intention", "plan", "-format=json", draft)
    assert outcome.code == code
    assert json.loads(outcome.stdout)["Changes"] == changes
    assert lictor("intention", "plan", draft).code == code


def test_a_plan_without_changes_is_reported(lictor, agent, draft):
    planned(agent)
    outcome = lictor("intention", "plan", "-since=24h", draft)
    assert outcome.stdout == "Of 3 flows none would change.\n"
    assert agent.requests == [f"{PLAN}?since=24h"]


@pytest.mark.parametrize(
    "text",
    [
        json.dumps([ENTRY, ENTRY]),
        json.dumps({"Entries": [ENTRY, ENTRY]}),
        f"Entries {{ {DRAFT} }}\nEntries {{ {DRAFT} }}",
    ],
)
def test_a_file_may_have_several_entries(lictor, agent, tmp_path, text):
    (tmp_path / "draft").write_text(text)
    planned(agent)
    assert lictor("intention", "plan", str(tmp_path / "draft")).code == 0
    assert json.loads(agent.bodies[PLAN]) == [ENTRY, ENTRY]


def test_a_failed_plan_exits_1(lictor, agent, reply, draft, tmp_path):
    assert lictor("intention", "plan").code == 1
    (tmp_path / "bad").write_text("Kind [")
    outcome = lictor("intention", "plan", str(tmp_path / "bad"))
    assert outcome.code == 1
    assert outcome.stderr == Mentions("Error in")
    agent.answers[PLAN] = reply(500, b"Name is required")
    outcome = lictor("intention", "plan", draft)
    assert (outcome.code, outcome.stderr) == (
        1, "Error planning intentions: Unexpected response code: 500 (Name is required)\n",
    )  # fmt: skip
