"""The agent's TLS contexts for the server port and HTTPS, built from the configured files.

With ``auto_encrypt``, a client agent presents a certificate from the Connect CA. That CA also signs
for services, so it is trusted in a context of its own, which admits only agents and only to RPC.
Servers are always verified against the configured files alone.

New contexts apply to new connections; ``tls_streams.py`` decides about the open ones.
"""

from __future__ import annotations

import re
import ssl
import warnings
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, override

import structlog
from msgspec.structs import replace

from lictor.raft.transport.stream import Stream
from lictor.registry.compat.cipher_suites import SUITES
from lictor.registry.config.security import TLSConfig, TLSDefaults
from lictor.registry.config.tls_files import TLSFiles, dns_names, tls_paths
from lictor.registry.errors import InvalidConfig
from lictor.runtime.credentials import FollowedFiles
from lictor.runtime.interfaces import Disk
from lictor.runtime.probe.client import PROTOCOLS
from lictor.runtime.tls import ObservedContext, Outgoing, SecureStream
from lictor.runtime.tls_context import HTTP1, add_trust_anchors, load_identity, new_context

from .tls_material import BAD_PAIR, Substitute, TLSMaterial
from .tls_streams import OpenStreams, Terms

log = structlog.get_logger("agent")

_VERSIONS: Final = {
    "TLSv1_0": ssl.TLSVersion.TLSv1,
    "TLSv1_1": ssl.TLSVersion.TLSv1_1,
    "TLSv1_2": ssl.TLSVersion.TLSv1_2,
    "TLSv1_3": ssl.TLSVersion.TLSv1_3,
}
_DEFAULT_VERSION: Final = ssl.TLSVersion.TLSv1_2
POLLS_PER_RETRY: Final = 10
POLLS_PER_REMINDER: Final = 60

AUTO_ENCRYPT_ALPN: Final = "lictor-auto-encrypt"
HOSTS_ALPN: Final = "lictor-hosts"
_AGENT_URI: Final = re.compile(r"spiffe://[^/]+/agent/client/")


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
        substitute: Substitute | None = None,
        check_peer: Callable[[str, SecureStream], None] = lambda *_: None,
    ) -> None:
        """Load the configured files; raises InvalidConfig if one is unusable.

        ``for_checks`` also prepares the contexts of :meth:`for_checks`. ``check_peer`` may
        refuse a verified peer; see :class:`OpenStreams`.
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
        self._check_host = check_peer
        self._streams = OpenStreams(self._check_peer)
        self._material = TLSMaterial(disk, substitute)
        self._for_hosts: ssl.SSLContext | None = None
        self._follows = False
        self._failure = ""
        self._failed_polls = 0
        self.apply_config(config)

    def apply_config(self, config: TLSConfig) -> None:
        """Reload the files; raises InvalidConfig and changes nothing if one is unusable."""
        previous = self._material
        self._material = TLSMaterial(self._disk, previous.substitute)
        try:
            self._files = FollowedFiles(tls_paths(config), partial(self._load, config))
        except BaseException:
            self._material = previous
            raise
        self._config = config

    def poll(self, *, now: float, wall: float) -> None:
        """Load replaced files, and end the connections that they or the time no longer allow.

        After the first call, each new connection looks at the files too.
        """
        self._follows = True
        self._follow()
        failure = str(self._files.error or self._material.failure)
        self._failed_polls = self._failed_polls + 1 if failure == self._failure else 0
        self._failure = failure
        # Not at the first poll: a certificate and its key are written one after the other.
        if failure and self._failed_polls % POLLS_PER_REMINDER == 1:
            log.error("replaced TLS files are unusable; the previous ones stay", error=failure)
        if failure and self._failed_polls % POLLS_PER_RETRY == 1:
            self._files.refresh()  # the cause may be outside of the files
        self._streams.retire_expired(now=now, wall=wall)
        self.review_connections(now=now)

    def review_connections(self, *, now: float) -> None:
        """End the connections that the present certificates no longer allow."""
        self._streams.review(now=now)

    def _follow(self) -> None:
        before = self._loaded.files
        self._files.current()
        if self._loaded.files != before:
            log.info("replaced TLS files loaded")

    @property
    def _contexts(self) -> _Contexts:
        if self._follows:
            self._follow()
        return self._loaded

    def _load(self, config: TLSConfig) -> _Contexts:
        self._material.failure = ""
        self._loaded = contexts = self._read(config)
        self._for_hosts = None
        rpc, https, grpc = contexts.files
        own = rpc.chain or (self.auto_certificate.chain.encode() if self.auto_certificate else b"")
        with_mesh = b"\n".join((rpc.authorities, *map(str.encode, self._mesh_roots or ())))
        outgoing = contexts.outgoing.context if contexts.outgoing else None
        roles = (
            (contexts.incoming, Terms("rpc", rpc.authorities)),
            (contexts.incoming_auto_encrypt, Terms("auto_encrypt", with_mesh)),
            (outgoing, Terms("outgoing", rpc.authorities, own)),
            (contexts.https, Terms("https", https.authorities)),
            (contexts.grpc, Terms("grpc", grpc.authorities)),
        )
        self._streams.observe(roles)
        return contexts

    def set_auto_certificate(self, certificate: AutoCertificate) -> None:
        """Present ``certificate`` wherever no file is configured. Raises as a reload does."""
        self.auto_certificate = certificate
        self._load(self._config)

    def set_substitute(self, substitute: Substitute) -> None:
        """Use credentials that the cluster has issued. Raises as a reload does."""
        self._material.substitute = substitute
        self._load(self._config)

    def set_mesh_roots(self, roots: tuple[str, ...]) -> None:
        """Trust the Connect CA at the server port and in checks. Raises as a reload does."""
        if roots != self._mesh_roots:
            self._mesh_roots = roots
            self._load(self._config)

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

    def incoming_hosts(self) -> ssl.SSLContext | None:
        """:meth:`incoming` for the hosts' channel, which asks for no certificate."""
        if self._contexts.incoming is not None and self._for_hosts is None:
            self._for_hosts = self._server(
                replace(self._config.internal_rpc, verify_incoming=False)
            )
        return self._for_hosts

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
        """Whether the peer of the incoming ``stream`` is authorized for Raft."""
        rpc = self._config.internal_rpc
        if not rpc.verify_incoming:
            return True
        if _is_auto_encrypt(stream):
            return False
        return self.has_server_name(stream, required=rpc.verify_server_hostname)

    def has_server_name(self, stream: ssl.SSLObject | None, *, required: bool = False) -> bool:
        """Whether the peer's certificate names a server, if it is ``required`` or ours does."""
        is_named = stream is not None and self.server_name in dns_names(self._loaded.files[0].chain)
        return not (required or is_named) or ("dns", self.server_name) in peer_names(stream)

    def _check_peer(self, role: str, stream: SecureStream) -> None:
        """Raise ``ssl.SSLError`` to refuse a verified peer, such as a client agent in Raft."""
        is_raft = role == "outgoing" and isinstance(stream.get_protocol(), Stream)
        if is_raft and not self.has_server_name(stream.get_extra_info("ssl_object")):
            error = ssl.SSLError(ssl.SSL_ERROR_SSL, f"its certificate lacks {self.server_name}")
            error.reason = error.args[1]
            raise error
        self._check_host(role, stream)

    def is_agent(self, stream: ssl.SSLObject | None) -> bool:
        """Whether the peer of ``stream`` is authorized for RPC."""
        if not _is_auto_encrypt(stream):
            return True
        return any(kind == "uri" and _AGENT_URI.match(name) for kind, name in peer_names(stream))

    def _read(self, config: TLSConfig) -> _Contexts:
        rpc = config.internal_rpc
        outgoing = anonymous = None
        if rpc.verify_outgoing or rpc.verify_server_hostname:
            outgoing, anonymous = self._client(rpc), self._client(rpc)
            anonymous.context.set_alpn_protocols([AUTO_ENCRYPT_ALPN])
            if self._identify(outgoing.context, rpc) and not (rpc.cert_file and rpc.key_file):
                outgoing.context.set_alpn_protocols([AUTO_ENCRYPT_ALPN])
        checks: dict[tuple[bool, tuple[str, ...]], ssl.SSLContext] = {
            (verify, protocols): self._checker(config, verify=verify, protocols=protocols)
            for verify in ((True, False) if self._for_checks else ())
            for protocols in ((), ("h2",), PROTOCOLS)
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
            files=tuple(map(self._material.in_use, (rpc, config.https, config.grpc))),
        )

    def _checker(
        self, config: TLSConfig, *, verify: bool, protocols: tuple[str, ...]
    ) -> ssl.SSLContext:
        """Trusts the CAs of ``internal_rpc`` and ``https``; the system's if there are none."""
        context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=verify, protocols=protocols)
        self._prepare(context, config.internal_rpc)
        self._material.trust(context, config.https)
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
        context = new_context(
            ssl.PROTOCOL_TLS_SERVER, verify=verify, protocols=protocols, kind=ObservedContext
        )
        self._prepare(context, interface)
        return context if self._identify(context, interface) else None

    def _client(self, interface: TLSDefaults) -> Outgoing:
        named = interface.verify_server_hostname
        context = new_context(ssl.PROTOCOL_TLS_CLIENT, check_hostname=named, kind=ObservedContext)
        self._prepare(context, interface)
        return Outgoing(context, self.server_name if named else None)

    def _prepare(self, context: ssl.SSLContext, interface: TLSDefaults) -> None:
        with warnings.catch_warnings():
            # an operator who asks for TLS 1.0 knows that it is old
            warnings.simplefilter("ignore", DeprecationWarning)
            context.minimum_version = _VERSIONS.get(interface.tls_min_version, _DEFAULT_VERSION)
        if interface.tls_cipher_suites:
            context.set_ciphers(_suites(interface.tls_cipher_suites))
        self._material.trust(context, interface)

    def _trust_mesh(self, context: ssl.SSLContext) -> None:
        for root in self._mesh_roots or ():
            add_trust_anchors(context, root.encode())

    def _identify(self, context: ssl.SSLContext, interface: TLSDefaults) -> bool:
        """Give ``context`` the agent's certificate; whether there is one."""
        if not interface.cert_file or not interface.key_file:
            if self.auto_certificate is None:
                return False
            try:
                load_identity(context, *self.auto_certificate)
            except OSError as error:
                raise InvalidConfig(f"{BAD_PAIR}: auto_encrypt: {error}") from error
            return True
        self._material.identify(context, interface)
        return True


def _is_auto_encrypt(stream: ssl.SSLObject | None) -> bool:
    """Whether ``stream`` is of :meth:`Security.incoming_auto_encrypt`, the one optional context."""
    return stream is not None and stream.context.verify_mode == ssl.CERT_OPTIONAL


def peer_names(stream: ssl.SSLObject | None) -> list[tuple[str, str]]:
    """The kinds and values of the peer's SANs, in lower case."""
    certificate = stream.getpeercert() if stream is not None else None
    # its stub has one type for every field of a certificate
    names: Any = certificate.get("subjectAltName", ()) if certificate else ()
    return [(kind.lower(), str(name).lower()) for kind, name in names]


def _suites(names: str) -> str:
    """OpenSSL's cipher list for Go's ``names``; raises InvalidConfig for an unknown one."""
    requested = [name.strip() for name in names.split(",") if name.strip()]
    for name in requested:
        if name not in SUITES:
            raise InvalidConfig(f"unsupported cipher suite: {name}")
    return ":".join(SUITES[name] for name in requested)
