"""``lictor run -login-method`` always has a valid token, and leaves none behind."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.cases.acl_login_cases import method, proof, rule
from support.polling import eventually
from support.simulated_acl import MANAGED
from support.simulated_client import SimulatedTransport
from support.simulated_cluster import CALLER, simulated

from lictor.client.errors import BadConnectionSettings, Unreachable
from lictor.run.login import Login, read_bearer_token
from lictor.run.options import LoginPlan
from lictor.runtime.tasks import cancel_and_wait


class Process:
    """What ``lictor run`` does with a login."""

    def __init__(self, cluster, bearer_file):
        self.cluster = cluster
        self.clock = cluster.world.host(CALLER).runtime.clock
        self.bearer_file = bearer_file
        self.stored = []
        self.registered = ""
        self.can_move = True

    def write_bearer_token(self, subject):
        now = int(self.clock.wall())
        self.bearer_file.write_text(proof(sub=subject, iat=now, exp=now + 1000))

    async def send(self, steps, token):
        return await SimulatedTransport(self.cluster, token).driver.run(steps)

    async def move(self):
        if not self.can_move:
            raise Unreachable("no agent")
        self.registered = self.stored[-1]

    async def identity(self):
        """The service of the registration's token; ``None`` if that is gone."""
        path = "/v1/acl/token/self"
        response = await self.cluster.response("s0", "GET", path, token=self.registered)
        if response.status != 200:
            return None
        return response.json()["ServiceIdentities"][0]["ServiceName"]

    async def tokens(self):
        return await self.cluster.manage("GET", "/v1/acl/tokens?authmethod=j")


@asynccontextmanager
async def logged_in(cluster, directory, ttl="1m"):
    await cluster.manage("PUT", "/v1/acl/auth-method", method(MaxTokenTTL=ttl))
    await cluster.manage("PUT", "/v1/acl/binding-rule", rule(BindName="${value.name}"))
    process = Process(cluster, directory / "jwt")
    process.write_bearer_token("web")
    plan = LoginPlan(method="j", bearer_token_file=str(process.bearer_file), meta={})
    login = Login(process.send, process.clock, process.stored.append, plan)
    await login.open()
    await process.move()
    renewal = asyncio.create_task(login.keep_renewed(process.move))
    yield process
    assert not renewal.done()
    await cancel_and_wait(renewal)
    await login.close()
    assert await process.tokens() == []


@simulated(1, **MANAGED)
async def test_renewals_read_the_file_again_and_leave_no_gap(cluster, tmp_path):
    async with logged_in(cluster, tmp_path) as process:
        process.write_bearer_token("api")
        for _ in range(50):
            await asyncio.sleep(2)
            assert await process.identity()
            assert len(await process.tokens()) <= 2
        assert await process.identity() == "api"
        assert len(process.stored) == 4


@simulated(1, **MANAGED)
async def test_the_old_token_stays_until_the_registration_has_moved(cluster, tmp_path):
    async with logged_in(cluster, tmp_path) as process:
        process.can_move = False
        await asyncio.sleep(55)
        assert await process.identity()
        assert len(await process.tokens()) == 2


@simulated(1, **MANAGED)
async def test_it_recovers_after_its_token_has_expired(cluster, tmp_path):
    async with logged_in(cluster, tmp_path) as process:
        process.bearer_file.write_text("no JWT")
        await asyncio.sleep(70)
        assert await process.identity() is None
        process.write_bearer_token("web")
        await eventually(process.identity, interval=1)


@simulated(1, **MANAGED)
async def test_a_token_without_expiry_is_replaced_only_if_it_is_deleted(cluster, tmp_path):
    async with logged_in(cluster, tmp_path, ttl="0s") as process:
        await cluster.restart("s0")
        await asyncio.sleep(40)
        assert len(process.stored) == 1
        (token,) = await process.tokens()
        await cluster.manage("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        await eventually(process.identity, interval=1)


@pytest.mark.parametrize("content", [None, b"", b"hunter2\nhunter2", b"hunter2\xff"])
def test_an_unusable_bearer_token_file_is_named_but_not_quoted(content, tmp_path):
    if content is not None:
        (tmp_path / "jwt").write_bytes(content)
    with pytest.raises(BadConnectionSettings, match="jwt") as raised:
        read_bearer_token(str(tmp_path / "jwt"))
    assert "hunter2" not in str(raised.value)
