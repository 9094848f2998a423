"""The hosts that an adoption proposes, and the keys that their certificates prove. Sans-IO."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from cryptography import x509

from lictor.registry.hosts import agent_ca
from lictor.registry.hosts.certificates import ORGANIZATION
from lictor.registry.model.host_api import AdoptedHost

from .inventory import DOMAIN, LOOPBACK, Host, HostSpec, Inventory


class Unidentified(Exception):
    """A host's key is not known. Starting its agent may help."""


class OwnPKI(Unidentified):
    """A host has a certificate from another CA."""


class Candidate(NamedTuple):
    """A host to adopt. ``tokens`` has accessors by kind."""

    spec: HostSpec
    tokens: dict[str, str]
    certificate: str = ""
    """The one in its folder, if that is at hand."""

    def proven_by(self, certificate: str | bytes, root: str) -> AdoptedHost:
        """The host with the key of ``certificate``. Raises Unidentified unless it is its own."""
        spec = self.spec
        try:
            facts = agent_ca.inspect(certificate)
        except ValueError as error:
            raise Unidentified(f"its certificate cannot be read: {error}") from error
        if not agent_ca.chains_to(certificate, [agent_ca.inspect(root).public_key]):
            raise OwnPKI("its certificate is from another CA")
        role_name = f"{spec.role}.{spec.datacenter}.{DOMAIN}"
        names = [each for each in facts.names if each not in {role_name, "localhost"}]
        addresses = [each for each in facts.addresses if each != LOOPBACK]
        # The catalog has only the IP address of a host that `init` knew by its host name.
        is_by_name = spec.ip is not None and names and not addresses
        is_here = is_by_name or spec.address in {*facts.names, *facts.addresses}
        is_other = facts.identity is not None and facts.identity.name.lower() != spec.name.lower()
        if role_name not in facts.names or not is_here or is_other:
            raise Unidentified(f"the certificate is not that of this {spec.role} at {spec.address}")
        return self.with_key(facts.key_id, (*names, *addresses))

    def with_key(self, key_id: str, addresses: tuple[str, ...] = ()) -> AdoptedHost:
        """The host as the cluster records it."""
        return AdoptedHost(
            name=self.spec.name,
            datacenter=self.spec.datacenter,
            server=self.spec.is_server,
            key_id=key_id,
            tokens=self.tokens,
            addresses=addresses,
        )


def is_from_init(bundle: str) -> bool:
    """Whether a CA file has only a CA that Lictor has made. Another's key may sign much else."""
    first, *others = x509.load_pem_x509_certificates(bundle.encode())
    names = first.subject.get_attributes_for_oid(x509.NameOID.ORGANIZATION_NAME)
    return not others and [each.value for each in names] == [ORGANIZATION]


def candidate_of(
    inventory: Inventory, host: Host, read: Callable[[str], bytes | None]
) -> Candidate:
    """A host of the inventory. ``read`` gives the files of its directory."""
    return Candidate(host, inventory.accessors(host), _certificate(host.name, read))


def former_hosts(
    inventory: Inventory, read: Callable[[str], bytes | None]
) -> Iterator[AdoptedHost]:
    """The hosts that were removed before the adoption.

    Without its folder a host gets an ID that no key has. Its tokens then still tell an old copy
    of the directory that it was removed.
    """
    present = {host.name.lower() for host in inventory.hosts}
    by_owner = defaultdict(list)
    for accessor, owner in inventory.removed.items():
        if owner.lower() not in present and "." not in owner:  # nor a file's token
            by_owner[owner].append(accessor)
    for name, accessors in by_owner.items():
        if len(accessors) < 2:  # a datacenter's replication token
            continue
        key_id, role, datacenter = sha256(accessors[0].encode()).hexdigest(), "", inventory.primary
        with suppress(ValueError, IndexError):
            facts = agent_ca.inspect(_certificate(name, read))
            role, datacenter, _ = facts.names[0].split(".")
            key_id = facts.key_id
        yield AdoptedHost(
            name=name,
            datacenter=datacenter,
            server=role == "server",
            key_id=key_id,
            tokens={"agent": accessors[0], "dns": accessors[-1]},
        )


def _certificate(name: str, read: Callable[[str], bytes | None]) -> str:
    return (read(f"{name}/tls/cert.pem") or b"").decode(errors="replace")
