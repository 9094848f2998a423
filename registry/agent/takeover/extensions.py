"""Fails closed for a proxy's Envoy extensions that Lictor does not run. Pure.

Such an extension may be a firewall, and may have been added after the migration's plan.
"""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.agent.persistence import ServiceFile
from lictor.registry.snapshots.consul.extensions import is_skipped, with_required


def skipped_extensions(stored: ServiceFile) -> list[str]:
    """The names of the extensions that the proxy would serve without."""
    return [each.name for each in stored.service.proxy.envoy_extensions if is_skipped(each)]


def with_required_extensions(stored: ServiceFile) -> ServiceFile:
    """``stored`` with those extensions required, so that the proxy denies their traffic."""
    proxy = stored.service.proxy
    extensions = proxy.envoy_extensions
    for at, each in enumerate(proxy.envoy_extensions):
        if is_skipped(each):
            extensions = with_required(extensions, at)
    proxy = replace(proxy, envoy_extensions=extensions)
    return replace(stored, service=replace(stored.service, proxy=proxy))
