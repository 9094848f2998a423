"""The short form of ``soak.years``: the months in which both CAs would expire."""

import pytest
from soak.years import Years
from support.simulated_cluster import simulated

from lictor.cli.commands.init.plan import CA_DAYS

DAYS_LEFT = 400


@pytest.mark.slow
@simulated()
async def test_nothing_expires_in_two_datacenters_without_an_operator(cluster, tmp_path):
    cluster.settings["connect.ca_config"] = {"root_cert_ttl": f"{DAYS_LEFT * 24}h"}
    years = Years(cluster, tmp_path / "folders")
    await years.begin(servers=1, ca_age_days=CA_DAYS - DAYS_LEFT)
    await years.run(DAYS_LEFT + 1)
    await years.end()
    for kind in ("agent certificate", "agent CA", "mesh root", "mesh intermediate"):
        assert len(years.seen[kind]) > 1, kind
