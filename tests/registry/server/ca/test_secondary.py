"""The CA of a secondary datacenter, in virtual time. Leaves live 100 s, intermediates 400 s."""

import asyncio
from functools import partial

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from structlog.testing import capture_logs
from support.linked_cas import Datacenter
from support.polling import eventually
from support.scenarios import run_by

from lictor.connect.ca import certificates, intermediates
from lictor.raft.simulation.world import World
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.operator.federation import SignIntermediate
from lictor.registry.state.commands.mesh.ca import has_own_ca

PROVIDERS = ("consul", "vault")
LIFETIME = "lictor_connect_intermediate_lifetime_seconds"
EACH_PAIR = pytest.mark.parametrize(
    "providers", [(one, other) for one in PROVIDERS for other in PROVIDERS], ids="-".join
)


class Pair:
    def __init__(self, world, providers):
        self.world = world
        self.all = []
        self.one = self.add("dc1", providers[0])
        self.two = self.add("dc2", providers[1], self.one)

    def add(self, *arguments, **config):
        self.all.append(Datacenter(self.world, *arguments, **config))
        return self.all[-1]

    async def until_followed(self, secondary=None):
        two = secondary or self.two
        await eventually(lambda: two.root and two.root.id == two.primary.root.id, within=40)


def play(story, providers=("consul", "consul")):
    async def whole(world):
        pair = Pair(world, providers)
        await pair.one.lead()
        await pair.two.lead()
        await story(pair)
        for each in pair.all:
            await each.ca.step_down()
            assert b"PRIVATE KEY" not in msgspec.msgpack.encode(each.exchanged)

    with capture_logs() as logs, World(seed=1) as world:
        world.run(whole(world), limit=86400.0)
    assert not [it for it in logs if it["event"] == "leader routine failed"]
    assert "hvs." not in repr(logs)
    assert "PRIVATE KEY" not in repr(logs)


@EACH_PAIR
def test_it_signs_under_the_primarys_root_and_renews_at_half_life(providers):
    async def story(pair):
        one, two, seen = pair.one, pair.two, set()
        assert not has_own_ca(two.server.state)
        assert not set(one.keys) & set(two.keys)
        for _ in range(10):
            assert await two.is_trusted_by(one.root)
            assert two.metrics.get_sample_value(LIFETIME) >= 199
            seen.add(two.root.signing_key_id)
            await asyncio.sleep(50)
        assert len(seen) == 3
        assert [root.id for root in two.roots] == [one.root.id]
        assert two.ca.health.state == "replicating"
        issuer = (await two.chain())[1]
        assert (
            issuer.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0
        )

    play(story, providers)


@EACH_PAIR
def test_it_follows_a_rotation_at_once_and_prunes_the_old_root(providers):
    async def story(pair):
        one, two, old = pair.one, pair.two, pair.one.root
        await one.rotate(1)
        await asyncio.sleep(0.5)
        assert two.root.id == one.root.id != old.id
        assert await two.is_trusted_by(old, one.root)
        await asyncio.sleep(230)
        assert len(two.roots) == 2  # the primary still lists it
        await one.lead()
        await eventually(lambda: len(one.roots) == len(two.roots) == 1)

    play(story, providers)


@pytest.mark.parametrize("provider", PROVIDERS)
def test_it_signs_while_the_primary_is_away_and_catches_up_with_its_rotations(provider):
    async def story(pair):
        one, two, old = pair.one, pair.two, pair.one.root
        two.is_cut_off = True
        for number in (1, 2, 3):
            await one.rotate(number)
            await asyncio.sleep(80)
            await two.lead()
            assert await two.is_trusted_by(old)
        assert two.ca.health.state == "failing"
        await two.configure(csr_max_per_second=7)  # although the intermediate is due
        two.is_cut_off = False
        await eventually(lambda: one.root.id in {root.id for root in two.roots})
        await asyncio.sleep(2)
        await two.lead()
        assert await two.is_trusted_by(old)  # no bridge leads there, so proxies get time
        await pair.until_followed()
        assert await two.is_trusted_by(one.root)
        assert {root.id for root in two.roots} == {old.id, *(root.id for root in one.roots)}

    play(story, ("consul", provider))


@run_by(play)
async def test_no_leaf_outlives_the_intermediate_and_an_expired_one_is_replaced(pair):
    pair.two.is_cut_off = True
    await asyncio.sleep(330)
    leaf, issuer = await pair.two.chain()
    assert leaf.not_valid_after_utc == issuer.not_valid_after_utc
    await asyncio.sleep(60)
    with pytest.raises(Refused, match="expired"):
        await pair.two.chain()
    pair.two.is_cut_off = False
    await asyncio.sleep(6)
    assert await pair.two.is_trusted_by(pair.one.root)


@run_by(play)
async def test_another_trust_domain_halts_the_stream_until_the_primary_is_back(pair):
    one, two = pair.one, pair.two
    roots, index = two.roots, two.server.index
    two.primary = pair.add("dc1", "consul")
    await two.primary.lead()
    await asyncio.sleep(250)
    assert (two.ca.health.state, two.roots, two.server.index) == ("halted", roots, index)
    assert await two.is_trusted_by(one.root)
    with pytest.raises(Refused, match="did not sign"):
        await two.configure(private_key_bits=384)
    two.primary = one
    await eventually(lambda: two.ca.health.state == "replicating")


@pytest.mark.parametrize("provider", PROVIDERS)
def test_a_new_secondary_waits_for_the_primary_and_creates_no_root(provider):
    async def story(pair):
        root_settings = {"private_key": certificates.make_key(), "cluster_id": "a" * 8}
        three = pair.add("dc3", provider, pair.one, **root_settings)
        three.is_cut_off = True
        await three.lead()
        await asyncio.sleep(300)  # longer than Vault's token lives
        assert three.roots == ()
        with pytest.raises(Refused, match="waiting for an intermediate from dc1"):
            await three.ca.sign("")
        three.is_cut_off = False
        await pair.until_followed(three)
        assert await three.is_trusted_by(pair.one.root)
        assert root_settings["private_key"] not in repr(
            three.server.state.ca_config.rows[""].config
        )
        assert "root" not in three.vault.mounts

    play(story)


@run_by(play)
async def test_a_secondary_with_its_own_ca_keeps_it(pair):
    three = pair.add("dc3", "consul")
    await three.lead()
    own, three.primary = three.root, pair.one
    await three.lead()
    await three.rotate(1)
    await asyncio.sleep(30)
    assert (three.ca.health.state, three.exchanged) == ("not-federated", [])
    assert await three.is_trusted_by(own, three.root)
    assert three.metrics.get_sample_value(LIFETIME) is None


@run_by(play)
async def test_set_config_in_a_secondary_changes_only_its_own_signer(pair):
    one, two = pair.one, pair.two
    keys = [two.root.signing_key_id]
    for provider, more in (
        ("consul", {"leaf_cert_ttl": "50s"}),
        ("consul", {"private_key_bits": 384}),
        ("vault", {}),
        ("vault", {"intermediate_pki_path": "other"}),
        ("consul", {}),
    ):
        await two.configure(provider, **more)
        await asyncio.sleep(1)
        assert await two.is_trusted_by(one.root)
        assert len(two.roots) == 1
        keys.append(two.root.signing_key_id)
    assert (keys[0], len(set(keys))) == (keys[1], 5)
    for more in ({"PrivateKey": certificates.make_key()}, {"cluster_id": "other"}):
        with pytest.raises(InvalidRequest, match="secondary"):
            await two.configure(**more)


@run_by(play, ("vault", "consul"))
async def test_an_engine_with_a_root_is_never_the_intermediate_engine(pair):
    pair.two.vault = pair.one.vault
    with pytest.raises(Refused, match="holds a root"):
        await pair.two.configure("vault", root_pki_path="unused", intermediate_pki_path="root")
    assert pair.one.vault.mounts["root"]["certificate"] == pair.one.root.root_cert


@pytest.mark.parametrize("provider", PROVIDERS)
@pytest.mark.parametrize("cause", ["set-config", "age", "a secondary"])
def test_a_promoted_secondary_gets_a_root_of_its_own_when_it_needs_one(provider, cause):
    async def story(pair):
        two, old = pair.two, pair.one.root
        two.primary = None
        await two.lead()
        await asyncio.sleep(230)
        assert (two.ca.health, two.root.id) == (None, old.id)
        assert await two.is_trusted_by(old)
        if cause == "set-config":
            rotation = asyncio.ensure_future(two.rotate(1))
        elif cause == "a secondary":
            await pair.add("dc3", "consul", two).lead()
        await eventually(lambda: len(two.roots) == 2, within=60 if cause == "age" else 3)
        await asyncio.sleep(2)
        assert await two.is_trusted_by(old)  # until proxies know the new root
        await eventually(lambda: has_own_ca(two.server.state), within=5)
        assert two.root.external_trust_domain == old.external_trust_domain
        assert await two.is_trusted_by(two.root)
        if cause == "set-config":
            await rotation
        elif cause == "a secondary":
            await pair.until_followed(pair.all[-1])
        first = two.root
        await two.rotate(3 if cause != "set-config" else 2)
        assert await two.is_trusted_by(first, two.root)

    play(story, ("consul", provider))


@pytest.mark.parametrize("provider", PROVIDERS)
def test_the_primary_checks_the_request(provider):
    async def story(pair):
        one, key = pair.one, certificates.read_key(certificates.make_key())
        uri = intermediates.uri_of(one.root.external_trust_domain)
        request = partial(certificates.make_request, name="x")
        weak = rsa.generate_private_key(65537, 1024)
        for wrong in (
            "",
            request(key, uri=uri)[:-90],
            request(key, uri="spiffe://other.consul"),
            request(key, uri=f"{uri}/ns/default/dc/dc1/svc/web"),
            request(weak, uri=uri),
        ):
            with pytest.raises(Refused):
                await one.ca.sign_intermediate(SignIntermediate(wrong, "dc2"), "")
        order = SignIntermediate(request(key, uri=uri, dns=["server.dc1.consul"]), "dc2", 1e18)
        signed = certificates.read_certificate(
            (await one.ca.sign_intermediate(order, "")).certificate
        )
        names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert [it.value for it in names] == [uri]
        assert certificates.validity_of(signed).length == (430 if provider == "vault" else 400)
        with pytest.raises(Refused, match="secondary"):
            await pair.two.ca.sign_intermediate(order, "")

    play(story, (provider, "consul"))


@run_by(play, ("vault", "vault"))
async def test_a_promoted_secondary_keeps_the_root_that_its_vault_has(pair):
    one, two = pair.one, pair.two
    two.vault.mounts["root"], two.primary = one.vault.mounts["root"], None
    await two.lead()
    await two.configure()
    assert (has_own_ca(two.server.state), len(two.roots)) == (True, 1)
    assert await two.is_trusted_by(one.root)


@run_by(play, ("consul", "vault"))
async def test_the_key_of_a_failed_change_is_not_used_after_vault_has_replaced_it(pair):
    one, two = pair.one, pair.two
    two.is_cut_off = True
    with pytest.raises(Refused, match="did not sign"):
        await two.configure(private_key_bits=384)
    two.is_cut_off = False
    await asyncio.sleep(210)  # the renewal generates another key
    await two.configure(private_key_bits=384)
    assert await two.is_trusted_by(one.root)
