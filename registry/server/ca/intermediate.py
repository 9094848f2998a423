"""The steps by which a secondary datacenter gets an intermediate under the primary's root.

The caller holds ``store.changing``. Each step raises ``RegistryError`` and can be repeated.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates, intermediates
from lictor.error_codes import ErrorCode
from lictor.registry.backend.interface import Backend
from lictor.registry.errors import PermissionDenied, Refused, RegistryError
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import InstallIntermediate, TrustRoots
from lictor.registry.model.operator.federation import SignedIntermediate, SignIntermediate
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.records import CAConfiguration, CARoot, CASigner
from lictor.registry.model.responses import CARoots
from lictor.registry.server.federation.primary import Primary

from .config import VAULT, ProviderConfig, read
from .roots import bridges_of, parents_of
from .store import CAStore
from .vault import is_issued_by, renewal_time, time_left

log = structlog.get_logger("connect")

TOKEN_NEEDS: Final = "; the replication token needs acl:write or operator:write"  # noqa: S105


@dataclass(frozen=True, slots=True)
class Intermediate:
    """A signed intermediate, as PEM, with the primary's record of the root above it."""

    root: CARoot
    certificate: str
    private_key: str = field(default="", repr=False)
    """Empty if Vault holds it."""


class IntermediateSteps:
    """Obtains and installs intermediates."""

    def __init__(self, store: CAStore, primary: Primary, datacenter: str) -> None:
        self._store = store
        self._primary = primary
        self._datacenter = datacenter
        self._unsigned: dict[tuple[str, int], str] = {}
        """The key that was generated last, by type and length; retries reuse it."""

    def primary_servers(self) -> Backend:
        """The primary's servers. Without a replication token the anonymous one may suffice."""
        if self._primary.lacks_token:
            return self._primary.servers().with_token("")
        return self._primary.for_replication()

    async def fetch_roots(self) -> CARoots:
        """The primary's roots now; none is active if it has no CA."""
        roots: CARoots = (await self.primary_servers().read(ReadCARoots())).value
        return roots

    async def trust(self, roots: Iterable[CARoot]) -> bool:
        """Trust the primary's ``roots`` too, without signing under them; whether any is new."""
        known = self._store.state.ca_roots.rows
        new = tuple(as_copy(root) for root in roots if root.id not in known)
        if new:
            await self._store.submit(TrustRoots(new), SERVER)
        return bool(new)

    async def obtain(self, desired: CAConfiguration, cluster_id: str) -> Intermediate:
        """Generate a key with the provider of ``desired``, and have the primary sign it.

        Nothing signs with it until :meth:`install`.
        """
        store, given = self._store, read(desired.config)
        primary = self.primary_servers()
        if desired.provider == VAULT:
            vault = store.vault_for(desired)
            await vault.prepare_intermediate()
            key, request = "", await vault.intermediate_request(cluster_id, store.label())
        else:
            key = await self._key(given)
            uri, name = intermediates.uri_of(cluster_id), "intermediate"
            request = certificates.make_request(certificates.read_key(key), uri=uri, name=name)
        order = SignIntermediate(request, self._datacenter, given.intermediate_ttl)
        try:
            signed: SignedIntermediate = await primary.operate(order)
            public = intermediates.requested_key(request, cluster_id=cluster_id)
            root = signed.root.root_cert
            intermediates.check(signed.certificate, key=public, root=root, cluster_id=cluster_id)
        except (RegistryError, rules.NotSigned, certificates.Unusable) as error:
            message = f"{self._primary.datacenter} did not sign an intermediate: {error}"
            code = error.code if isinstance(error, RegistryError) else ErrorCode.REFUSED
            if isinstance(error, PermissionDenied) and self._primary.lacks_token:
                message += "; there is no replication token"
                code = ErrorCode.NO_REPLICATION_TOKEN
            elif isinstance(error, PermissionDenied):
                message += TOKEN_NEEDS
            raise Refused(message, code=code) from error
        self._check_clocks(signed)
        return Intermediate(signed.root, signed.certificate, key)

    async def install(
        self,
        desired: CAConfiguration,
        intermediate: Intermediate,
        *,
        trusted: Iterable[CARoot] = (),
        origin: Origin = SERVER,
    ) -> None:
        """Atomically take its trust domain, ``desired`` and the ``trusted`` roots; sign with it.

        The root that was active stays trusted until its leaves have expired; its key is erased.
        """
        store = self._store
        before, current = store.active(), store.config
        if desired.provider == VAULT:
            await store.vault_for(desired).use_intermediate(intermediate.certificate)
        root, signer = _records(intermediate)
        command = InstallIntermediate(
            config=desired,
            expected=current.modify_index if current else 0,
            replaces=before[0].id if before else "",
            root=root,
            signer=signer,
            trusted=tuple(as_copy(each) for each in trusted if each.id != root.id),
        )
        self._unsigned = {}
        if not await store.submit(command, origin):
            raise Refused("CA configuration was changed meanwhile; try again")
        log.info("ca intermediate installed", root=root.id, key=root.signing_key_id)

    async def _key(self, given: ProviderConfig) -> str:
        """A key, generated off the event loop: an RSA key takes long."""
        kind = given.key_type, given.key_bits
        if kind not in self._unsigned:
            disk = self._store.runtime.disk
            self._unsigned = {kind: await disk.run_aside(lambda: certificates.make_key(*kind))}
        return self._unsigned[kind]

    def _check_clocks(self, signed: SignedIntermediate) -> None:
        """Refuse what is not valid now, or is due at once and no better than what signs now."""
        new, root, now = signed.certificate, signed.root.root_cert, self._store.now()
        active = self._store.active()
        old = active[1].intermediate if active else ""
        is_due = renewal_time(new, root, now=now) < now
        can_wait = is_issued_by(old, root) and time_left(old, now=now) > 0
        if (
            rules.is_postdated(new, now=now)
            or time_left(new, now=now) <= 0
            or (is_due and can_wait)
        ):
            raise Refused(
                "the new intermediate is not valid yet or already due for renewal; compare the"
                f" clocks of {self._primary.datacenter} with this server's",
                code=ErrorCode.CLOCK_SKEW,
            )


def as_copy(root: CARoot) -> CARoot:
    """The primary's ``root`` as one that is only trusted here."""
    return replace(root, active=False, intermediate_certs=_links(root) or None)


def _links(root: CARoot) -> tuple[str, ...]:
    """The certificates that link ``root`` to the CAs above it and before it."""
    return *parents_of(root.root_cert, root.intermediate_certs or ()), *bridges_of(root)


def _records(intermediate: Intermediate) -> tuple[CARoot, CASigner]:
    certificate = certificates.read_certificate(intermediate.certificate)
    root = replace(
        intermediate.root,
        active=True,
        signing_key_id=certificates.colon_hex(certificates.subject_key_id(certificate)),
        intermediate_certs=(*_links(intermediate.root), intermediate.certificate),
    )
    signer = CASigner(
        root=root.id,
        private_key=intermediate.private_key,
        rotated_out_at=0,
        create_index=0,
        modify_index=0,
        provider="" if intermediate.private_key else VAULT,
        intermediate=intermediate.certificate,
    )
    return root, signer
