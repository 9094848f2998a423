"""How a host's credentials relate to the TLS files of its configuration.

They take the place of what belongs to the agent CA. Anything else, such as a public certificate for
HTTPS or another CA in the bundle, stays in use.
"""

from __future__ import annotations

from functools import lru_cache

from . import agent_ca
from .credentials import Credentials
from .messages import Grant, Placement


class IssuedFiles:
    """Implements :class:`~lictor.registry.rpc.tls_material.Substitute`."""

    def __init__(self, held: Credentials, rpc_cert_file: str) -> None:
        self._held = held
        self._rpc_cert_file = rpc_cert_file

    def identity(self, path: str, chain: bytes) -> tuple[str, str] | None:
        """The chain and the key to present for the ``cert_file`` at ``path``, if it is replaced."""
        held = self._held
        key_id = _certified_key(chain, held.known_roots)
        is_replaced = key_id and (path == self._rpc_cert_file or key_id == held.adopted_key_id)
        return (held.chain, held.key) if is_replaced else None

    def authorities(self, bundle: bytes) -> bytes | None:
        """``bundle`` with the present roots for those of the agent CA, if it has any."""
        known = self._held.known_roots
        try:
            given = agent_ca.split(bundle.decode("ascii", "ignore"))
            others = [each for each in given if agent_ca.inspect(each).public_key not in known]
        except ValueError:
            return None  # OpenSSL reads some certificates that are not well-formed
        return None if others == given else "".join((self._held.authorities, *others)).encode()


@lru_cache(maxsize=4)  # each TLS context of the agent asks
def _certified_key(chain: bytes, roots: tuple[bytes, ...]) -> str:
    """The ID of the key in ``chain``; empty unless one of ``roots`` has signed it."""
    text = chain.decode("ascii", "ignore")
    try:
        return agent_ca.inspect(text).key_id if agent_ca.chains_to(text, roots) else ""
    except ValueError:
        return ""  # loading it fails with the reason


def from_files(placement: Placement, *, chain: str, key: str, authorities: str) -> Credentials:
    """What an adopted host has before its first grant.

    Raises:
        ValueError: the files are unusable, or no certificate of ``authorities`` has signed.
    """
    certificate = agent_ca.split(chain)[0]
    own = agent_ca.inspect(certificate)
    if own.public_key != agent_ca.public_key_of(key):
        raise ValueError("the key belongs to another certificate")
    for each in agent_ca.split(authorities):
        signer = agent_ca.inspect(each)
        if agent_ca.chains_to(certificate, [signer.public_key]):
            grant = Grant(
                placement=placement,
                generation=0,
                issued_at=0.0,
                roots=(agent_ca.root_of(each),),
                signing_key_id=signer.key_id,
                certificate=certificate,
            )
            return Credentials(
                key=key,
                key_root_id=signer.key_id,
                grant=grant,
                known_roots=(signer.public_key,),
                adopted_key_id=own.key_id,
            )
    raise ValueError("no root of the CA file has signed the certificate")
