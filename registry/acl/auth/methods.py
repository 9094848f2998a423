"""Decoding and validation of auth method configuration. Pure.

Source: behaviour observed on Consul 1.8.7; defaults from its documentation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeAlias, override

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from lictor.connect.intentions.jose import ALGORITHMS
from lictor.connect.intentions.jose import PublicKey as PublicKey
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.compat.error_text import problem_list
from lictor.registry.errors import Refused
from lictor.registry.model.acl import AuthMethod

from .pod_login import LABEL, SUBDOMAIN


class JWTSettings(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Configuration of a ``jwt`` auth method. Leeways are nanoseconds; negative means none."""

    jwt_validation_pub_keys: tuple[str, ...] = msgspec.field(
        name="JWTValidationPubKeys", default=()
    )
    """PEM public keys that verify tokens. Set exactly one of this, ``JWKSURL`` and
    ``OIDCDiscoveryURL``.
    """
    jwks_url: str = msgspec.field(name="JWKSURL", default="")
    """The URL of a key set that verifies tokens."""
    jwks_ca_cert: str = msgspec.field(name="JWKSCACert", default="")
    """The PEM CA certificate of that server. Default: the system's CAs."""
    oidc_discovery_url: str = msgspec.field(name="OIDCDiscoveryURL", default="")
    """The URL of an OIDC issuer, whose discovery document names the keys."""
    oidc_discovery_ca_cert: str = msgspec.field(name="OIDCDiscoveryCACert", default="")
    """The PEM CA certificate of that issuer. Default: the system's CAs."""
    jwt_supported_algs: tuple[str, ...] = msgspec.field(name="JWTSupportedAlgs", default=())
    """The accepted signing algorithms. Default: RS, PS, ES and EdDSA; with OIDC only RS256."""
    bound_audiences: tuple[str, ...] = ()
    """The claim ``aud`` must contain one of these. Without it, a token with ``aud`` is refused,
    and every OIDC ID token has one.
    """
    bound_issuer: str = ""
    """What the claim ``iss`` must equal. Default: not checked."""
    claim_mappings: dict[str, str] = {}
    """Maps a claim, by name or JSON pointer, to a name that binding rules use as ``value.NAME``."""
    list_claim_mappings: dict[str, str] = {}
    """The same for claims that are lists, which rules use as ``list.NAME``."""
    expiration_leeway: int = 0
    """Nanoseconds that a token without ``exp`` lasts after ``iat`` or ``nbf``. Default: 150
    seconds.
    """
    not_before_leeway: int = 0
    """Nanoseconds before ``exp`` from which a token without ``nbf`` and ``iat`` is valid.
    Default: 150 seconds.
    """
    clock_skew_leeway: int = 0
    """Nanoseconds of tolerance for a token's times; negative for none. Default: 60 seconds."""

    @property
    def algorithms(self) -> tuple[str, ...]:
        """The accepted signing algorithms."""
        if self.jwt_supported_algs:
            return self.jwt_supported_algs
        return ("RS256",) if self.oidc_discovery_url else ALGORITHMS


class KubernetesSettings(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Configuration of a ``kubernetes`` auth method."""

    host: str = ""
    """Required. The URL of the Kubernetes API server."""
    ca_cert: str = msgspec.field(name="CACert", default="")
    """Required. The PEM CA certificate of that server."""
    service_account_jwt: str = msgspec.field(name="ServiceAccountJWT", default="")
    """Required. The token with which Lictor asks the API server to review a login."""
    audiences: tuple[str, ...] = ()
    """A token must be issued for one of these. Default: for the API server itself."""
    node_service_account: str = ""
    """The account of the node proxies, as ``NAMESPACE/NAME``. Its token logs in only for a pod of
    its own node, which ``Meta`` names. Default: no account does.
    """

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"KubernetesSettings(host={self.host!r})"


Settings: TypeAlias = JWTSettings | KubernetesSettings


def settings_of(method: AuthMethod) -> Settings:
    """Decode the configuration of ``method``.

    Raises:
        Refused: it has unknown keys or values of the wrong type.
    """
    kind: type[Settings] = JWTSettings if method.type == "jwt" else KubernetesSettings
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    known = {name.lower(): name for name in fields}
    given = method.config or {}
    found: dict[str, Any] = {}
    problems = []
    if unknown := sorted(name for name in given if name.lower() not in known):
        problems.append(f"unknown fields {', '.join(unknown)}")
    for key, value in given.items():
        name = known.get(key.lower())
        if name is None or value is None:
            continue
        try:
            found[name] = _READ[str(fields[name].type)](name, value)
        except ValueError as error:
            problems.append(str(error))
    if problems:
        message = f"Config: {problem_list(problems)}"
        raise Refused(message)
    return msgspec.convert(found, kind)


def _text(name: str, value: Any) -> str:
    if isinstance(value, str | int | float):
        return str(value)
    message = f"'{name}' must be a string"
    raise ValueError(message)


def _texts(name: str, value: Any) -> list[str]:
    return [_text(name, one) for one in (value if isinstance(value, list | tuple) else [value])]


def _map(name: str, value: Any) -> dict[str, str]:
    if not isinstance(value, Mapping):
        message = f"'{name}' must be an object"
        raise ValueError(message)  # noqa: TRY004 - the settings are wrong, not our types
    return {key: _text(f"{name}[{key}]", one) for key, one in value.items()}


def _number(name: str, value: Any) -> int:
    try:
        return int(value)
    except (TypeError, ValueError) as error:
        message = f"'{name}' must be an integer"
        raise ValueError(message) from error


_READ: Final[dict[str, Callable[[str, Any], Any]]] = {
    str(str): _text,
    str(tuple[str, ...]): _texts,
    str(dict[str, str]): _map,
    str(int): _number,
}
"""Decoders by field type."""


def settings_problem(method: AuthMethod) -> str:
    """The validation error of the configuration of ``method``, or an empty string. No I/O."""
    try:
        settings = settings_of(method)
    except Refused as error:
        return str(error)
    if isinstance(settings, JWTSettings):
        return next(_jwt_problems(settings), "")
    return next(_kubernetes_problems(settings), "")


def _jwt_problems(settings: JWTSettings) -> Iterator[str]:
    sources = (
        settings.jwt_validation_pub_keys,
        settings.jwks_url,
        settings.oidc_discovery_url,
    )
    if sum(map(bool, sources)) != 1:
        yield (
            "Config needs a single source of keys: JWKSURL, OIDCDiscoveryURL or "
            "JWTValidationPubKeys"
        )
    for position, text in enumerate(settings.jwt_validation_pub_keys):
        if public_key(text) is None:
            yield (
                f"JWTValidationPubKeys[{position}] is not a public key in PEM (RSA, ECDSA or "
                "Ed25519)"
            )
    for name in settings.jwt_supported_algs:
        if name not in ALGORITHMS:
            yield f'JWTSupportedAlgs has "{name}"; choose from {", ".join(sorted(ALGORITHMS))}'


def _kubernetes_problems(settings: KubernetesSettings) -> Iterator[str]:
    if not settings.host:
        yield "Config.Host is required"
    if not settings.ca_cert:
        yield "Config.CACert is required"
    try:
        x509.load_pem_x509_certificate(settings.ca_cert.encode())
    except ValueError:
        yield "Config.CACert is not a certificate in PEM"
    if not settings.service_account_jwt:
        yield "Config.ServiceAccountJWT is required"
    namespace, _, name = settings.node_service_account.partition("/")
    is_account = LABEL.fullmatch(namespace) and SUBDOMAIN.fullmatch(name)
    if settings.node_service_account and not is_account:
        yield "Config.NodeServiceAccount must be NAMESPACE/NAME, such as lictor/lictor-proxy"


def public_key(text: str) -> PublicKey | None:
    """The key in ``text``, a PEM public key or certificate; ``None`` if it has none."""
    data = text.encode("utf-8", "replace")
    for read in (
        serialization.load_pem_public_key,
        lambda data: x509.load_pem_x509_certificate(data).public_key(),
    ):
        try:
            key = read(data)
        except ValueError, UnsupportedAlgorithm:
            continue
        if isinstance(key, PublicKey):
            return key
    return None


def leeway(given: int, usual: float) -> float:
    """Convert a leeway from nanoseconds to seconds: 0 means ``usual``, negative means none."""
    return usual if given == 0 else min(max(given, 0), 2**63) / NANOSECONDS


def lacks_audience(method: AuthMethod) -> bool:
    """Whether a valid ``method`` takes OIDC ID tokens, and names no audience that they may have."""
    settings = settings_of(method)
    if not isinstance(settings, JWTSettings):
        return False
    return bool(settings.oidc_discovery_url) and not settings.bound_audiences
