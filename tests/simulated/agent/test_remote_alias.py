"""An alias check whose target is on another node."""

from support.polling import eventually
from support.simulated_cluster import simulated


@simulated()
async def test_an_alias_follows_an_instance_without_checks_at_once(cluster):
    async def write(path, body):
        assert await cluster.status("s0", "PUT", path, body) == 200

    async def shows(status):
        return (await cluster.get("s0", "/v1/agent/checks"))["alias"]["Status"] == status

    await cluster.form(1)
    node = {"Node": "far", "Address": "10.9.9.9"}
    await write("/v1/catalog/register", node | {"Check": {"Name": "up", "Status": "passing"}})
    alias = {"Name": "alias", "AliasNode": "far", "AliasService": "db"}
    await write("/v1/agent/check/register", alias)
    for _ in range(2):
        await write("/v1/catalog/register", node | {"Service": {"Service": "db"}})
        await eventually(lambda: shows("passing"), within=1.0)
        await write("/v1/catalog/deregister", {"Node": "far", "ServiceID": "db"})
        await eventually(lambda: shows("critical"), within=1.0)
