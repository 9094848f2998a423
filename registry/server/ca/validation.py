"""Validates a CA configuration for its provider."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.ca import authority as rules
from lictor.registry.errors import Refused
from lictor.registry.model.records import CAConfiguration, CARoot

from .config import CONSUL, UNSUPPORTED_PROVIDERS, VAULT, ProviderConfig, plain, read
from .vault_config import own_token_file, read_vault

OWN_KEY: Final = frozenset({"privatekey", "rootcert"})
"""The settings with an operator's own key and certificate, as :func:`plain` spells them."""


def checked(provider: str, config: Mapping[str, Any] | None) -> ProviderConfig:
    """Parse and validate ``config``.

    Raises:
        Refused: it is invalid or unsupported.
    """
    if reason := UNSUPPORTED_PROVIDERS.get(provider):
        raise Refused(f"invalid CA configuration: {reason}")
    if provider == VAULT:
        read_vault(config)
    elif provider != CONSUL:
        raise Refused(f'Provider is "{provider}"; use consul or vault')
    given = read(config)
    try:
        settings_of(given).check(any_lifetime=given.skip_validate)
    except rules.BadSettings as error:
        raise Refused(f"invalid CA configuration: {error}") from error
    return given


def check_credential_files(desired: Mapping[str, Any] | None, own: Mapping[str, Any]) -> None:
    """Refuse credentials in files unless the server's ``own`` settings send them to that address.

    Otherwise a caller of the API could have any of the server's files sent anywhere.
    """
    vault = read_vault(desired)
    if vault.token_file and vault.token_file != own_token_file(vault, own):
        raise Refused(
            "invalid CA configuration: TokenFile needs the same Address and token_file in "
            "connect.ca_config of the servers"
        )
    if vault.login is None or not vault.login.files:
        return
    try:
        allowed = read_vault(own)
    except Refused:
        pass
    else:
        if allowed.login and (allowed.address, allowed.login.files) == (
            vault.address,
            vault.login.files,
        ):
            return
    raise Refused(
        "invalid CA configuration: an auth method that reads files needs the same Address and "
        "files in connect.ca_config of the servers"
    )


def settings_of(given: ProviderConfig) -> rules.Settings:
    """``given`` as the settings of the pure CA rules."""
    return rules.Settings(
        leaf_ttl=given.leaf_ttl,
        intermediate_ttl=given.intermediate_ttl,
        root_ttl=given.root_ttl,
        csr_max_per_second=given.csr_max_per_second,
        csr_max_concurrent=given.csr_max_concurrent,
        key_type=given.key_type,
        key_bits=given.key_bits,
        private_key=given.private_key,
        root_certificate=given.root_certificate,
    )


def root_identity(given: ProviderConfig) -> tuple[str, str, str, int]:
    """The settings whose change requires a new root."""
    if given.private_key:
        return given.private_key, given.root_certificate, "", 0
    return "", "", given.key_type, given.key_bits


def with_current_key(
    desired: CAConfiguration, current: CAConfiguration, root: CARoot | None
) -> CAConfiguration:
    """``desired`` with the key's settings that it omits, so that an omission rotates no root.

    An operator's own key stays until ``desired`` names another, an empty one, or a type or size
    that the active ``root`` does not have.

    Raises:
        Refused: a value of ``desired`` is invalid.
    """
    given, present = read(desired.config), read(current.config)
    if desired.provider != current.provider or root_identity(given) == root_identity(present):
        return desired
    named = {plain(key) for key, value in (desired.config or {}).items() if value is not None}
    names_type, names_bits = "privatekeytype" in named, "privatekeybits" in named
    kept = {"privatekeytype"}
    if not names_type or given.key_type == present.key_type:
        kept.add("privatekeybits")
    asks_for_other_key = root is not None and (
        (names_type and given.key_type != root.private_key_type)
        or (names_bits and given.key_bits != root.private_key_bits)
    )
    if not asks_for_other_key and named.isdisjoint(OWN_KEY):
        kept |= OWN_KEY
    inherited = {
        key: value for key, value in (current.config or {}).items() if plain(key) in kept - named
    }
    return replace(desired, config=(desired.config or {}) | inherited) if inherited else desired


def root_settings(config: Mapping[str, Any] | None) -> list[str]:
    """The keys of ``config`` that set the root or the trust domain, which a secondary cannot."""
    names = ("privatekey", "rootcert", "clusterid")
    return sorted(key for key, value in (config or {}).items() if value and plain(key) in names)


def without_root_settings(desired: CAConfiguration) -> CAConfiguration:
    """``desired`` without its :func:`root_settings`."""
    ignored = root_settings(desired.config)
    config = {key: it for key, it in (desired.config or {}).items() if key not in ignored}
    return replace(desired, config=config)


def state_for_tests(desired: CAConfiguration) -> dict[str, str] | None:
    """The provider state that the ``test_state`` setting gives.

    Source: observed on Consul 1.8, whose own client is tested with it.
    """
    state_setting = (desired.config or {}).get("test_state")
    if not isinstance(state_setting, dict):
        return None
    return {name: value for name, value in state_setting.items() if isinstance(value, str)}
