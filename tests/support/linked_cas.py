"""The CAs of two datacenters over states in memory, each with a Vault of its own."""

import asyncio
from datetime import UTC, datetime
from itertools import pairwise

from cryptography import x509
from prometheus_client import CollectorRegistry

from lictor.connect.ca import certificates, spiffe
from lictor.registry.errors import Unavailable
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.server.ca.authority import CAManager
from lictor.registry.server.ca.metrics import AuthorityMetrics
from lictor.registry.server.federation.primary import Primary
from support.catalog import ca_configuration
from support.fake_vault import FakeVault
from support.memory_server import MemoryServer

TOKEN = "hvs.the-secret"
VAULT = {
    "address": "http://vault:8200", "token": TOKEN,
    "root_pki_path": "root", "intermediate_pki_path": "inter",
}  # fmt: skip
BRIEF = {"skip_validate": True, "leaf_cert_ttl": "100s", "intermediate_cert_ttl": "400s"}


def settings(provider, **more):
    return BRIEF | (VAULT if provider == "vault" else {}) | more


class Datacenter:
    """One leader. With ``primary``, another ``Datacenter``, it is a secondary."""

    def __init__(self, world, name, provider, primary=None, **config):
        self.name, self.provider, self.primary = name, provider, primary
        self.runtime = world.host(name).runtime
        self.server = MemoryServer(self.runtime)
        self.vault = FakeVault(self.runtime.clock)
        self.vault.add_token(TOKEN, 120)
        self.config = settings(provider, **config)
        self.is_cut_off = False
        self.exchanged = []
        """Each request to the primary, and each result."""
        self.ca = self.survey = None

    async def lead(self):
        """Start a new leader, which knows only the state."""
        if self.ca is not None:
            await self.ca.step_down()
        self.metrics = CollectorRegistry()
        self.ca = CAManager(
            self.server.machine, self.runtime, self.server.write, datacenter=self.name,
            provider=self.provider, config=self.config, metrics=AuthorityMetrics(self.metrics),
            transport=lambda *_: self.vault, survey=self.survey,
            primary=self.primary and Primary(self.primary.name, lambda: Link(self), None),
        )  # fmt: skip
        self.ca.lead()
        await asyncio.sleep(1.5)

    @property
    def roots(self):
        return self.server.value(ReadCARoots()).roots

    @property
    def root(self):
        return next((root for root in self.roots if root.active), None)

    @property
    def keys(self):
        rows = self.server.state.ca_signers.rows.values()
        return [row.private_key for row in rows if row.private_key]

    async def configure(self, provider=None, *, force=False, **more):
        provider = provider or self.provider
        await self.ca.configure(ca_configuration(settings(provider, **more), provider, force=force))

    async def rotate(self, number):
        """Rotate the root; consecutive numbers give different ones."""
        bits = (256, 384)[number % 2]
        await self.configure(private_key_bits=bits, root_pki_path=f"root{number}")

    async def chain(self):
        """A new leaf and its issuers."""
        domain = f"{self.root.external_trust_domain}.consul"
        uri = spiffe.ServiceIdentity(domain, self.name, "web").uri
        key = certificates.read_key(certificates.make_key())
        leaf = await self.ca.sign(certificates.make_request(key, uri=uri, name="web"))
        return x509.load_pem_x509_certificates(leaf.cert_pem.encode())

    async def is_trusted_by(self, *roots):
        """Whether a new leaf has a path of valid certificates to each of ``roots``."""
        chain = await self.chain()
        now = datetime.fromtimestamp(self.runtime.clock.wall(), UTC)
        assert all(certificates.is_signed_by(*pair) for pair in pairwise(chain))
        assert all(it.not_valid_before_utc <= now < it.not_valid_after_utc for it in chain)
        anchors = [certificates.read_certificate(root.root_cert) for root in roots]
        return all(any(certificates.is_signed_by(it, one) for it in chain) for one in anchors)


class Link:
    """The primary's servers, as ``secondary`` reaches them."""

    def __init__(self, secondary):
        self._secondary = secondary

    def with_token(self, _):
        return self

    def _check(self):
        if self._secondary.is_cut_off:
            raise Unavailable("rpc error making call: the connection closed")

    async def read(self, question, **options):
        self._check()
        answer = await self._secondary.primary.server.read(question, **options)
        self._check()
        self._secondary.exchanged.append(answer.value)
        return answer

    async def operate(self, order):
        self._check()
        result = await self._secondary.primary.ca.sign_intermediate(order, "")
        self._secondary.exchanged += [order, result]
        return result
