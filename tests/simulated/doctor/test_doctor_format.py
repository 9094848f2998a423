"""The doctor's reminder of the format hold."""

import asyncio

from support.simulated_cluster import simulated

from lictor.registry.cluster import tags
from lictor.registry.model.format_version import OLDEST_PEER_FORMAT

FORMAT = "/v1/lictor/operator/format"


@simulated()
async def test_a_hold_is_a_fault_only_between_an_upgrade_and_its_release(cluster, monkeypatch):
    async def reminder():
        await asyncio.sleep(10)
        checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
        check = next(each for each in checks if each["Code"] == "format-held")
        return check["Status"], "Fault" in check

    with monkeypatch.context() as patch:
        patch.setattr(tags, "FORMAT_VERSION", OLDEST_PEER_FORMAT)
        await cluster.form(1)
    assert await reminder() == ("ok", False)
    await cluster.call("s0", "PUT", FORMAT, {"Hold": True})
    assert await reminder() == ("ok", False)
    await cluster.restart("s0")
    assert await reminder() == ("warning", True)
    await cluster.call("s0", "PUT", FORMAT, {"Release": True})
    assert await reminder() == ("ok", False)
