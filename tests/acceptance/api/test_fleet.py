"""Client agents together on one machine, and what becomes of them, as real processes see it."""

from __future__ import annotations

import pytest
from bench import fleet
from support.polling import wait_for

pytestmark = pytest.mark.acceptance

DETECTION = 30.0
"""Seconds; Consul's shortest suspicion of a dozen agents is about 5 s, its longest six times that.
"""


@pytest.mark.release
def test_twelve_client_agents_register_cheaply_and_are_detected_when_stopped():
    outcome = fleet.run(agents=12, services=20, ended=3, idle=3.0)
    assert outcome.complete < 30.0
    assert outcome.bytes_per_agent < 3e6
    assert outcome.idle_cpu < 0.02
    assert outcome.all_seen < DETECTION


def test_an_agent_that_was_killed_comes_back_with_its_services_checks_and_their_state(
    start_cluster,
):
    server, agent = start_cluster(1, clients=1).agents
    body = {
        "Name": "web",
        "Port": 80,
        "Checks": [
            {"CheckID": "ttl", "Name": "ttl", "TTL": "10m"},
            {"CheckID": "down", "Name": "down", "TTL": "10m", "Status": "passing"},
        ],
    }
    agent.put("/v1/agent/service/register", body)
    agent.put("/v1/agent/check/pass/ttl?note=all%20well")
    agent.put("/v1/agent/check/fail/down?note=broken")

    def known() -> dict[str, tuple[str, str]]:
        found = server.get("/v1/health/service/web")
        return {
            check["CheckID"]: (check["Status"], check["Output"])
            for each in found
            for check in each["Checks"]
            if check["CheckID"] in {"ttl", "down"}
        }

    expected = {"ttl": ("passing", "all well"), "down": ("critical", "broken")}
    wait_for("the fleet", lambda: known() == expected, seconds=20)
    before = agent.get("/v1/agent/checks")
    agent.kill()
    # while it is down, its service is removed from the catalog
    server.put("/v1/catalog/deregister", {"Node": agent.name, "ServiceID": "web"})
    assert known() == {}
    agent.restart()
    after = agent.get("/v1/agent/checks")
    assert {name: (check["Status"], check["Output"]) for name, check in after.items()} == {
        name: (check["Status"], check["Output"]) for name, check in before.items()
    }
    assert set(agent.get("/v1/agent/services")) == {"web"}
    wait_for("the fleet", lambda: known() == expected, seconds=20)
