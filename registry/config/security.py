"""The security sections of the configuration: ACLs, the mesh and TLS."""

# Annotations are not postponed here: every start reads them, and would have to compile each one.
from typing import Annotated, Any, Final, override

from msgspec import field

from .keys import ENTERPRISE, INTERNAL, OBSOLETE, Duration, Key, Section, Size, ignored, refused

_NO_ACL_CACHE: Final = ignored("A change to a role or policy applies at once.")
_NO_AUTO_CONFIG: Final = refused("`auto_config` is not built; use `auto_encrypt` and files.")
_OF_AUTO_CONFIG: Final = ignored("`auto_config` is not built.")
_NOT_A_CLIENT: Final = ignored("It applies to `internal_rpc` only.", unless=(False,))


class ACLTokens(Section, frozen=True):
    """The agent's own ACL tokens."""

    initial_management: Annotated[
        str, Key("Secret of the first management token; only in the primary datacenter.")
    ] = ""
    default: Annotated[str, Key("For requests without a token.", reload=True)] = ""
    agent: Annotated[str, Key("For the agent's own requests.", reload=True)] = ""
    agent_recovery: Annotated[
        str, Key("For this agent's API, even without servers.", reload=True)
    ] = ""
    replication: Annotated[
        str, Key("For all replication from the primary; needs `acl:write`.", reload=True)
    ] = ""
    dns: Annotated[str, Key("For DNS; without it `default`.", reload=True)] = ""
    config_file_service_registration: Annotated[
        str, Key("For services and checks in files.", reload=True)
    ] = ""
    initial_management_file: Annotated[
        str, Key("A [file](#secrets-in-files) with `initial_management`.")
    ] = ""
    default_file: Annotated[
        str, Key("A [file](#secrets-in-files) with `default`.", reload=True)
    ] = ""
    agent_file: Annotated[str, Key("A [file](#secrets-in-files) with `agent`.", reload=True)] = ""
    agent_recovery_file: Annotated[
        str, Key("A [file](#secrets-in-files) with `agent_recovery`.", reload=True)
    ] = ""
    replication_file: Annotated[
        str, Key("A [file](#secrets-in-files) with `replication`.", reload=True)
    ] = ""
    dns_file: Annotated[str, Key("A [file](#secrets-in-files) with `dns`.", reload=True)] = ""
    config_file_service_registration_file: Annotated[
        str,
        Key("A [file](#secrets-in-files) with `config_file_service_registration`.", reload=True),
    ] = ""
    managed_service_provider: Annotated[tuple[dict[str, Any], ...], ENTERPRISE] = ()

    # secrets stay out of tracebacks and logs
    @override
    def __repr__(self) -> str:
        return "ACLTokens()"


class ACLConfig(Section, frozen=True):
    """Access control."""

    enabled: Annotated[bool, Key("Enforce ACLs.")] = False
    default_policy: Annotated[
        str, Key("`allow` or `deny` if no rule matches.", default="required on a server with ACLs")
    ] = "allow"
    down_policy: Annotated[
        str,
        Key("Without servers, or the primary: `allow`, `deny`, `extend-cache` or `async-cache`."),
    ] = "extend-cache"
    policy_ttl: Annotated[Duration, _NO_ACL_CACHE] = 30.0
    role_ttl: Annotated[Duration, _NO_ACL_CACHE] = 0.0
    token_ttl: Annotated[
        Duration, Key("How long a secondary datacenter caches a token of the primary.")
    ] = 30.0
    enable_key_list_policy: Annotated[bool, Key("Listing keys requires `list`.")] = False
    enable_token_replication: Annotated[
        bool, Key("Store the primary's global tokens here, instead of resolving them there.")
    ] = False
    enable_token_persistence: Annotated[bool, Key("Persist tokens set by API.")] = True
    disabled_ttl: Annotated[Duration, OBSOLETE] = 0.0
    msp_disable_bootstrap: Annotated[bool, ENTERPRISE] = False
    tokens: ACLTokens = ACLTokens()


class FlowsConfig(Section, frozen=True):
    """Retention of the traffic flows that sidecars report."""

    max_age: Annotated[Duration, Key("Drop flows not seen for this long.")] = 2_592_000.0
    max_count: Annotated[Size, Key("Maximum distinct flows; 0: none.")] = 10_000


class ConnectConfig(Section, frozen=True):
    """The mesh and its certificate authority."""

    enabled: Annotated[bool, Key("Enable the mesh.", default="false; true in dev mode")] = False
    ca_provider: Annotated[
        str, Key("The CA provider.", default="consul: the servers themselves")
    ] = ""
    ca_config: Annotated[dict[str, Any], Key("Settings of the provider.")] = field(
        default_factory=dict
    )
    flows: FlowsConfig = FlowsConfig()
    enable_mesh_gateway_wan_federation: Annotated[
        bool, ignored("Federation through mesh gateways is not built.", unless=(False,))
    ] = False
    virtual_ip_cidr_v4: Annotated[
        str, ignored("Virtual addresses are always in 240.0.0.0/4.", unless=("240.0.0.0/4",))
    ] = ""
    virtual_ip_cidr_v6: Annotated[str, ignored("Virtual addresses are always IPv4.")] = ""
    test_ca_leaf_root_change_spread: Annotated[Duration, INTERNAL] = 0.0
    enable_serverless_plugin: Annotated[bool, OBSOLETE] = False


class TLSDefaults(Section, frozen=True):
    """TLS settings that each interface inherits."""

    ca_file: Annotated[str, Key("Trusted CA certificates, PEM.", reload=True)] = ""
    ca_path: Annotated[str, Key("A directory of trusted CAs, as PEM files.", reload=True)] = ""
    cert_file: Annotated[str, Key("The agent's certificate, PEM.", reload=True)] = ""
    key_file: Annotated[str, Key("Its private key, PEM.", reload=True)] = ""
    tls_min_version: Annotated[str, Key("`TLSv1_0` to `TLSv1_3`.")] = "TLSv1_2"
    tls_cipher_suites: Annotated[str, Key("Comma-separated suites, below TLS 1.3.")] = ""
    tls_ecdh_curves: Annotated[str, refused("The curves of TLS cannot be chosen.")] = ""
    verify_incoming: Annotated[bool, Key("Require client certificates.")] = False
    verify_outgoing: Annotated[bool, Key("Require TLS and verify servers.")] = False
    verify_server_hostname: Annotated[
        bool, Key("Servers must be named `server.<datacenter>.<domain>`.")
    ] = False


class TLSInternalRPC(TLSDefaults, frozen=True):
    """TLS between agents."""


class TLSHTTPS(TLSDefaults, frozen=True):
    """TLS of the HTTPS API."""

    verify_outgoing: Annotated[bool, _NOT_A_CLIENT] = False
    verify_server_hostname: Annotated[bool, _NOT_A_CLIENT] = False


class TLSGRPC(TLSDefaults, frozen=True):
    """TLS of the gRPC API."""

    verify_outgoing: Annotated[bool, _NOT_A_CLIENT] = False
    verify_server_hostname: Annotated[bool, _NOT_A_CLIENT] = False
    use_auto_cert: Annotated[bool, Key("Serve the certificate from `auto_encrypt`.")] = False


class TLSConfig(Section, frozen=True):
    """TLS. An interface inherits unset values from `defaults`."""

    defaults: TLSDefaults = TLSDefaults()
    internal_rpc: TLSInternalRPC = TLSInternalRPC()
    https: TLSHTTPS = TLSHTTPS()
    grpc: TLSGRPC = TLSGRPC()


class AutoEncrypt(Section, frozen=True):
    """Automatic client certificates from the servers' CA."""

    tls: Annotated[bool, Key("Client agents: get a certificate from the servers.")] = False
    allow_tls: Annotated[bool, Key("Servers: issue them. Enables `connect`.")] = False
    dns_san: Annotated[tuple[str, ...], Key("Names besides `localhost`.")] = ()
    ip_san: Annotated[tuple[str, ...], Key("Addresses besides 127.0.0.1 and ::1.")] = ()


class AutoConfigStatic(Section, frozen=True):
    """Validation of a client's intro token."""

    allow_reuse: Annotated[bool, _OF_AUTO_CONFIG] = False
    bound_audiences: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    bound_issuer: Annotated[str, _OF_AUTO_CONFIG] = ""
    claim_assertions: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    claim_mappings: Annotated[dict[str, str], _OF_AUTO_CONFIG] = field(default_factory=dict)
    list_claim_mappings: Annotated[dict[str, str], _OF_AUTO_CONFIG] = field(default_factory=dict)
    clock_skew_leeway: Annotated[Duration, _OF_AUTO_CONFIG] = 0.0
    expiration_leeway: Annotated[Duration, _OF_AUTO_CONFIG] = 0.0
    not_before_leeway: Annotated[Duration, _OF_AUTO_CONFIG] = 0.0
    jwks_url: Annotated[str, _OF_AUTO_CONFIG] = ""
    jwks_ca_cert: Annotated[str, _OF_AUTO_CONFIG] = ""
    jwt_supported_algs: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    jwt_validation_pub_keys: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    oidc_discovery_url: Annotated[str, _OF_AUTO_CONFIG] = ""
    oidc_discovery_ca_cert: Annotated[str, _OF_AUTO_CONFIG] = ""


class AutoConfigAuthorization(Section, frozen=True):
    """The server side of auto-config."""

    enabled: Annotated[bool, _NO_AUTO_CONFIG] = False
    static: AutoConfigStatic = AutoConfigStatic()


class AutoConfig(Section, frozen=True):
    """Auto-config: a client gets its configuration from the servers, in exchange for a JWT."""

    enabled: Annotated[bool, _NO_AUTO_CONFIG] = False
    intro_token: Annotated[str, _OF_AUTO_CONFIG] = ""
    intro_token_file: Annotated[str, _OF_AUTO_CONFIG] = ""
    server_addresses: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    dns_sans: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    ip_sans: Annotated[tuple[str, ...], _OF_AUTO_CONFIG] = ()
    authorization: AutoConfigAuthorization = AutoConfigAuthorization()
