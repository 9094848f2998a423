"""The CA provider ``vault``: a root and an intermediate PKI engine hold the keys.

It uses the paths and the role name that Consul uses, so the same Vault policies apply.
Source: Vault's API documentation of the PKI secrets engine.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from math import inf
from typing import Any, Final

import structlog
from cryptography import x509

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates, intermediates
from lictor.connect.ca.clock_skew import CLOCK_SKEW, ca_allowance
from lictor.connect.ca.spiffe import AuthorityIdentity, trust_domain

from .config import ProviderConfig
from .roots import parents_of
from .vault_client import TOKEN_POLICY, LoginFailed, VaultClient, VaultError
from .vault_config import Mount, VaultConfig
from .vault_issuers import key_name, remove_replaced

log = structlog.get_logger("connect")

ROLE: Final = "leaf-cert"
TEN_YEARS: Final = 87600 * 3600.0
DEFAULT_BACKDATING: Final = 30
"""Seconds. Source: Vault's default of ``not_before_duration``."""
OLDER_THAN_ISSUER: Final = "notBefore before signer"
"""In the error of those versions of Vault that let no certificate begin before its issuer."""
DENIED_RETRY: Final = 60.0
"""Seconds until the next try to renew a token, after a denial."""

_HOST_NAME: Final = re.compile(r"[A-Za-z0-9*._-]+")


class VaultCA:
    """The operations of a CA on one Vault. Certificates are PEM; each raises VaultError."""

    def __init__(self, config: VaultConfig, settings: ProviderConfig, client: VaultClient) -> None:
        self.config = config
        self.client = client
        self._settings = settings
        self._warned_at = 0.0
        self._role_due = 0.0
        """When to give the role the allowance for clocks, which it may lack."""
        self._pending: tuple[str, dict[str, Any]] | None = None
        """The cluster ID and the CSR of an intermediate that is not signed yet, for retries."""

    async def root(self) -> str:
        """The certificate of the root engine; empty if it has none."""
        return await self._certificate(self.config.root)

    async def parents(self, root: str) -> tuple[str, ...]:
        """The CAs above ``root``, nearest first, if the root engine holds a subordinate CA."""
        if is_issued_by(root, root):
            return ()
        mount = self.config.root
        content = await self.client.raw("GET", f"{mount.path}/ca_chain", namespace=mount.namespace)
        with _readable():
            chain = x509.load_pem_x509_certificates(content) if content.strip() else []
        return parents_of(root, map(certificates.certificate_pem, chain))

    async def check_intermediate_engine(self, cluster_id: str) -> None:
        """Refuse an engine that has another PKI's CA: its default issuer would be replaced."""
        if not (found := await self.intermediate()):
            return
        root, subject = await self.root(), certificates.read_certificate(found).subject
        is_ours = f".ca.{cluster_id[:8]}." in subject.rfc4514_string()
        if is_issued_by(found, found) or not (is_ours or (root and is_issued_by(found, root))):
            raise VaultError(
                f"Vault: the intermediate engine {self.config.intermediate.path} holds a root, or"
                " the CA of another cluster or PKI; set IntermediatePKIPath to an unused path"
            )

    async def intermediate(self) -> str:
        """The certificate of the intermediate engine; empty if it has none."""
        return await self._certificate(self.config.intermediate)

    async def ensure_root(self, cluster_id: str, label: str) -> str:
        """The root. A missing engine is mounted and an empty one gets a root; none is replaced."""
        if existing := await self.root():
            return existing
        ttl = self._settings.root_ttl or TEN_YEARS
        await self._mount(self.config.root, "root", _duration(ttl))
        body = {**self._subject(cluster_id, label), **self._key(), **_ca_period(ttl)}
        await self._post(self.config.root, "root/generate/internal", body)
        if generated := await self.root():
            return generated
        raise VaultError(f"Vault: {self.config.root.path} has no default issuer")

    async def prepare_intermediate(self) -> None:
        """Mount the intermediate engine if it is missing, and write the role for leaves."""
        mount, settings = self.config.intermediate, self._settings
        ttl = _duration(settings.intermediate_ttl)
        if not await self._mount(mount, "intermediate", ttl):
            try:
                path = f"sys/mounts/{mount.path}/tune"
                await self.client.call(
                    "POST", path, {"max_lease_ttl": ttl}, namespace=mount.namespace
                )
            except VaultError as error:  # a policy for engines that Vault's operators manage
                log.info("vault engine not tuned", error=str(error))
        await self._write_role(CLOCK_SKEW)
        self._role_due = inf

    async def _write_role(self, backdating: int) -> None:
        role = {
            "allow_any_name": True,
            "allowed_uri_sans": "spiffe://*",
            "enforce_hostnames": False,
            "key_type": "any",
            "max_ttl": _duration(self._settings.leaf_ttl),
            "no_store": True,
            "not_before_duration": _duration(backdating),
            "require_cn": False,
            # only the names that we authorized, which are passed beside the CSR
            "use_csr_common_name": False,
            "use_csr_sans": False,
        }
        await self._post(self.config.intermediate, f"roles/{ROLE}", role)

    async def new_intermediate(
        self, cluster_id: str, label: str, *, root: str, current: str, now: float
    ) -> str:
        """Generate an intermediate, have ``root`` sign it, and make it the one that signs.

        If Vault's clock disagrees with ``now``, the new one would be due at once, or not valid yet.
        It then replaces ``current`` only if that is of no use.
        """
        request = await self.intermediate_request(cluster_id, label)
        subject = self._subject(cluster_id, label)
        signed = await self._sign_ca(request, subject, self._settings.intermediate_ttl)
        is_unfit = renewal_time(signed, root, now=now) < now - rules.MARGIN
        if is_unfit and is_issued_by(current, root) and not _end(current) <= now < _end(signed):
            raise VaultError(
                "Vault's new intermediate is not valid yet or already due for renewal; compare"
                " Vault's clock with this server's"
            )
        await self.use_intermediate(signed)
        return signed

    async def intermediate_request(self, cluster_id: str, label: str) -> str:
        """The CSR for a new key in the intermediate engine; the same one until it is used."""
        if self._pending is None or self._pending[0] != cluster_id:
            key = {**self._key(), "key_name": key_name(cluster_id, label)}
            body = self._subject(cluster_id, label) | key
            made = await self._post(
                self.config.intermediate, "intermediate/generate/internal", body
            )
            self._pending = cluster_id, made
        return str(self._pending[1].get("csr"))

    def forget_request(self) -> None:
        """Have the next :meth:`intermediate_request` generate a new key."""
        self._pending = None

    async def use_intermediate(self, signed: str) -> None:
        """Sign from now on with ``signed``, the certificate for :meth:`intermediate_request`."""
        mount = self.config.intermediate
        if await self.intermediate() == signed:
            return
        made, self._pending = self._pending[1] if self._pending else {}, None
        stored = await self._post(mount, "intermediate/set-signed", {"certificate": signed})
        # since Vault 1.11 an engine has several issuers, and the new one is not the default
        mapping = stored.get("mapping")
        for issuer, key_id in mapping.items() if isinstance(mapping, dict) else ():
            if key_id and key_id == made.get("key_id"):
                await self._post(mount, "config/issuers", {"default": issuer})
        if await self.intermediate() != signed:
            raise VaultError(f"Vault: {mount.path} does not use its new intermediate")

    async def sign_intermediate(
        self, request: str, cluster_id: str, label: str, *, ttl: float
    ) -> str:
        """The intermediate of a secondary datacenter. Vault takes only the key from the CSR."""
        name = {"common_name": intermediates.common_name(cluster_id, label)}
        return await self._sign_ca(request, self._subject(cluster_id, label) | name, ttl)

    async def _sign_ca(self, request: str, subject: Mapping[str, Any], ttl: float) -> str:
        body = {**subject, "csr": request, **_ca_period(ttl), "max_path_length": 0}
        try:
            return _pem(await self._post(self.config.root, "root/sign-intermediate", body))
        except VaultError as error:
            if OLDER_THAN_ISSUER not in str(error):
                raise
        del body["not_before_duration"]
        return _pem(await self._post(self.config.root, "root/sign-intermediate", body))

    async def keep_token_valid(self, *, now: float) -> float:
        """Return the monotonic instant to call again. An unrenewed token may still sign."""
        try:
            return await self.client.keep_token_valid()
        except LoginFailed as error:
            log.error("vault token not replaced", error=str(error))  # noqa: TRY400
            return now + DENIED_RETRY
        except VaultError as error:
            if error.status not in (400, 403):
                raise
            log.error("vault token not renewed", error=str(error), fix=TOKEN_POLICY)  # noqa: TRY400
            return now + DENIED_RETRY

    async def remove_replaced(self, cluster_id: str, *, now: float) -> float:
        """See :func:`.vault_issuers.remove_replaced`. A failure is logged daily, not raised."""
        try:
            return await remove_replaced(
                self.client,
                self.config.intermediate,
                cluster_id,
                now=now,
                leaf_ttl=self._settings.leaf_ttl,
                pending_key=self._pending[1].get("key_id") if self._pending else None,
            )
        except VaultError as error:
            if abs(now - self._warned_at) >= 24 * 3600:
                self._warned_at = now
                log.warning("replaced vault issuers not removed", error=str(error))
            return inf

    async def cross_sign(self, root: str) -> str:
        """The self-signed ``root``, signed by this CA's root."""
        body = {"certificate": root}
        return _pem(await self._post(self.config.root, "root/sign-self-issued", body))

    async def sign(
        self,
        request_pem: str,
        request: certificates.Request,
        identity: rules.LeafIdentity,
        *,
        left: float,
        now: float,
    ) -> tuple[rules.Leaf, str]:
        """A leaf for the checked CSR, and the intermediate that signed it.

        ``left``: seconds until the intermediate or the root expires.
        """
        names = request.names
        hosts = [it.value for it in names if isinstance(it, x509.DNSName)]
        for host in hosts:  # Vault would split at a comma, and sign names that nobody checked
            if not _HOST_NAME.fullmatch(host):
                raise rules.NotSigned(f"the name {host!r} is not a host name")
        ttl = capped_ttl(self._settings.leaf_ttl, left)
        body = {
            "csr": request_pem,
            "common_name": rules.leaf_name(identity),
            "exclude_cn_from_sans": True,
            "uri_sans": [request.uri],
            "alt_names": ",".join(hosts),
            "ip_sans": [str(it.value) for it in names if isinstance(it, x509.IPAddress)],
            "ttl": _duration(ttl),
        }
        signed = await self._sign_leaf(body, now)
        pem = _pem(signed)
        leaf = certificates.read_certificate(pem)
        with _readable():
            sans = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            uris = sans.get_values_for_type(x509.UniformResourceIdentifier)
        if uris != [request.uri] or leaf.public_key() != request.key:
            raise VaultError("Vault: the certificate is not for the requested identity and key")
        validity = certificates.validity_of(leaf)
        start = max(validity.not_before, validity.not_after - int(ttl) - DEFAULT_BACKDATING)
        issuer = _pem(signed, "issuing_ca")
        return rules.Leaf(pem, leaf.serial_number, request.uri, validity, start), issuer

    async def _sign_leaf(self, body: Mapping[str, Any], now: float) -> dict[str, Any]:
        """Sign with the allowance for clocks, or without it while the intermediate is too new."""
        if now >= self._role_due:
            self._role_due = now + CLOCK_SKEW
            try:
                await self._write_role(CLOCK_SKEW)
                self._role_due = inf
            except VaultError as error:  # the role as it is may still sign
                log.info("vault role not updated", error=str(error))
        try:
            return await self._post(self.config.intermediate, f"sign/{ROLE}", body)
        except VaultError as error:
            if OLDER_THAN_ISSUER not in str(error):
                raise
        self._role_due = now + CLOCK_SKEW
        await self._write_role(DEFAULT_BACKDATING)
        return await self._post(self.config.intermediate, f"sign/{ROLE}", body)

    async def _certificate(self, mount: Mount) -> str:
        try:
            content = await self.client.raw(
                "GET", f"{mount.path}/ca/pem", namespace=mount.namespace
            )
        except VaultError as error:
            if error.status in (400, 404):  # no default issuer, or no engine
                return ""
            raise
        return _pem({"certificate": content.decode("ascii", "replace")}) if content.strip() else ""

    async def _mount(self, mount: Mount, what: str, ttl: str) -> bool:
        """Mount a PKI engine unless there is one; return whether it is new."""
        try:
            await self.client.raw("GET", f"{mount.path}/ca/pem", namespace=mount.namespace)
        except VaultError as error:
            if error.status == 400:
                return False
            if error.status != 404:
                raise
        else:
            return False
        body = {
            "type": "pki",
            "description": f"{what} CA of the service mesh",
            "config": {"max_lease_ttl": ttl},
        }
        await self.client.call("POST", f"sys/mounts/{mount.path}", body, namespace=mount.namespace)
        return True

    async def _post(self, mount: Mount, path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        return await self.client.call(
            "POST", f"{mount.path}/{path}", body, namespace=mount.namespace
        )

    def _subject(self, cluster_id: str, label: str) -> dict[str, Any]:
        return {
            "common_name": f"pri-{label}.vault.ca.{cluster_id[:8]}.consul",
            "exclude_cn_from_sans": True,
            "uri_sans": AuthorityIdentity(trust_domain(cluster_id)).uri,
        }

    def _key(self) -> dict[str, Any]:
        return {"key_type": self._settings.key_type, "key_bits": self._settings.key_bits}


def is_issued_by(certificate: str, issuer: str) -> bool:
    """Whether ``issuer`` signed ``certificate``; false if that is empty."""
    if not certificate:
        return False
    with _readable():
        return certificates.is_signed_by(*map(certificates.read_certificate, (certificate, issuer)))


def is_named_as_primary(certificate: str) -> bool:
    """Whether a primary datacenter made ``certificate`` for itself."""
    return "CN=pri-" in certificates.read_certificate(certificate).subject.rfc4514_string()


def check_root(root: str, *, now: float) -> None:
    """Raise VaultError unless ``root`` is valid."""
    if _end(root) <= now or rules.is_postdated(root, now=now):
        raise VaultError("Vault's root has expired or is not valid yet, by this server's clock")


def capped_ttl(ttl: float, left: float) -> float:
    """The lifetime of a leaf whose issuer has ``left`` seconds: Vault refuses a longer one.

    A margin allows for clock skew. If the issuer seems to have expired, Vault's clock decides.
    """
    return min(ttl, left - min(rules.MARGIN, left / 10)) if left > 0 else ttl


def time_left(*chain: str, now: float) -> float:
    """Seconds until the first certificate of ``chain`` expires."""
    return min(map(_end, chain)) - now


def _end(certificate: str) -> int:
    return certificates.validity_of(certificates.read_certificate(certificate)).not_after


def renewal_time(intermediate: str, root: str, *, now: float) -> float:
    """When to replace ``intermediate``, in seconds since the Unix epoch: at half of its lifetime.

    At once if ``root`` did not sign it or it is not valid yet, and never if it lives as long as
    ``root``.
    """
    if not is_issued_by(intermediate, root) or rules.is_postdated(intermediate, now=now):
        return 0.0
    own, above = (
        certificates.validity_of(certificates.read_certificate(pem)) for pem in (intermediate, root)
    )
    return own.not_after - own.ca_lifetime / 2 if own.not_after < above.not_after else inf


def _pem(data: Mapping[str, Any], name: str = "certificate") -> str:
    """The first certificate in a field of a response, in our PEM layout."""
    with _readable():
        certificate = certificates.read_certificate(str(data.get(name)))
        certificates.public_key_of(certificate)
        return certificates.certificate_pem(certificate)


@contextmanager
def _readable() -> Iterator[None]:
    try:
        yield
    except (ValueError, x509.ExtensionNotFound) as error:
        raise VaultError(f"Vault sent an unusable certificate: {error}") from error


def _ca_period(ttl: float) -> dict[str, str]:
    early = ca_allowance(ttl) or DEFAULT_BACKDATING
    return {"ttl": _duration(ttl), "not_before_duration": _duration(early)}


def _duration(seconds: float) -> str:
    return f"{max(int(seconds), rules.MIN_LIFETIME)}s"
