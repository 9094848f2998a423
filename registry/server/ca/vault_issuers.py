"""Removes replaced intermediates and their keys from Vault, which keeps them all since 1.11.

The name of a key shows that this cluster generated it. Nothing else is ever deleted.
"""

from __future__ import annotations

from collections.abc import Awaitable
from math import inf
from typing import Any
from urllib.parse import quote

import structlog

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates

from .vault_client import VaultClient, VaultError
from .vault_config import Mount

log = structlog.get_logger("connect")


def key_name(cluster_id: str, label: str = "") -> str:
    """The name in Vault of an intermediate's key; without ``label``, the prefix of all."""
    return f"lictor-{cluster_id[:8]}-{label}"


async def remove_replaced(
    client: VaultClient,
    mount: Mount,
    cluster_id: str,
    *,
    now: float,
    leaf_ttl: float,
    pending_key: str | None,
) -> float:
    """Delete our issuers whose leaves have expired, and our unused keys except ``pending_key``.

    Returns when the next issuer can be deleted, in seconds since the Unix epoch like ``now``.

    Raises:
        VaultError: a request failed.
    """

    def call(method: str, path: str) -> Awaitable[dict[str, Any]]:
        return client.call(method, f"{mount.path}/{path}", namespace=mount.namespace)

    keys = await _listed(client, mount, "keys")
    prefix = key_name(cluster_id)
    ours = {key for key, about in keys.items() if str(about.get("key_name")).startswith(prefix)}
    if not ours:
        return inf
    issuers = await _listed(client, mount, "issuers")
    default = next((name for name, about in issuers.items() if about.get("is_default")), None)
    if default is None:
        return inf
    details = {name: await call("GET", f"issuer/{quote(name, safe='')}") for name in issuers}
    key_of = {name: str(about.get("key_id")) for name, about in details.items()}
    starts = {
        name: _start(details[name]) for name in issuers if key_of[name] in ours or name == default
    }
    due = inf
    for name in sorted(starts.keys() - {default}):
        replaced = min([starts[default], *(it for it in starts.values() if it > starts[name])])
        unused_from = replaced + rules.MARGIN + leaf_ttl  # Vault backdates by 30 s
        if now < unused_from:
            due = min(due, unused_from)
        else:
            await call("DELETE", f"issuer/{quote(name, safe='')}")
            del key_of[name]
            log.info("vault issuer removed", issuer=name)
    for key in sorted(ours - {*key_of.values(), pending_key}):
        await call("DELETE", f"key/{quote(key, safe='')}")
    return due


async def _listed(client: VaultClient, mount: Mount, what: str) -> dict[str, dict[str, Any]]:
    try:
        data = await client.call("GET", f"{mount.path}/{what}?list=true", namespace=mount.namespace)
    except VaultError as error:
        if error.status == 404:  # there is none, or Vault is older than 1.11
            return {}
        raise
    found = data.get("key_info")
    if not isinstance(found, dict) or not all(isinstance(it, dict) for it in found.values()):
        raise VaultError(f"Vault: the list of {what} is not in Vault's format")
    return found


def _start(issuer: dict[str, Any]) -> int:
    try:
        certificate = certificates.read_certificate(str(issuer.get("certificate")))
    except certificates.Unusable as error:
        raise VaultError(f"Vault sent an unusable certificate: {error}") from error
    validity = certificates.validity_of(certificate)
    return validity.not_after - validity.ca_lifetime
