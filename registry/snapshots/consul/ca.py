"""Import of the mesh's CA, so that the leaves that Consul signed stay valid.

The trust domain and the roots are always kept. If the snapshot has the key that signs, Lictor goes
on signing with it. Otherwise no root is active, and the leader initializes the CA from its own
configuration or from the primary, which starts the time after which it prunes Consul's roots.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from msgspec.structs import replace

from lictor.connect.ca import certificates
from lictor.connect.ca.certificates import Unusable
from lictor.registry.model.records import CAConfiguration, CARoot, CASigner, CATrust
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from .fields import Fields, Raw, left_out, one_line, texts, time_ns

_BUILT_IN: Final = "consul"
_TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%SZ"


class CAImporter:
    """Collects the roots, the provider's keys and the configuration."""

    def __init__(self, state: State, losses: list[Loss]) -> None:
        self._state = state
        self._losses = losses
        self._roots: list[Fields] = []
        self._providers: list[Fields] = []
        self._config: Fields = {}
        self.serial = 0
        """The last serial number that Consul allocated."""

    def root(self, raw: Raw) -> None:
        """A root, active or rotated out."""
        self._roots.append({**texts(raw), "RotatedOutAt": time_ns(raw.get(b"RotatedOutAt"))})

    def provider_state(self, raw: Raw) -> None:
        """A key of the built-in provider, with its certificates."""
        self._providers.append({**texts(raw)})

    def configuration(self, raw: Raw) -> None:
        """The configuration."""
        self._config = {**texts(raw)}

    def finish(self) -> None:
        """Store what can be kept."""
        state = self._state
        active = next((root for root in self._roots if root.get("Active")), {})
        # a secondary datacenter has the trust domain of the primary's root
        cluster_id = active.get("ExternalTrustDomain") or self._config.get("ClusterID", "")
        cluster_id = cluster_id.lower().removesuffix(".consul")
        for stored in self._roots:
            try:
                if not cluster_id:
                    raise Unusable("the snapshot has no trust domain")
                self._store(_root_of(stored["RootCert"], stored, cluster_id), stored)
            except (ValueError, UnsupportedAlgorithm) as error:
                self._losses.append(Loss("CA root", stored["ID"], left_out([one_line(error)])))
        if not cluster_id:
            return
        serial, at = max(self.serial, state.index), state.index
        state.ca_trust.extend(
            [CATrust(cluster_id=cluster_id, serial=serial, create_index=at, modify_index=at)]
        )
        provider = self._config.get("Provider", "")
        if provider != _BUILT_IN or not self._activate(active, cluster_id):
            reason = (
                "left out: the snapshot does not have its signing key. The trust domain is kept,"
                " and the leader sets up the CA of its own configuration. Consul's roots stay"
                " trusted for twice the leaf TTL"
            )
            self._losses.append(Loss("CA provider", provider, reason))

    def _store(self, root: CARoot, stored: Fields, key: str = "", intermediate: str = "") -> None:
        signer = CASigner(
            root=root.id,
            private_key=key,
            rotated_out_at=0 if stored.get("Active") else stored["RotatedOutAt"],
            create_index=root.create_index,
            modify_index=root.modify_index,
            intermediate=intermediate,
        )
        self._state.ca_roots.put(root, index=root.modify_index)
        self._state.ca_signers.put(signer, index=root.modify_index)

    def _activate(self, active: Fields, cluster_id: str) -> bool:
        """Go on signing with the key of the root, or else of its intermediate, if there is one."""
        found = next(self._signers(active), None)
        if found is None:
            return False
        certificate, key = found
        root, intermediate = (
            replace(_root_of(active["RootCert"], active, cluster_id), active=True),
            "",
        )
        if certificate != active["RootCert"]:
            intermediate = _with_newline(certificate)
            signing = certificates.subject_key_id(certificates.read_certificate(intermediate))
            root = replace(
                root,
                signing_key_id=certificates.colon_hex(signing),
                intermediate_certs=(*(root.intermediate_certs or ()), intermediate),
            )
            reason = (
                "left out: the snapshot is of a secondary datacenter, and has only the key of an"
                " intermediate. That goes on signing, and the primary renews it. Without a"
                " primary, the datacenter rotates to a root of its own before it expires"
            )
            self._losses.append(Loss("CA root key", active["ID"], reason))
        self._store(root, active, key, intermediate)
        config = {"Config": None, "State": None, "ForceWithoutCrossSigning": False, **self._config}
        self._state.ca_config.extend([msgspec.convert(config, CAConfiguration)])
        return True

    def _signers(self, active: Fields) -> Iterator[tuple[str, str]]:
        """The certificates of the active root whose keys are here, with the keys; its own first."""
        holders = [*self._providers, self._config.get("Config") or {}]
        keys = list(filter(None, (each.get("PrivateKey") for each in holders)))
        intermediates = [
            *reversed(active.get("IntermediateCerts") or ()),
            *(each.get("IntermediateCert") for each in self._providers),
        ]
        for pem in filter(None, (active.get("RootCert"), *intermediates)):
            for key in keys:
                with suppress(
                    ValueError, UnsupportedAlgorithm
                ):  # reported if no other key is found
                    certificate = certificates.read_certificate(pem)
                    root = certificates.read_certificate(active.get("RootCert", ""))
                    is_under = certificate == root or certificates.is_signed_by(certificate, root)
                    if is_under and certificates.key_matches(
                        certificate, certificates.read_key(key)
                    ):
                        yield pem, key


def _root_of(pem: str, stored: Fields, cluster_id: str) -> CARoot:
    """The record of the certificate ``pem``, not active."""
    certificate = certificates.read_certificate(pem)
    key_type, key_bits = certificates.key_kind(certificates.public_key_of(certificate))
    return CARoot(
        id=certificates.fingerprint(certificate),
        name=stored["Name"],
        serial_number=certificate.serial_number & (2**64 - 1),
        signing_key_id=certificates.colon_hex(certificates.subject_key_id(certificate)),
        external_trust_domain=cluster_id,
        not_before=certificate.not_valid_before_utc.strftime(_TIME_FORMAT),
        not_after=certificate.not_valid_after_utc.strftime(_TIME_FORMAT),
        root_cert=_with_newline(pem),
        intermediate_certs=_cross_signed(pem, stored) or None,
        active=False,
        private_key_type=key_type,
        private_key_bits=key_bits,
        create_index=stored["CreateIndex"],
        modify_index=stored["ModifyIndex"],
    )


def _cross_signed(pem: str, stored: Fields) -> tuple[str, ...]:
    """The certificates by which earlier roots vouch for ``pem``: those with the same key."""
    key = certificates.read_certificate(pem).public_key()
    return tuple(
        _with_newline(each)
        for each in stored.get("IntermediateCerts") or ()
        if certificates.read_certificate(each).public_key() == key
    )


def _with_newline(pem: str) -> str:
    """Chains and bundles are concatenated."""
    return pem if pem.endswith("\n") else f"{pem}\n"
