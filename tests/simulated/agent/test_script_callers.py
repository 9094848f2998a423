"""With ``enable_script_checks``, a host that merely reaches the API runs no command."""

from unittest.mock import AsyncMock

import pytest
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.agent.checks.kinds import RUN
from lictor.registry.agent.checks.result import CheckResult

SCRIPT = {"Args": ["true"], "Interval": "1h"}
SIDECAR = {"SidecarService": {"Checks": [SCRIPT]}}
REGISTRATIONS = [
    ("check", {"Name": "c", **SCRIPT}),
    ("check", {"Name": "c", "ScriptArgs": ["true"], "Interval": "1h"}),
    ("check", {"Name": "c", "DockerContainerID": "d", **SCRIPT}),
    ("service", {"Name": "a", "Check": SCRIPT}),
    ("service", {"Name": "a", "Checks": [{"TTL": "1h"}, SCRIPT]}),
    ("service", {"Name": "a", "Port": 1, "Connect": SIDECAR}),
]
ALLOWING = MANAGED | {"acl.default_policy": "allow"}


@pytest.mark.parametrize(
    ("settings", "token", "status"),
    [
        ({}, "", 403),
        ({}, ROOT, 403),  # nothing checks it
        ({"http_config.allow_write_http_from": ["10.0.0.0/8"]}, "", 200),
        (ALLOWING, "", 403),
        (ALLOWING, "anonymous", 403),
        (ALLOWING, "unknown", 403),
        (ALLOWING, ROOT, 200),
        (MANAGED | {"acl.tokens.default": ROOT}, "", 403),
    ],
)
@simulated()
async def test_a_script_check_from_another_host_needs_a_token_or_a_listed_address(
    cluster, settings, token, status, monkeypatch
):
    for kind in ("script", "docker"):  # a simulation starts no process
        monkeypatch.setitem(RUN, kind, AsyncMock(return_value=CheckResult("passing", "")))
    await cluster.form(1, enable_script_checks=True, **settings)
    for kind, body in REGISTRATIONS:
        path = f"/v1/agent/{kind}/register"
        assert await cluster.status("s0", "PUT", path, body, token=token) == status
    checks = await cluster.get("s0", "/v1/agent/checks", token=ROOT)
    assert bool(checks) == (status == 200)
