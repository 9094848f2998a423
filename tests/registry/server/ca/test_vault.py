"""Vault as the CA provider, in virtual time. soak.vault_ca runs the same steps with a real one."""

import asyncio
from itertools import pairwise
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs
from support.catalog import ca_configuration
from support.fake_vault import FakeVault
from support.memory_server import MemoryServer
from support.scenarios import run_by

from lictor.connect.ca import certificates, spiffe
from lictor.raft.simulation.world import World
from lictor.registry.errors import Refused
from lictor.registry.model.format_version import NeedsUpgrade, for_version
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.server.ca.authority import CAManager
from lictor.registry.server.ca.metrics import AuthorityMetrics
from lictor.registry.server.ca.validation import checked

HOUR = 3600.0
TOKEN = "hvs.the-secret"
PATHS = {"address": "http://vault:8200", "root_pki_path": "root/", "intermediate_pki_path": "inter"}
VAULT = {**PATHS, "token": TOKEN}


class Mesh:
    def __init__(self, world, provider, config):
        self.runtime = world.host("a").runtime
        self.server = MemoryServer(self.runtime)
        self.vault = FakeVault(self.runtime.clock)
        self.vault.add_token(TOKEN, HOUR)
        self.ca = self.manager(provider, config)

    def manager(self, provider, config):
        return CAManager(
            self.server.machine, self.runtime, self.server.write, datacenter="dc1",
            provider=provider, config=config, metrics=AuthorityMetrics(CollectorRegistry()),
            transport=lambda *_: self.vault,
        )  # fmt: skip

    @property
    def root(self):
        roots = self.server.value(ReadCARoots()).roots
        return next((root for root in roots if root.active), None)

    async def configure(self, provider, config, *, force=False):
        await self.ca.configure(ca_configuration(config, provider, force=force))

    async def trusted_by(self, *roots):
        """Whether a new leaf's chain leads to each of ``roots``."""
        uri = spiffe.ServiceIdentity(f"{self.root.external_trust_domain}.consul", "dc1", "web").uri
        key = certificates.read_key(certificates.make_key())
        leaf = await self.ca.sign(certificates.make_request(key, uri=uri, name="web"))
        assert (leaf.service_uri, leaf.root_id) == (uri, self.root.id)
        chain = self.chain = x509.load_pem_x509_certificates(leaf.cert_pem.encode())
        assert all(certificates.is_signed_by(*pair) for pair in pairwise(chain))
        assert all(it.not_valid_after_utc.timestamp() > self.runtime.clock.wall() for it in chain)
        anchors = [certificates.read_certificate(root.root_cert) for root in roots]
        return all(any(certificates.is_signed_by(it, one) for it in chain) for one in anchors)


def play(story, provider="vault", config=VAULT, prepare=lambda _: None):
    async def whole(world):
        mesh = Mesh(world, provider, config)
        prepare(mesh)
        mesh.ca.lead()
        await asyncio.sleep(2.0)
        try:
            await story(mesh)
        finally:
            await mesh.ca.step_down()

    with capture_logs() as logs, World(seed=1) as world:
        world.run(whole(world), limit=1000 * HOUR)
    assert "hvs." not in repr(logs)
    return logs


@run_by(play, config={**VAULT, "leaf_cert_ttl": "1h", "intermediate_cert_ttl": "4h"})
async def test_the_token_and_the_intermediate_are_renewed_under_one_root(mesh):
    first, keys = mesh.root, set()
    assert not any(row.private_key for row in mesh.server.machine.state.ca_signers.rows.values())
    for _ in range(10):
        assert await mesh.trusted_by(first)
        keys.add(mesh.root.signing_key_id)
        await asyncio.sleep(HOUR)
    assert (mesh.root.id, len(keys), len(mesh.root.intermediate_certs)) == (first.id, 5, 1)


@run_by(play, "consul", {})
async def test_switching_providers_cross_signs_in_both_directions(mesh):
    other = {**VAULT, "root_pki_path": "root2", "private_key_bits": 384}
    for provider, config in (("vault", VAULT), ("vault", other), ("consul", {})):
        old = mesh.root
        await mesh.configure(provider, config)
        assert mesh.root.id != old.id
        assert await mesh.trusted_by(old, mesh.root)
        new = mesh.root
        await mesh.configure(provider, config)
        assert (mesh.root.id, mesh.root.intermediate_certs) == (new.id, new.intermediate_certs)


def test_vault_may_be_down_at_the_start_and_later():
    async def story(mesh):
        assert mesh.root is None
        mesh.vault.is_up = True
        await asyncio.sleep(61)
        old = mesh.root
        mesh.vault.is_up = False
        for attempt in (mesh.trusted_by(), mesh.configure("consul", {})):
            with pytest.raises(Refused, match="connection refused"):
                await attempt
        assert mesh.root == old
        await mesh.configure("consul", {}, force=True)
        assert await mesh.trusted_by(mesh.root)

    logs = play(story, prepare=lambda mesh: setattr(mesh.vault, "is_up", False))
    assert "connection refused" in repr(logs)


def test_a_vault_that_lost_its_keys_gets_no_new_root_unasked():
    async def story(mesh):
        old = mesh.root
        mesh.vault.mounts.clear()
        await asyncio.sleep(2 * HOUR)
        assert (mesh.root, mesh.vault.mounts) == (old, {})
        with pytest.raises(Refused, match="ForceWithoutCrossSigning"):
            await mesh.configure("vault", VAULT)
        await mesh.configure("vault", VAULT, force=True)
        assert await mesh.trusted_by(mesh.root)

    assert "Vault has another root" in repr(play(story))


@run_by(play)
async def test_only_an_agents_checked_names_are_passed_to_vault(mesh):
    domain = f"{mesh.root.external_trust_domain}.consul"
    key = certificates.read_key(certificates.make_key())

    async def names_for(identity, name):
        sans = [x509.UniformResourceIdentifier(identity.uri), x509.DNSName(name)]
        builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        request = builder.add_extension(x509.SubjectAlternativeName(sans), critical=True)
        await mesh.ca.sign(request.sign(key, SHA256()).public_bytes(Encoding.PEM).decode())
        return mesh.vault.requests[-1][2]["alt_names"]

    agent = spiffe.AgentIdentity(domain, "dc1", "n1")
    assert await names_for(agent, "n1.example") == "localhost,n1.example"
    assert await names_for(spiffe.ServiceIdentity(domain, "dc1", "web"), "n1.example") == ""
    with pytest.raises(Refused, match="not a host name"):
        await names_for(agent, "a,server.dc1.consul")


@run_by(play, "consul", {})
async def test_a_wrong_token_changes_nothing_and_is_not_repeated(mesh):
    old = mesh.root
    with pytest.raises(Refused, match="403 permission denied for <hidden>"):
        await mesh.configure("vault", {**VAULT, "token": "hvs.wrong"})
    assert mesh.root == old


SHORT = {**VAULT, "leaf_cert_ttl": "1h", "intermediate_cert_ttl": "4h"}


@pytest.mark.parametrize("path", ["lookup-self", "renew-self"])
@run_by(play, "consul", {})
async def test_a_new_token_that_cannot_be_renewed_is_refused(mesh, *, path):
    mesh.vault.denied = (path,)
    with pytest.raises(Refused, match=f"auth/token/{path}: 403"):
        await mesh.configure("vault", VAULT)
    assert not mesh.vault.mounts


@pytest.mark.parametrize(("path", "hours"), [("lookup-self", 1), ("auth/token", 10)])
def test_a_stored_token_with_a_narrow_policy_keeps_working(path, hours):
    def prepare(mesh):
        mesh.vault.add_token(TOKEN, hours * HOUR)
        mesh.vault.denied = (path, "list", "issuer/", "key/")

    async def story(mesh):
        first = mesh.root
        await asyncio.sleep(3 * HOUR)
        assert mesh.root.signing_key_id != first.signing_key_id
        await mesh.configure("vault", {**SHORT, "csr_max_per_second": 10})
        assert await mesh.trusted_by(first)

    logs = play(story, config=SHORT, prepare=prepare)
    assert any(each["log_level"] == "error" for each in logs) == (path == "auth/token")


@run_by(play, config={**VAULT, "root_cert_ttl": "2h"})
async def test_leaves_end_with_a_root_that_is_near_its_end(mesh):
    for _ in range(4):
        assert await mesh.trusted_by(mesh.root)
        await asyncio.sleep(HOUR / 2 - 10)
    await asyncio.sleep(60)
    with pytest.raises(Refused, match="root has expired"):
        await mesh.configure("vault", VAULT)


@run_by(play, config=SHORT)
async def test_only_our_replaced_issuers_are_removed_once_their_leaves_have_expired(mesh):
    mount = mesh.vault.mounts["inter"]
    (first,) = mount["issuers"]
    mount["keys"] |= {"theirs": {"key_name": ""}, "unused": {"key_name": "lictor-other-a"}}
    mount["issuers"]["theirs"] = {"certificate": mesh.root.root_cert, "key_id": "theirs"}
    await asyncio.sleep(3 * HOUR - 60)
    assert (first in mount["issuers"], len(mount["keys"])) == (True, 4)
    await asyncio.sleep(180)
    assert (first in mount["issuers"], len(mount["keys"])) == (False, 3)
    await asyncio.sleep(10 * HOUR)
    assert (len(mount["issuers"]), len(mount["keys"])) == (2, 3)
    assert "theirs" in mount["issuers"]
    assert await mesh.trusted_by(mesh.root)


@pytest.mark.parametrize("error", [2 * HOUR, -3 * HOUR])
@run_by(play, config=SHORT)
async def test_an_intermediate_is_kept_while_the_clock_of_vault_is_wrong(mesh, *, error):
    first, mesh.vault.clock_error = mesh.root, error
    await asyncio.sleep(2.5 * HOUR)
    assert (mesh.root, len(mesh.vault.mounts["inter"]["keys"])) == (first, 2)
    mesh.vault.clock_error = 0
    await asyncio.sleep(62)
    assert mesh.root.signing_key_id != first.signing_key_id
    assert await mesh.trusted_by(first)


@run_by(play, config=SHORT, prepare=lambda mesh: mesh.vault.add_token(TOKEN, 100 * HOUR))
async def test_an_intermediate_from_clocks_that_were_ahead_is_replaced(mesh):
    clock, keys = mesh.runtime.clock, {mesh.root.signing_key_id}
    for error in (24 * HOUR, 0):
        clock.wall_error = error
        await asyncio.sleep(3)
        keys.add(mesh.root.signing_key_id)
        assert await mesh.trusted_by(mesh.root)
    assert len(keys) == 3


def test_an_auth_method_logs_in_again_and_namespaces_are_sent():
    method = {"type": "kubernetes", "mount_path": "k8s", "params": [{"token_path": "/jwt"}]}
    config = {**PATHS, "auth_method": [method], "namespace": "team", "root_pki_namespace": "top"}

    async def story(mesh):
        await asyncio.sleep(10 * HOUR)  # past the maximum TTL of two tokens
        assert await mesh.trusted_by(mesh.root)
        await asyncio.sleep(10)
        mesh.vault.tokens.clear()
        assert await mesh.trusted_by(mesh.root)
        assert mesh.vault.requests[0] == ("auth/k8s/login", "team", {"jwt": "signed"})
        spaces = {(path.split("/")[0], space) for path, space, _ in mesh.vault.requests}
        assert {it for it in spaces if it[0] != "sys"} == {
            ("auth", "team"), ("root", "top"), ("inter", "team"),
        }  # fmt: skip
        for changed in ({"address": "http://other"}, {"auth_method": {"type": "kubernetes"}}):
            with pytest.raises(Refused, match="reads files"):
                await mesh.configure("vault", config | changed)

    logs = play(
        story,
        config=config,
        prepare=lambda mesh: mesh.runtime.disk.write_atomic(Path("/jwt"), b"signed\n"),
    )
    assert not [entry for entry in logs if entry["log_level"] == "warning"]


def approle(**params):
    return {**PATHS, "auth_method": {"type": "approle", "params": {"role_id": "mesh", **params}}}


@run_by(play, config=approle(secret_id="first"))
async def test_a_rejected_secret_id_never_locks_the_role(mesh):
    await asyncio.sleep(10)
    mesh.vault.secret_id = "second"
    mesh.vault.tokens.clear()
    for _ in range(60):
        for attempt in (mesh.trusted_by(), mesh.configure("vault", approle(secret_id="first"))):
            with pytest.raises(Refused, match="invalid role or secret ID"):
                await attempt
        await asyncio.sleep(61)
    await mesh.configure("vault", approle(secret_id="second"))
    assert await mesh.trusted_by(mesh.root)


def write_secret(mesh, text="first"):
    mesh.runtime.disk.write_atomic(Path("/secret-id"), f"{text}\n".encode())


@run_by(play, config=approle(secret_id_file_path="/secret-id"), prepare=write_secret)
async def test_a_new_secret_id_file_is_used_at_once_and_a_lockout_is_named(mesh):
    await asyncio.sleep(10)
    mesh.vault.tokens.clear()
    mesh.vault.failed_logins = [mesh.runtime.clock.wall()] * 5
    with pytest.raises(Refused, match="sys/locked-users"):
        await mesh.trusted_by()
    mesh.vault.failed_logins, mesh.vault.secret_id = [], "second"
    await asyncio.sleep(10)
    with pytest.raises(Refused, match="invalid"):
        await mesh.trusted_by()
    write_secret(mesh, "second")
    assert await mesh.trusted_by(mesh.root)


def subordinate_engine():
    """The mount, and the CAs above it."""
    top = trustme.CA()
    middle = top.create_child_ca()
    own = middle.create_child_ca()
    pems = [each.cert_pem.bytes().decode() for each in (own, middle, top)]
    key = certificates.read_key(own.private_key_pem.bytes().decode())
    return {"certificate": pems[0], "key": key, "chain": "".join(pems)}, tuple(pems[1:])


@run_by(play, "consul", {})
async def test_the_parents_of_a_subordinate_root_are_listed_but_not_trusted(mesh):
    old, (engine, parents) = mesh.root, subordinate_engine()
    mesh.vault.mounts["root"] = engine
    await mesh.configure("vault", SHORT)
    for _ in range(2):
        assert mesh.root.root_cert == engine["certificate"]
        assert mesh.root.intermediate_certs[:-2] == parents
        assert await mesh.trusted_by(old, mesh.root)
        await asyncio.sleep(3 * HOUR)


@run_by(play, "consul", {})
async def test_the_engine_of_another_pki_is_not_taken_over(mesh):
    engine, _ = subordinate_engine()
    mesh.vault.mounts["inter"] = dict(engine)
    with pytest.raises(Refused, match="IntermediatePKIPath"):
        await mesh.configure("vault", VAULT)
    assert mesh.vault.mounts == {"inter": engine}


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"token": ""}, "a Token or an AuthMethod"),
        ({"token": "a\nb"}, "control character"),
        ({"auth_method": {"type": "approle"}}, "both Token and AuthMethod"),
        ({"token": "", "auth_method": {"type": "aws"}}, '"aws" is not built'),
        ({"token": "", "auth_method": {"type": "userpass"}}, "username is"),
        ({"address": "vault:8200"}, "must be a URL"),
        ({"address": "https://a:b@vault"}, "no credentials"),
        ({"root_pki_path": "a/../sys"}, "RootPKIPath is"),
        ({"root_pki_path": "/inter"}, "must differ"),
        ({"cert_file": "a.pem"}, "together"),
        ({"tls_skip_verify": "maybe"}, "boolean"),
        ({"leaf_cert_ttl": "1s"}, "LeafCertTTL"),
    ],
)
def test_invalid_settings_are_refused_by_name(changed, message):
    with pytest.raises(Refused, match=message):
        checked("vault", VAULT | changed)


async def ages(mesh):
    """Seconds since a new leaf and its intermediate began."""
    assert await mesh.trusted_by(mesh.root)
    return [mesh.runtime.clock.wall() - it.not_valid_before_utc.timestamp() for it in mesh.chain]


@run_by(play)
async def test_certificates_begin_an_hour_early(mesh):
    assert await ages(mesh) == pytest.approx([HOUR, HOUR], abs=5)


@run_by(play, config={**VAULT, "root_cert_ttl": "170m"}, prepare=lambda it: it.vault.nest_periods())
async def test_a_vault_that_refuses_to_begin_before_a_new_issuer_still_signs(mesh):
    assert await ages(mesh) == pytest.approx([30, 30], abs=5)
    await asyncio.sleep(HOUR + 1)
    assert (await ages(mesh))[0] == pytest.approx(HOUR, abs=5)


IN_FILE = {**PATHS, "token_file": "/token"}


def save_token(mesh, token=TOKEN):
    mesh.runtime.disk.write_atomic(Path("/token"), f"{token}\r\n".encode("utf-8-sig"))


@run_by(play, config=IN_FILE, prepare=save_token)
async def test_a_replaced_token_file_is_used_at_once_renewed_and_never_stored(mesh):
    save_token(mesh, mesh.vault.add_token("hvs.second", 60))
    del mesh.vault.tokens[TOKEN]
    assert await mesh.trusted_by(mesh.root)
    await asyncio.sleep(600)
    save_token(mesh, "")  # the last token stays
    assert await mesh.trusted_by(mesh.root)
    assert "hvs." not in str(mesh.server.machine.state.ca_config.rows[""].config)
    del mesh.vault.tokens["hvs.second"]
    with pytest.raises(Refused, match="403"):
        await mesh.trusted_by(mesh.root)


@run_by(play, prepare=save_token)
async def test_a_servers_token_file_replaces_the_stored_token(mesh):
    await mesh.ca.step_down()
    mesh.ca = mesh.manager("vault", IN_FILE)
    save_token(mesh, mesh.vault.add_token("hvs.second", HOUR))
    del mesh.vault.tokens[TOKEN]
    mesh.ca.lead()
    assert await mesh.trusted_by(mesh.root)
    await mesh.configure("vault", {**VAULT, "leaf_cert_ttl": "2h"})  # as get-config shows it
    for wrong in (
        {**PATHS, "token": "hvs.third"},
        {**IN_FILE, "token_file": "/etc/shadow"},
        {**IN_FILE, "address": "http://other:8200"},
    ):
        with pytest.raises(Refused, match="TokenFile"):
            await mesh.configure("vault", wrong)
    stored = mesh.server.machine.state.ca_config.rows
    assert for_version(stored[""], 13) == stored[""]
    await mesh.configure("vault", IN_FILE)
    assert await mesh.trusted_by(mesh.root)
    with pytest.raises(NeedsUpgrade):  # a leader of format 13 would have no token
        for_version(stored[""], 13)
