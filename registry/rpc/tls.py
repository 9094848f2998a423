"""The agent's TLS contexts for the server port and HTTPS, built from the configured files.

With ``auto_encrypt``, a client agent presents a certificate from the Connect CA. That CA also signs
for services, so it is trusted in a context of its own, which admits only agents and only to RPC.
Servers are always verified against the configured files alone.

A reload applies to new connections only. Error texts are those of Consul 1.8.7.
"""

from __future__ import annotations

import re
import ssl
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from typing_extensions import override

from lictor.registry.config.security import TLSConfig, TLSDefaults
from lictor.registry.config.tls_files import TLSFiles, read_tls_files
from lictor.registry.errors import InvalidConfig
from lictor.runtime.interfaces import Disk
from lictor.runtime.tls import Outgoing
from lictor.runtime.tls_context import HTTP1, add_trust_anchors, load_identity, new_context

_VERSIONS: Final = {
    "TLSv1_0": ssl.TLSVersion.TLSv1,
    "TLSv1_1": ssl.TLSVersion.TLSv1_1,
    "TLSv1_2": ssl.TLSVersion.TLSv1_2,
    "TLSv1_3": ssl.TLSVersion.TLSv1_3,
}
_DEFAULT_VERSION: Final = ssl.TLSVersion.TLSv1_2

AUTO_ENCRYPT_ALPN: Final = "lictor-auto-encrypt"
_AGENT_URI: Final = re.compile(r"spiffe://[^/]+/agent/client/")

SUITES: Final = {
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}
"""Go's cipher suite names, mapped to OpenSSL's, which no longer has RC4 and 3DES."""


class AutoCertificate(NamedTuple):
    """A client agent's certificate from ``auto_encrypt``, as PEM."""

    chain: str
    key: str

    @override
    def __repr__(self) -> str:
        return "AutoCertificate(...)"


class _Contexts(NamedTuple):
    """The contexts of one configuration; ``None`` where the required certificate is missing."""

    incoming: ssl.SSLContext | None
    outgoing: Outgoing | None
    incoming_auto_encrypt: ssl.SSLContext | None
    anonymous: Outgoing | None
    https: ssl.SSLContext | None
    grpc: ssl.SSLContext | None
    checks: dict[tuple[bool, tuple[str, ...]], ssl.SSLContext]
    """For health checks, by whether they verify and by their ALPN protocols."""
    files: tuple[TLSFiles, ...]


class Security:
    """The agent's TLS identity, trusted certificate authorities and verification policy."""

    def __init__(
        self,
        config: TLSConfig,
        *,
        datacenter: str,
        domain: str,
        disk: Disk,
        for_checks: bool = False,
    ) -> None:
        """Load the configured files; raises InvalidConfig if one is unusable.

        ``for_checks`` also prepares the contexts of :meth:`for_checks`.
        """
        self._for_checks = for_checks
        self.before_auto_encrypt: Callable[[], None] = lambda: None
        """Called for each incoming stream of ``auto_encrypt``; may call :meth:`set_mesh_roots`."""
        self.auto_certificate: AutoCertificate | None = None
        self._mesh_roots: tuple[str, ...] | None = None
        """The roots of the Connect CA; ``None`` without ``auto_encrypt``."""
        self._domain = domain.strip(".")
        self.server_name = self._server_of(datacenter)
        """The name in the certificates of this datacenter's servers."""
        self._disk = disk
        self._config = config
        self._contexts = self._read(config)

    def apply_config(self, config: TLSConfig) -> None:
        """Reload the files; raises InvalidConfig and changes nothing if one is unusable."""
        self._contexts = self._read(config)
        self._config = config

    def set_auto_certificate(self, certificate: AutoCertificate) -> None:
        """Present ``certificate`` wherever no file is configured. Raises as a reload does."""
        self.auto_certificate = certificate
        self._contexts = self._read(self._config)

    def set_mesh_roots(self, roots: tuple[str, ...]) -> None:
        """Trust the Connect CA at the server port and in checks. Raises as a reload does."""
        if roots != self._mesh_roots:
            self._mesh_roots = roots
            self._contexts = self._read(self._config)

    def files_in_use(self) -> tuple[TLSFiles, ...]:
        """What the configured files held when they were last loaded."""
        return self._contexts.files

    def incoming(self) -> ssl.SSLContext | None:
        """The context for the server port; ``None`` without a certificate."""
        return self._contexts.incoming

    def incoming_auto_encrypt(self) -> ssl.SSLContext | None:
        """:meth:`incoming` for client agents with a certificate from the Connect CA, or none."""
        self.before_auto_encrypt()
        return self._contexts.incoming_auto_encrypt or self._contexts.incoming

    def anonymous(self) -> Outgoing | None:
        """:meth:`outgoing` without our certificate, which the servers may no longer accept."""
        return self._contexts.anonymous

    def outgoing(self, datacenter: str = "") -> Outgoing | None:
        """The context for servers of ``datacenter`` (default: ours); ``None`` for plaintext."""
        found = self._contexts.outgoing
        if found is None or found.server_name is None or not datacenter:
            return found
        return Outgoing(found.context, self._server_of(datacenter))

    def _server_of(self, datacenter: str) -> str:
        return f"server.{datacenter}.{self._domain}".lower()

    def https(self) -> ssl.SSLContext | None:
        """The context for the HTTPS API; ``None`` without a certificate."""
        return self._contexts.https

    def for_checks(self, *, verify: bool, protocols: tuple[str, ...] = ()) -> ssl.SSLContext:
        """The context for a health check that uses the agent's CAs and certificate."""
        return self._contexts.checks[verify, protocols]

    def grpc(self) -> ssl.SSLContext | None:
        """The context for the gRPC TLS port; ``None`` without a certificate."""
        return self._contexts.grpc

    @property
    def required(self) -> bool:
        """Whether plain streams are refused at the server port."""
        return self._config.internal_rpc.verify_incoming

    def is_server(self, stream: ssl.SSLObject | None) -> bool:
        """Whether the peer of ``stream`` is authorized for Raft.

        Source: Consul checks the name only with ``verify_incoming`` and ``verify_server_hostname``.
        """
        rpc = self._config.internal_rpc
        if not rpc.verify_incoming:
            return True
        if _is_auto_encrypt(stream):
            return False
        return not rpc.verify_server_hostname or ("dns", self.server_name) in _names(stream)

    def is_agent(self, stream: ssl.SSLObject | None) -> bool:
        """Whether the peer of ``stream`` is authorized for RPC."""
        if not _is_auto_encrypt(stream):
            return True
        return any(kind == "uri" and _AGENT_URI.match(name) for kind, name in _names(stream))

    def _read(self, config: TLSConfig) -> _Contexts:
        rpc, files = config.internal_rpc, read_tls_files(config, self._disk)
        outgoing = anonymous = None
        if rpc.verify_outgoing or rpc.verify_server_hostname:
            outgoing, anonymous = self._client(rpc), self._client(rpc)
            anonymous.context.set_alpn_protocols([AUTO_ENCRYPT_ALPN])
            if self._identify(outgoing.context, rpc) and not (rpc.cert_file and rpc.key_file):
                outgoing.context.set_alpn_protocols([AUTO_ENCRYPT_ALPN])
        checks: dict[tuple[bool, tuple[str, ...]], ssl.SSLContext] = {
            (verify, protocols): self._checker(config, verify=verify, protocols=protocols)
            for verify in ((True, False) if self._for_checks else ())
            for protocols in ((), HTTP1, ("h2",))
        }
        auto = self._server(rpc) if rpc.verify_incoming and self._mesh_roots is not None else None
        if auto is not None:
            auto.verify_mode = ssl.CERT_OPTIONAL
            self._trust_mesh(auto)
        has_grpc_identity = config.grpc.cert_file or config.grpc.use_auto_cert
        return _Contexts(
            incoming=self._server(rpc),
            outgoing=outgoing,
            incoming_auto_encrypt=auto,
            anonymous=anonymous,
            https=self._server(config.https, HTTP1),
            grpc=self._server(config.grpc, ("h2",)) if has_grpc_identity else None,
            checks=checks,
            files=files,
        )

    def _checker(
        self, config: TLSConfig, *, verify: bool, protocols: tuple[str, ...]
    ) -> ssl.SSLContext:
        """Trusts the CAs of ``internal_rpc`` and ``https``; the system's if there are none."""
        context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=verify, protocols=protocols)
        self._prepare(context, config.internal_rpc)
        for path in self._authorities(config.https):
            self._trust(context, path)
        if verify and not context.cert_store_stats()["x509"]:
            context.load_default_certs()
        self._trust_mesh(context)
        if not self._identify(context, config.internal_rpc):
            self._identify(context, config.https)
        return context

    def _server(
        self, interface: TLSDefaults, protocols: tuple[str, ...] = ()
    ) -> ssl.SSLContext | None:
        verify = interface.verify_incoming
        context = new_context(ssl.PROTOCOL_TLS_SERVER, verify=verify, protocols=protocols)
        self._prepare(context, interface)
        return context if self._identify(context, interface) else None

    def _client(self, interface: TLSDefaults) -> Outgoing:
        named = interface.verify_server_hostname
        context = new_context(ssl.PROTOCOL_TLS_CLIENT, check_hostname=named)
        self._prepare(context, interface)
        return Outgoing(context, self.server_name if named else None)

    def _prepare(self, context: ssl.SSLContext, interface: TLSDefaults) -> None:
        with warnings.catch_warnings():
            # an operator who asks for TLS 1.0 knows that it is old
            warnings.simplefilter("ignore", DeprecationWarning)
            context.minimum_version = _VERSIONS.get(interface.tls_min_version, _DEFAULT_VERSION)
        if interface.tls_cipher_suites:
            context.set_ciphers(_suites(interface.tls_cipher_suites))
        for path in self._authorities(interface):
            self._trust(context, path)

    def _trust_mesh(self, context: ssl.SSLContext) -> None:
        for root in self._mesh_roots or ():
            add_trust_anchors(context, root.encode())

    def _authorities(self, interface: TLSDefaults) -> list[Path]:
        """The certificate authority files, including all those in a configured directory."""
        if interface.ca_file:
            return [Path(interface.ca_file)]
        if not interface.ca_path:
            return []
        directory = Path(interface.ca_path)
        names = self._disk.names(directory)
        if not names:
            raise InvalidConfig(f"Error loading CA from {directory}: no files are there")
        return [directory / name for name in names]

    def _trust(self, context: ssl.SSLContext, path: Path) -> None:
        try:
            content = self._disk.read(path)
        except OSError as error:
            raise InvalidConfig(
                f"Error loading from {path}: open {path}: {_reason(error)}"
            ) from error
        try:
            add_trust_anchors(context, content)
        except (ssl.SSLError, ValueError) as error:
            raise InvalidConfig(f"Couldn't parse PEM in {path}") from error

    def _identify(self, context: ssl.SSLContext, interface: TLSDefaults) -> bool:
        """Give ``context`` the agent's certificate; whether there is one."""
        failed = "Failed to load cert/key pair"
        if not interface.cert_file or not interface.key_file:
            if self.auto_certificate is None:
                return False
            try:
                load_identity(context, *self.auto_certificate)
            except OSError as error:
                raise InvalidConfig(f"{failed}: auto_encrypt: {error}") from error
            return True
        for path in (interface.cert_file, interface.key_file):
            try:
                content = self._disk.read(Path(path))
            except OSError as error:
                raise InvalidConfig(f"{failed}: open {path}: {_reason(error)}") from error
            if b"-----BEGIN " not in content:
                what = "certificate" if path == interface.cert_file else "key"
                raise InvalidConfig(f"{failed}: tls: failed to find any PEM data in {what} input")
        try:
            # without a password OpenSSL would ask for one on the terminal
            context.load_cert_chain(interface.cert_file, interface.key_file, password="")
        except ssl.SSLError as error:
            if error.reason == "KEY_VALUES_MISMATCH":
                message = f"{failed}: tls: private key does not match public key"
                raise InvalidConfig(message) from error
            raise InvalidConfig(f"{failed}: tls: {error.reason or error}") from error
        return True


def _is_auto_encrypt(stream: ssl.SSLObject | None) -> bool:
    """Whether ``stream`` is of :meth:`Security.incoming_auto_encrypt`, the one optional context."""
    return stream is not None and stream.context.verify_mode == ssl.CERT_OPTIONAL


def _names(stream: ssl.SSLObject | None) -> list[tuple[str, str]]:
    """The kinds and values of the peer's SANs, in lower case."""
    certificate = stream.getpeercert() if stream is not None else None
    # its stub has one type for every field of a certificate
    names: Any = certificate.get("subjectAltName", ()) if certificate else ()
    return [(kind.lower(), str(name).lower()) for kind, name in names]


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()


def _suites(names: str) -> str:
    """OpenSSL's cipher list for Go's ``names``; raises InvalidConfig for an unknown one."""
    requested = [name.strip() for name in names.split(",") if name.strip()]
    for name in requested:
        if name not in SUITES:
            raise InvalidConfig(f"unsupported cipher suite: {name}")
    return ":".join(SUITES[name] for name in requested)
