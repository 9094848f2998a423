"""What a leader does for tokens, by a clock that a test moves."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import jwt
import pytest
from support import catalog
from support.cases.acl_login_cases import KEY, OTHER_KEY, PEM, rule, whole
from support.memory_server import MemoryServer
from support.polling import until

from lictor.registry.errors import NoToken, PermissionDenied, Refused
from lictor.registry.model.acl import ANONYMOUS_ID, BindingRule
from lictor.registry.model.commands.acl import SetAuthMethod, SetBindingRule, SetToken
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.server.acl.token_lifecycle import RESET_FILE, TokenLifecycle
from lictor.runtime.system import system_runtime

HOUR = 3600 * 1_000_000_000
SECRET = "22222222-0000-0000-0000-000000000002"


class InstantClock:
    """A clock at which an hour passes as soon as a task waits for it."""

    def __init__(self):
        self.time = 1_797_827_509.0

    def now(self):
        return self.time

    wall = now

    async def sleep(self, duration):
        await asyncio.sleep(0)
        self.time += duration

    async def wait(self, event, *, until):
        await asyncio.sleep(0)
        if not event.is_set():
            self.time = max(self.time, until)
        return event.is_set()


class Web:
    """Documents by their address; what is asked with a body is remembered."""

    def __init__(self, **documents):
        self.documents = documents
        self.requests = []

    async def ask(self, url, *, ca_cert, token="", body=None):
        self.requests.append((url, token, body))
        name = url.rsplit("/", 1)[-1].replace("-", "_").replace(".", "_")
        if name not in self.documents:
            raise Refused(f"nothing at {url}")
        return self.documents[name]


@pytest.fixture
def server():
    return MemoryServer(replace(system_runtime(), clock=InstantClock()))


def keeper(server, *, web=None, **options):
    runtime = server._runtime
    return TokenLifecycle(
        server.machine, runtime, server.write, datacenter="dc1", web=web or Web(), **options
    )


async def test_a_new_leader_writes_built_in_tokens_and_expires_tokens(server):
    tokens = server.machine.state.tokens
    token = catalog.token(secret_id=SECRET)
    keeping = keeper(server, management="mine")
    keeping.lead()
    await until(lambda: len(tokens.rows) == 2)
    server.apply(SetToken(token, ttl=HOUR))
    began = server._runtime.clock.time
    await until(lambda: token.accessor_id not in tokens.rows)
    assert 3600 <= server._runtime.clock.time - began < 3700
    assert ANONYMOUS_ID in tokens.rows
    await keeping.step_down()


async def test_the_reset_file_allows_no_bootstrap_in_a_secondary(server, tmp_path):
    await keeper(server).bootstrap(BootstrapToken(SERVER))
    (made,) = server.machine.state.bootstrap.rows.values()
    (tmp_path / "acl-bootstrap-reset").write_text(str(made.modify_index))
    secondary = keeper(server, directory=tmp_path, primary_datacenter="main")
    with pytest.raises(PermissionDenied, match='"main"'):
        await secondary.bootstrap(BootstrapToken(SERVER))


async def test_the_reset_file_allows_another_bootstrap(server, tmp_path):
    keeping = keeper(server, directory=tmp_path)
    first = await keeping.bootstrap(BootstrapToken(SERVER))
    assert first.secret_id not in repr(first)
    with pytest.raises(PermissionDenied, match="reset index"):
        await keeping.bootstrap(BootstrapToken(SERVER))
    (tmp_path / RESET_FILE).write_text(f"{first.create_index}\n")
    again = await keeping.bootstrap(BootstrapToken(SERVER))
    assert again.secret_id != first.secret_id
    assert not (tmp_path / RESET_FILE).exists()


def by(server, kind, **config):
    server.apply(SetAuthMethod(catalog.auth_method("j", kind, config)))


def bind(server, name, **changes):
    body = {**rule(BindName=name), **changes}
    server.apply(
        SetBindingRule(
            BindingRule(
                id=SECRET, description="", auth_method="j", selector=body.get("Selector", ""),
                bind_type=body["BindType"], bind_name=name, create_index=0, modify_index=0,
            )
        )
    )  # fmt: skip


def log_in(proof):
    return LogIn("J", proof, {}, SERVER)


async def test_keys_may_be_where_an_identity_provider_has_them(server):
    base = "https://id.example"
    key = jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)
    web = Web(
        openid_configuration={"issuer": base, "jwks_uri": f"{base}/keys"},
        keys={"keys": [{**key, "kid": "k1"}]},
    )
    by(
        server, "jwt", OIDCDiscoveryURL=base, JWTSupportedAlgs=["ES256"],
        ClaimMappings={"sub": "name"},
    )  # fmt: skip
    bind(server, "x-${value.name}")
    keeping = keeper(server, web=web)
    now = int(server._runtime.clock.wall())
    times = {"iss": base, "iat": now, "exp": now + 100}
    token = await keeping.log_in(log_in(whole(**times)))
    assert [identity.service_name for identity in token.service_identities] == ["x-web"]
    forged = jwt.encode({"sub": "web", **times}, jwt.Key.load(OTHER_KEY, "ES256"))
    with pytest.raises(Refused, match="signature"):
        await keeping.log_in(log_in(forged))
    assert len(web.requests) == 4  # once more for the signature that no cached key made
    assert await keeping.log_out(LogOut(token.secret_id, SERVER))
    with pytest.raises(NoToken):
        await keeping.log_out(LogOut(token.secret_id, SERVER))


async def test_a_selector_of_names_also_holds_for_an_annotation(server):
    user = {"username": "system:serviceaccount:shop:cart", "uid": "u1"}
    web = Web(tokenreviews={"status": {"authenticated": True, "user": user}}, cart={})
    by(server, "kubernetes", Host="https://k8s", CACert=PEM, ServiceAccountJWT="ours")
    selector = 'serviceaccount.namespace == shop and serviceaccount.name matches "^(web|cart)$"'
    bind(server, "${serviceaccount.name}", Selector=selector)
    keeping = keeper(server, web=web)
    assert await keeping.log_in(log_in(whole()))
    for name in ("billing", "web\n"):
        annotations = {"consul.hashicorp.com/service-name": name}
        web.documents["cart"] = {"metadata": {"annotations": annotations}}
        with pytest.raises(PermissionDenied):
            await keeping.log_in(log_in(whole()))


async def test_a_service_account_is_identified_by_token_review(server):
    user = {"username": "system:serviceaccount:shop:cart", "uid": "u1"}
    web = Web(
        tokenreviews={"status": {"authenticated": True, "user": user}},
        cart={"metadata": {"annotations": {"consul.hashicorp.com/service-name": "basket"}}},
    )
    by(server, "kubernetes", Host="https://k8s", CACert=PEM, ServiceAccountJWT="ours")
    bind(server, "${serviceaccount.name}", Selector='serviceaccount.namespace=="shop"')
    keeping = keeper(server, web=web)
    token = await keeping.log_in(log_in(whole()))
    assert [identity.service_name for identity in token.service_identities] == ["basket"]
    assert {request[1] for request in web.requests} == {"ours"}
    web.documents["tokenreviews"] = {"status": {"authenticated": False}}
    with pytest.raises(PermissionDenied):
        await keeping.log_in(log_in(whole()))
