"""The ``jwt-provider`` config entry, and the ``JWT`` requirement of intentions.

Source: fields of Consul 1.16 and later.
"""

from __future__ import annotations

from typing import ClassVar, Final

import msgspec

from lictor.connect.records import Entry, GoDuration, Record

DEFAULT_CLOCK_SKEW: Final = 30
"""Seconds."""
REFETCH_INTERVAL: Final = 5.0
"""Least seconds between the fetches that tokens cause, so that callers cannot flood the issuer."""


class ClaimVerification(Record, frozen=True, kw_only=True):
    """The claim at ``path`` must be ``value``, or list it; ``jwt_claims.py`` has the rules."""

    LITERALS: ClassVar = ("value",)
    """The text fields in which a document's ``true`` becomes ``"true"``, not ``"1"``."""

    path: tuple[str, ...] = ()
    """Required. The claim, with one name for each level of nesting: ``["realm", "role"]``."""
    value: str = ""
    """What the claim must equal, or contain if it is a list. For the claims ``scope`` and ``scp``,
    it may be one of their space-separated words.
    """


class ProviderReference(Record, frozen=True, kw_only=True):
    """A provider whose tokens are accepted if they have all of ``verify_claims``."""

    name: str = ""
    """Required. The name of an existing ``jwt-provider`` entry."""
    verify_claims: tuple[ClaimVerification, ...] = ()
    """Claims that the token must all have."""


class JWTRequirement(Record, frozen=True, kw_only=True):
    """Requires a valid token of any one of ``providers``."""

    providers: tuple[ProviderReference, ...] = ()
    """A valid token of any one of these providers is enough."""


class LocalJWKS(Record, frozen=True, kw_only=True):
    """A key set in the entry (base64), or in a file on each proxy's host."""

    jwks: str = msgspec.field(name="JWKS", default="")
    """The key set's JSON, in base64. Every service can read it. Set this or ``Filename``."""
    filename: str = ""
    """A file with the key set on each proxy's host. It is read every 5 seconds."""


class RetryBackOff(Record, frozen=True, kw_only=True):
    """Exponential backoff; by default from 1 s to ten times the base interval."""

    base_interval: GoDuration = GoDuration("")
    """The first delay, from which later ones grow. Default: ``1s``."""
    max_interval: GoDuration = GoDuration("")
    """The longest delay. Default: ten times ``BaseInterval``."""


class JWKSRetryPolicy(Record, frozen=True, kw_only=True):
    """Retries of a failed fetch."""

    num_retries: int = 0
    """How often Envoy retries within one fetch. The built-in proxy retries without limit."""
    retry_policy_back_off: RetryBackOff | None = None
    """The delays between retries."""


class CertificateProviderInstance(Record, frozen=True, kw_only=True):
    """An Envoy certificate provider plugin."""

    instance_name: str = ""
    """The name of the plugin instance in Envoy's bootstrap."""
    certificate_name: str = ""
    """Which of the plugin's certificates to use."""


class TrustedCA(Record, frozen=True, kw_only=True):
    """CA certificates as PEM; exactly one field is set."""

    filename: str = ""
    """A PEM file on the proxy's host. Set exactly one of the four fields."""
    environment_variable: str = ""
    """A variable in the proxy's environment that holds the PEM text."""
    inline_string: str = ""
    """The PEM text itself."""
    inline_bytes: str = ""
    """The PEM text in base64."""


class JWKSCertificates(Record, frozen=True, kw_only=True):
    """What verifies the JWKS server's certificate; exactly one field is set."""

    ca_certificate_provider_instance: CertificateProviderInstance | None = msgspec.field(
        name="CaCertificateProviderInstance", default=None
    )
    """An Envoy plugin that supplies the CAs. With it, the built-in proxy accepts no token."""
    trusted_ca: TrustedCA | None = None
    """The CA certificates to trust. Set this or ``CaCertificateProviderInstance``."""


class JWKSCluster(Record, frozen=True, kw_only=True):
    """How to connect to the JWKS server."""

    discovery_type: str = ""
    """``LOGICAL_DNS`` makes Envoy use only the first address of the host. ``STRICT_DNS``,
    ``STATIC``, ``EDS`` and ``ORIGINAL_DST`` are accepted and change nothing.
    """
    tls_certificates: JWKSCertificates | None = None
    """What verifies the key server's certificate. Default: the system's CAs."""
    connect_timeout: GoDuration = GoDuration("")
    """The time for connecting to the key server."""


class RemoteJWKS(Record, frozen=True, kw_only=True):
    """A key set that each proxy fetches."""

    uri: str = msgspec.field(name="URI", default="")
    """Required. The ``http`` or ``https`` URL of the key set."""
    request_timeout_ms: int = 0
    """Milliseconds for one fetch. Default: 5000."""
    cache_duration: GoDuration = GoDuration("")
    """How often the keys are fetched again. Default: ``5m``."""
    fetch_asynchronously: bool = False
    """Has no effect: keys are always fetched in the background."""
    use_sni: bool = False
    """Has no effect: the server name is always sent."""
    retry_policy: JWKSRetryPolicy | None = None
    """How a failed fetch is repeated. The last good keys stay in use meanwhile."""
    jwks_cluster: JWKSCluster | None = msgspec.field(name="JWKSCluster", default=None)
    """How to connect to the key server."""


class KeySetSource(Record, frozen=True, kw_only=True):
    """Where a provider's keys come from; exactly one field is set."""

    local: LocalJWKS | None = None
    """Keys in the entry or in a file. Set this or ``Remote``."""
    remote: RemoteJWKS | None = None
    """Keys that each proxy fetches from a URL."""


class HeaderLocation(Record, frozen=True, kw_only=True):
    """A token in a header, after ``value_prefix``."""

    name: str = ""
    """Required. The header that carries the token."""
    value_prefix: str = ""
    """The text before the token, such as ``Bearer`` and a space."""
    forward: bool = False
    """Whether the application still gets the header once the token is verified."""


class NamedLocation(Record, frozen=True, kw_only=True):
    """A token in a query parameter or a cookie."""

    name: str = ""
    """Required. The query parameter or cookie that carries the token."""


class Location(Record, frozen=True, kw_only=True):
    """Where a request carries its token; exactly one field is set."""

    header: HeaderLocation | None = None
    """The token is in a header. Set exactly one of the three fields."""
    query_param: NamedLocation | None = None
    """The token is in a query parameter."""
    cookie: NamedLocation | None = None
    """The token is in a cookie."""


DEFAULT_LOCATIONS: Final = (
    Location(header=HeaderLocation(name="Authorization", value_prefix="Bearer ")),
    Location(query_param=NamedLocation(name="access_token")),
)


class Forwarding(Record, frozen=True, kw_only=True):
    """The header in which the application gets a verified token's payload, as base64url."""

    header_name: str = ""
    """Required. The header that gets the payload, as base64url. A caller's own copy is removed."""
    pad_forward_payload_header: bool = False
    """Pad the value with ``=``."""


class CacheConfig(Record, frozen=True, kw_only=True):
    """How many verified tokens a proxy remembers."""

    size: int = 0
    """How many verified tokens each worker of a proxy remembers. Default: 100."""


class JWTProvider(Entry, frozen=True, kw_only=True, tag="jwt-provider"):
    """An issuer of tokens, and how proxies find and verify them."""

    name: str
    """Required. The name by which intentions and gateways refer to the provider."""
    json_web_key_set: KeySetSource | None = msgspec.field(name="JSONWebKeySet", default=None)
    """Required. The keys that verify a token's signature."""
    issuer: str = ""
    """What the claim ``iss`` must equal. Default: not checked."""
    audiences: tuple[str, ...] = ()
    """The claim ``aud`` must contain one of these. If empty, a token with ``aud`` is refused."""
    locations: tuple[Location, ...] = ()
    """Where requests carry the token. Default: a bearer token in ``Authorization``, or
    ``?access_token``.
    """
    forwarding: Forwarding | None = None
    """Passes a verified token's claims to the application."""
    clock_skew_seconds: int = 0
    """The tolerance for the claims ``exp`` and ``nbf``. Default: 30."""
    cache_config: CacheConfig | None = None
    """The cache of verified tokens. Envoy has one only if this is set."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
