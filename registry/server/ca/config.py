"""Parses the CA provider configuration that clients write.

Keys match in any letter case and with or without underscores. Error texts are Consul 1.8.7's, and
so is the leniency: numbers may be strings, a bare number is nanoseconds, unknown keys are kept.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, override

import msgspec

from lictor.registry.compat.durations import InvalidDuration, parse_ns
from lictor.registry.compat.error_text import problem_list
from lictor.registry.compat.mapstructure import as_flag
from lictor.registry.errors import Refused

NANOSECONDS: Final = 1e9
CONSUL: Final = "consul"
"""The built-in provider."""
VAULT: Final = "vault"

UNSUPPORTED_PROVIDERS: Final = {
    "aws-pca": "AWS PCA is not part of this build; use the built-in provider",
}
"""Consul's other providers, each with the error that rejects it."""

DEFAULTS: Final[dict[str, Any]] = {
    "IntermediateCertTTL": "8760h",
    "LeafCertTTL": "72h",
    "RootCertTTL": "87600h",
}
"""The configuration of a new cluster."""

NAMES: Final = (
    "LeafCertTTL", "IntermediateCertTTL", "RootCertTTL", "RotationPeriod", "CSRMaxPerSecond",
    "CSRMaxConcurrent", "PrivateKeyType", "PrivateKeyBits", "PrivateKey", "RootCert",
    "SkipValidate", "ClusterID",
    "Address", "Token", "TokenFile", "Namespace", "AuthMethod", "RootPKIPath", "RootPKINamespace",
    "IntermediatePKIPath", "IntermediatePKINamespace", "CAFile", "CAPath", "CertFile", "KeyFile",
    "TLSServerName", "TLSSkipVerify",
)  # fmt: skip
"""Every key, as Consul spells it."""

_BY_PLAIN: Final = {name.lower(): name for name in NAMES}


class ProviderConfig(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed CA configuration. Durations are in seconds."""

    leaf_ttl: float = 72 * 3600.0
    intermediate_ttl: float = 8760 * 3600.0
    root_ttl: float = 0.0
    """0 means ten calendar years."""
    csr_max_per_second: float = 50.0
    csr_max_concurrent: int = 0
    key_type: str = "ec"
    key_bits: int = 256
    private_key: str = ""
    root_certificate: str = ""
    cluster_id: str = ""
    skip_validate: bool = False
    """Whether to allow arbitrarily short lifetimes, as for testing a rotation."""
    rotation: float = 0.0
    """Accepted and ignored, as in Consul."""

    @override
    def __repr__(self) -> str:
        return "ProviderConfig(...)"


def spelled(config: Mapping[str, Any]) -> dict[str, Any]:
    """``config`` with every known key as Consul spells it."""
    return {_known(key) or key: value for key, value in config.items()}


def read(config: Mapping[str, Any] | None) -> ProviderConfig:
    """Parse ``config``.

    Raises:
        Refused: lists every invalid value.
    """
    found: dict[str, Any] = {}
    problems: list[str] = []
    for key, value in (config or {}).items():
        name = _known(key)
        if name is None or name not in _READERS or value is None:
            continue
        field, reader = _READERS[name]
        try:
            found[field] = reader(value)
        except InvalidDuration as error:
            problems.append(f"'{name}': {error}")
        except ValueError, TypeError:
            problems.append(f"'{name}' must be {_EXPECTED[reader]}")
    if problems:
        listed = problem_list(problems)
        raise Refused(f"invalid CA configuration: {listed}")
    return ProviderConfig(**found)


def plain(key: str) -> str:
    """``key`` without capitals and underscores, the form in which keys are compared."""
    return key.replace("_", "").lower()


def _known(key: str) -> str | None:
    return _BY_PLAIN.get(plain(key))


def _seconds(value: Any) -> float:
    if isinstance(value, str):
        return parse_ns(value) / NANOSECONDS
    if isinstance(value, int | float):  # true is one nanosecond, as in Consul
        fits = -(2**63) <= value < 2**63
        return (value if fits else -(2**63)) / NANOSECONDS  # Go's overflow on most machines
    raise TypeError


def _whole(value: Any) -> int:
    return int(value) if isinstance(value, str | int | float) else _refuse()


def _number(value: Any) -> float:
    return float(value) if isinstance(value, str | int | float) else _refuse()


def _flag(value: Any) -> bool:
    if isinstance(value, str):
        return as_flag(value)
    return bool(value) if isinstance(value, int | float) else _refuse()


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return str(int(value))
    return str(value) if isinstance(value, str | int | float) else _refuse()


def _refuse() -> Any:
    raise TypeError


_READERS: Final[dict[str, tuple[str, Callable[[Any], Any]]]] = {
    "LeafCertTTL": ("leaf_ttl", _seconds),
    "IntermediateCertTTL": ("intermediate_ttl", _seconds),
    "RootCertTTL": ("root_ttl", _seconds),
    "RotationPeriod": ("rotation", _seconds),
    "CSRMaxPerSecond": ("csr_max_per_second", _number),
    "CSRMaxConcurrent": ("csr_max_concurrent", _whole),
    "PrivateKeyType": ("key_type", _text),
    "PrivateKeyBits": ("key_bits", _whole),
    "PrivateKey": ("private_key", _text),
    "RootCert": ("root_certificate", _text),
    "ClusterID": ("cluster_id", _text),
    "SkipValidate": ("skip_validate", _flag),
}


_EXPECTED: Final[dict[Callable[[Any], Any], str]] = {
    _seconds: "a duration",
    _whole: "an integer",
    _number: "a number",
    _flag: "a boolean",
    _text: "a string",
}
