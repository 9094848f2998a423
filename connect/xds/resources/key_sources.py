"""Where Envoy gets the keys of a JWT provider.

Envoy fetches all but inline keys in the background, and keeps the last good ones if that fails.
It would read a ``local_jwks`` file only once. So a file is fetched too, from a cluster whose Lua
filter answers with the file's content; nothing leaves the process.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Final
from urllib.parse import urlsplit

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.intentions.jwt_authn import listed_keys
from lictor.connect.intentions.jwt_config import JWKSCluster, JWTProvider, RemoteJWKS
from lictor.connect.intentions.jwt_rules import envoy_problems
from lictor.connect.proxycfg.key_sets import CACHE_DURATION, LOCAL_INTERVAL
from lictor.connect.proxycfg.settings import seconds
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.resource import CLUSTER, JSON, Definition

from . import tls
from .base import BadSetting, duration, extension
from .clusters import protocol_options, static_cluster

SYSTEM_ROOTS: Final = "/etc/ssl/certs/ca-certificates.crt"
"""For a provider without a ``TrustedCA``. Envoy would otherwise trust any server."""
NOWHERE: Final = Address(host="", port=0, path="/dev/null")
"""The endpoint of a file's cluster. Envoy needs one, and no process can listen there."""
MIN_INTERVAL: Final = 0.001
"""Seconds; Envoy rejects a shorter one."""
_CODEC: Final = extension(
    "envoy.filters.http.upstream_codec", "filters.http.upstream_codec.v3.UpstreamCodec"
)
_SCRIPT: Final = """
function envoy_on_request(handle)
  -- a provider's new filter can arrive before its new cluster, and must not get the old keys
  if handle:headers():get(":authority"):match("^[^?#]*") ~= AUTHORITY then
    handle:respond({[":status"] = "421"}, "")
  elseif FILE ~= "" then
    local file = io.open(FILE, "rb")
    local keys = file and file:read(1048576)
    if file then file:close() end
    handle:respond({[":status"] = keys and "200" or "404"}, keys or "")
  end
end
"""


def key_source(provider: JWTProvider) -> tuple[JSON, list[Definition]]:
    """The members of a ``JwtProvider`` for its keys, and what they refer to. Raises BadSetting."""
    for problem in envoy_problems(provider):
        raise BadSetting(problem)
    name, source = f"jwks_cluster_{provider.name.lower()}", provider.json_web_key_set
    if source is not None and source.remote is not None:
        return {"remote_jwks": _remote(name, source.remote)}, _server(name, source.remote)
    if source is None or source.local is None:
        raise BadSetting("it has no keys")
    if not (path := source.local.filename):
        if not _has_keys(source.local.jwks):  # Envoy would reject the filter of all providers
            raise BadSetting("its JWKS has no usable key")
        url_safe = source.local.jwks.replace("+", "-").replace("/", "_")  # as protobuf decodes it
        return {"local_jwks": {"inline_bytes": url_safe}}, []
    authority = f"{hashlib.sha256(path.encode()).hexdigest()[:16]}.invalid"
    every = duration(LOCAL_INTERVAL)
    fetch = _remote(name, RemoteJWKS(uri=f"http://{authority}/key-file"))
    fetch["cache_duration"] = fetch["async_fetch"]["failed_refetch_duration"] = every
    cluster = static_cluster(name, NOWHERE) | _options(authority, path)
    return {"remote_jwks": fetch}, [Definition(CLUSTER, cluster)]


def _has_keys(encoded: str) -> bool:
    from lictor.connect.intentions.jose import KeySet  # imported here: it loads PyJWT

    try:
        return not KeySet(listed_keys(base64.b64decode(encoded))).is_empty
    except ValueError:
        return False


def _remote(cluster: str, remote: RemoteJWKS) -> JSON:
    timeout = duration(remote.request_timeout_ms / 1000 or 5.0)
    config: JSON = {
        "http_uri": {"uri": remote.uri, "cluster": cluster, "timeout": timeout},
        "cache_duration": duration(
            max(seconds(remote.cache_duration, CACHE_DURATION), MIN_INTERVAL)
        ),
        "async_fetch": {"fast_listener": True},
    }
    if (policy := remote.retry_policy) is not None:
        config["retry_policy"] = {"num_retries": policy.num_retries}
        if (backoff := policy.retry_policy_back_off) is not None:
            base = max(seconds(backoff.base_interval, 1.0), MIN_INTERVAL)
            config["retry_policy"]["retry_back_off"] = {
                "base_interval": duration(base),
                "max_interval": duration(max(seconds(backoff.max_interval, 10 * base), base)),
            }
    return config


def _options(authority: str, path: str = "") -> JSON:
    """The members of a cluster that serves only ``authority``; with ``path``, from that file."""

    def literal(text: str) -> str:
        return '"' + "".join(f"\\{byte}" for byte in text.encode()) + '"'

    script = f"local AUTHORITY, FILE = {literal(authority)}, {literal(path)}\n{_SCRIPT}"
    code = {"inline_string": script}
    lua = extension("envoy.filters.http.lua", "filters.http.lua.v3.Lua", default_source_code=code)
    return protocol_options(
        "http",
        http_filters=[lua, _CODEC],
        common_http_protocol_options={"max_requests_per_connection": 1},  # to verify it each time
    )


def _server(name: str, remote: RemoteJWKS) -> list[Definition]:
    """The cluster of a JWKS server, and the secret with its CA file. Raises BadSetting."""
    settings = remote.jwks_cluster or JWKSCluster()
    try:
        url = urlsplit(remote.uri)
        host, port = url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
    except ValueError as error:
        raise BadSetting(f"its URI is invalid: {error}") from error
    timeout = seconds(settings.connect_timeout)
    cluster = static_cluster(name, Address(host=host, port=port), connect_timeout=timeout)
    cluster |= _options(url.netloc)
    if settings.discovery_type == "LOGICAL_DNS" and cluster["type"] == "STRICT_DNS":
        cluster["type"] = "LOGICAL_DNS"
    if url.scheme != "https":
        return [Definition(CLUSTER, cluster)]
    trusted: JSON = {"filename": SYSTEM_ROOTS}
    if (certificates := settings.tls_certificates) is not None:
        if (ca := certificates.trusted_ca) is None:
            raise BadSetting("CaCertificateProviderInstance is not supported")
        trusted = {field: getattr(ca, field) or None for field in ca.__struct_fields__}
    names, secrets = [tls.host_san(host)], []
    common: JSON = {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}}
    if path := trusted.get("filename"):
        secrets.append(tls.ca_file_secret(path))
        common |= tls.verified_by(secrets[0].name, names)
    else:
        common["validation_context"] = {
            "trusted_ca": trusted,
            "match_typed_subject_alt_names": names,
        }
    cluster["transport_socket"] = extension(
        "tls",
        "transport_sockets.tls.v3.UpstreamTlsContext",
        sni="" if is_ip(host) else host,
        common_tls_context=common,
    )
    return [*secrets, Definition(CLUSTER, cluster)]
