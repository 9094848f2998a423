"""The short form of ``soak.rotations``: the rotations of hosts, with one server and no proxy."""

from soak import rotations
from support.site.base import FIRST_KEY
from support.site.processes import ProcessSite


class NewSite(ProcessSite):
    async def build(self):
        await self.form()
        await self.secure()
        await self.share()
        await self.api("c0", "shop").put(f"/v1/kv/{FIRST_KEY}", "1")

        async def is_in_dns():
            return all([(await self.dns(it, "shop-api.service.consul")).rr for it in self.names])

        await self.until(is_in_dns)


def test_a_killed_and_repeated_rotation_fails_no_request_and_retires_the_old_secret(tmp_path):
    with NewSite(tmp_path, servers=("s0",)) as site:
        for secret in ("agent-ca", "gossip-key"):
            assert site.run(rotations.rotate(site, secret, "command")).failures == []
