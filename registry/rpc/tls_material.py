"""Loads the agent's certificates and CAs into TLS contexts.

The last good content of each is kept, so that an unusable certificate does not hold back the
removal of a CA, or another interface's renewal.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Protocol

from lictor.registry.config.security import TLSDefaults
from lictor.registry.config.tls_files import TLSFiles, ca_names
from lictor.registry.errors import InvalidConfig
from lictor.runtime.interfaces import Disk
from lictor.runtime.tls_context import add_trust_anchors, load_identity, new_context

BAD_PAIR = "cert_file and key_file are unusable"


class Substitute(Protocol):
    """Credentials from the cluster, which take the place of some configured files."""

    def identity(self, path: str, chain: bytes) -> tuple[str, str] | None:
        """The chain and the key to use for the ``cert_file`` at ``path``; ``None`` to keep it."""

    def authorities(self, bundle: bytes) -> bytes | None:
        """The CAs to trust instead of ``bundle``; ``None`` to keep it."""


class TLSMaterial:
    """The files of one configuration. One that was never usable raises InvalidConfig."""

    def __init__(self, disk: Disk, substitute: Substitute | None = None) -> None:
        self.substitute = substitute
        self._disk = disk
        self._authorities: dict[str, bytes] = {}
        self._identities: dict[tuple[str, str], tuple[bytes, bytes]] = {}
        self.failure = ""
        """Why earlier content was used; the caller clears it."""

    def in_use(self, interface: TLSDefaults) -> TLSFiles:
        """What was last loaded for ``interface``."""
        ca_path = interface.ca_file or interface.ca_path
        chain, _ = self._identities.get((interface.cert_file, interface.key_file), (b"", b""))
        bundle, substituted = self._authorities.get(ca_path, b""), []
        if self.substitute is not None:
            if identity := self.substitute.identity(interface.cert_file, chain):
                chain = identity[0].encode()
                substituted.append(interface.cert_file)
            if roots := self.substitute.authorities(bundle):
                bundle = roots
                substituted.append(ca_path)
        return TLSFiles(interface.cert_file, chain, ca_path, bundle, tuple(substituted))

    def trust(self, context: ssl.SSLContext, interface: TLSDefaults) -> None:
        """Have ``context`` trust the CAs of ``interface``, if it has any."""
        if not (name := interface.ca_file or interface.ca_path):
            return
        try:
            self._authorities[name] = b"\n".join(map(self._read_ca, self._ca_files(interface)))
        except InvalidConfig as error:
            if name not in self._authorities:
                raise
            self.failure = str(error)
        issued = self.substitute and self.substitute.authorities(self._authorities[name])
        add_trust_anchors(context, issued or self._authorities[name])

    def identify(self, context: ssl.SSLContext, interface: TLSDefaults) -> None:
        """Have ``context`` present the certificate of ``interface``."""
        paths = interface.cert_file, interface.key_file
        try:
            content = self._read_pem(paths[0], "certificate"), self._read_pem(paths[1], "key")
            if not self._load_substitute(context, paths[0], content[0]):
                _load_pair(context, *paths)
            if content == (
                self._read_pem(paths[0], "certificate"),
                self._read_pem(paths[1], "key"),
            ):
                self._identities[paths] = content  # else OpenSSL may have read something else
        except InvalidConfig as error:
            if paths not in self._identities:
                raise
            self.failure = f"{interface.cert_file}: {error}"
            content = self._identities[paths]
            if not self._load_substitute(context, paths[0], content[0]):
                load_identity(context, *(it.decode("ascii", "ignore") for it in content))

    def _load_substitute(self, context: ssl.SSLContext, path: str, chain: bytes) -> bool:
        identity = self.substitute.identity(path, chain) if self.substitute else None
        if identity is not None:
            load_identity(context, *identity)
        return identity is not None

    def _ca_files(self, interface: TLSDefaults) -> list[Path]:
        if interface.ca_file:
            return [Path(interface.ca_file)]
        directory = Path(interface.ca_path)
        if not (names := ca_names(directory, self._disk)):
            raise InvalidConfig(f"the ca_path {directory} has no files")
        return [directory / name for name in names]

    def _read_ca(self, path: Path) -> bytes:
        content = self._read(path, "the CA file is unusable")
        if content == self._authorities.get(str(path)):
            return content
        try:
            add_trust_anchors(new_context(ssl.PROTOCOL_TLS_CLIENT), content)
        except (ssl.SSLError, ValueError) as error:
            raise InvalidConfig(f"the CA file {path} has no certificate in PEM") from error
        return content

    def _read_pem(self, path: str, what: str) -> bytes:
        content = self._read(Path(path), BAD_PAIR)
        if b"-----BEGIN " not in content:
            raise InvalidConfig(f"{BAD_PAIR}: the {what} in {path} is not PEM")
        return content

    def _read(self, path: Path, failed: str) -> bytes:
        try:
            return self._disk.read(path)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise InvalidConfig(f"{failed}: cannot read {path}: {reason}") from error


def _load_pair(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    try:
        # without a password OpenSSL would ask for one on the terminal
        context.load_cert_chain(cert_file, key_file, password="")
    except ssl.SSLError as error:
        is_mismatch = error.reason == "KEY_VALUES_MISMATCH"
        reason = "the key belongs to another certificate" if is_mismatch else error.reason or error
        raise InvalidConfig(f"{BAD_PAIR}: {reason}") from error
