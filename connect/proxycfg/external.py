"""External destinations: ``Destination`` in ``service-defaults``. Pure.

Such a service is not in the catalog. A transparent proxy recognizes a connection to one of its
addresses, and sends it to a terminating gateway with an SNI that stands for that address.
"""

from __future__ import annotations

from hashlib import sha256

from msgspec.structs import replace

from lictor.connect.discovery.chain import service_sni
from lictor.connect.discovery.config_entries import ExternalDestination
from lictor.connect.discovery.hosts import canonical_host

from .snapshot import Address, Upstream


def addresses(destination: ExternalDestination | None) -> list[Address]:
    """The distinct addresses of ``destination``, without invalid ones from earlier releases."""
    if destination is None:
        return []
    hosts = dict.fromkeys(filter(None, map(canonical_host, destination.addresses)))
    return [Address(host=host, port=destination.port) for host in hosts]


def sni(service: str, address: Address, *, datacenter: str, trust_domain: str) -> str:
    """The name by which a gateway routes to ``address``. A host name may not fit in one label."""
    label = sha256(address.host.encode()).hexdigest()[:16]
    return service_sni(
        service, subset=f"destination.{label}", datacenter=datacenter, trust_domain=trust_domain
    )


def narrowed(
    upstream: Upstream, address: Address, *, datacenter: str, trust_domain: str
) -> Upstream:
    """``upstream`` for connections to ``address``. Routes to other services stay as they are."""
    name = sni(upstream.name, address, datacenter=datacenter, trust_domain=trust_domain)
    clusters = dict(upstream.clusters)
    for key, target in upstream.chain.targets.items() if upstream.chain else ():
        if (target.service.lower(), target.datacenter) == (upstream.name.lower(), datacenter):
            gateways = tuple(replace(each, sni=name) for each in clusters[key].endpoints)
            clusters[key] = replace(clusters[key], sni=name, endpoints=gateways)
    return replace(upstream, external=address, clusters=clusters)
