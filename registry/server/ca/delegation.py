"""The primary's side of one trust domain: it signs the intermediates of secondary datacenters."""

from __future__ import annotations

import structlog

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates, intermediates
from lictor.registry.errors import Refused
from lictor.registry.model.operator.federation import SignedIntermediate, SignIntermediate

from .store import CAStore

log = structlog.get_logger("connect")


def requested_key(store: CAStore, order: SignIntermediate) -> certificates.PublicKey:
    """The key in a secondary's CSR; raises ``Refused`` if that is invalid, or there is no CA."""
    cluster_id = store.require_active()[0].external_trust_domain
    try:
        return intermediates.requested_key(order.request, cluster_id=cluster_id)
    except rules.NotSigned as error:
        raise Refused(str(error)) from error


async def sign_intermediate(
    store: CAStore, order: SignIntermediate, accessor: str
) -> SignedIntermediate:
    """Sign the key in a secondary's CSR with the active root, for the token ``accessor``.

    Raises:
        Refused: the CSR is invalid, or this CA cannot sign an intermediate.
    """
    async with store.changing:
        root, signer = store.require_active()
        if signer.intermediate:
            raise Refused("this datacenter does not have the root's key")
        key = requested_key(store, order)
        cluster_id, label, now = root.external_trust_domain, store.label(), store.now()
        ttl = store.settings().intermediate_ttl
        try:
            ttl = min(ttl, order.ttl) if order.ttl > 0 else ttl
            validity = intermediates.validity_under(root.root_cert, now=now, ttl=ttl)
            if (vault := store.active_vault()) is not None:
                left = min(ttl, validity.not_after - now + rules.MARGIN)
                signed = await vault.sign_intermediate(order.request, cluster_id, label, ttl=left)
            else:
                _, serial, _ = await store.serial(cluster_id)
                own = rules.Root(root.root_cert, signer.private_key)
                signed = intermediates.sign(
                    own, key, cluster_id=cluster_id, label=label, serial=serial, validity=validity
                )
            intermediates.check(signed, key=key, root=root.root_cert, cluster_id=cluster_id)
        except (rules.NotSigned, certificates.Unusable) as error:
            raise Refused(str(error)) from error
        log.info(
            "ca intermediate signed",
            datacenter=order.datacenter[:64],
            accessor=accessor,
            root=root.id,
            key=certificates.colon_hex(certificates.key_id(key)),
        )
        return SignedIntermediate(certificate=signed, root=root)
