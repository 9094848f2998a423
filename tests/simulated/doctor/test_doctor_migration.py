"""The doctor's findings for each status of a migration from Consul."""

import pytest
from support.simulated_cluster import simulated

from lictor.registry.migration import endpoint
from lictor.registry.model.migration.api import MigrationPart, MigrationStatus


def failing(phase, part, **more):
    return MigrationStatus(phase=phase, parts=(MigrationPart(name=part, problems=("a",)),), **more)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (MigrationStatus(phase="mirroring", parts=(MigrationPart(name="catalog"),)), {}),
        (MigrationStatus(phase="finished"), {}),
        (MigrationStatus(phase="aborted"), {"migration-stopped": "warning"}),
        (failing("mirroring", "catalog", halted="why"), {"migration-stopped": "error"}),
        (failing("mirroring", "catalog"), {"migration-not-syncing": "warning"}),
        (failing("mirroring", "losses"), {"migration-not-syncing": "error"}),
        (failing("mirroring", "replication"), {"migration-not-syncing": "error"}),
        (MigrationStatus(token_expires_at=1), {"migration-credentials": "error"}),
        (failing("finished", "cutover"), {"migration-consul-in-use": "error"}),
    ],
)
@simulated(1)
async def test_each_status_has_at_most_one_finding(cluster, monkeypatch, status, expected):
    monkeypatch.setattr(endpoint, "MigrationStatus", lambda: status)
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    ours = (each for each in checks if each["Code"].startswith("migration-"))
    assert {each["Code"]: each["Status"] for each in ours if each["Status"] != "ok"} == expected
