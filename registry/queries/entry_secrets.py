"""The secrets in a config entry, and who may read those that it no longer has.

A token that reads an entry today may be younger than a secret that was removed from it.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Container
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import InlineCertificate
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.compat.encoding import units_of
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.limits.budget import spend
from lictor.registry.model.records import AnyConfigEntry

from .acl_filter import HIDDEN

_PEM_KEY: Final = "PRIVATE KEY-----"
_WORDS: Final = "authorization|cookie|token|secret|passw|credential|(?:api|access|private).?key"
_CREDENTIAL_NAME: Final = re.compile(rf"{_WORDS}|(?<![a-z])(?:auth|key)$", re.IGNORECASE)
"""Of a header, a query parameter, or a member of a free-form object."""
_HOLDS_CREDENTIAL: Final = re.compile(
    rf'{_PEM_KEY}|://[^/@\s]{{1,512}}@|\bbearer \S|(?:{_WORDS})[\w-]{{0,32}}["=]',
    re.IGNORECASE,
)
"""PEM, a URL with a user or a token, or JSON for Envoy."""
_PRIVATE_JWK: Final = re.compile(rb'"[dk]"\s*:')
_COMPARED: Final = frozenset({"value", "exact", "prefix", "suffix", "contains", "regex"})
"""The fields that hold the value of the header or parameter in the field ``name``."""


def past_entry[T](entry: T, live: AnyConfigEntry | None, reader: Authorizer) -> T:
    """A past ``entry`` without the secrets that ``live`` lacks and ``reader`` may not have.

    Keys need ``acl:write``, as the secrets of tokens do; an entry with a hidden key is invalid.
    Other credentials need write on the entry, so that no rollback can store a placeholder.
    """
    if reader.allows("acl", "", "write"):
        return entry
    current = secrets_in(live)
    shown: T = _mapped(entry, _hider(current), is_secret=False, keys_only=_writes(reader, entry))
    return shown


def secrets_in(entry: AnyConfigEntry | None) -> set[str]:
    """The values in ``entry`` that are keys or other credentials."""
    found: set[str] = set()

    def note(text: str) -> str:
        found.add(text)
        return text

    _mapped(entry, note, is_secret=False, keys_only=False)
    return found


def _hider(current: Container[str]) -> Callable[[str], str]:
    return lambda text: text if text in current else HIDDEN


def _writes(reader: Authorizer, entry: Any) -> bool:
    resource = KINDS[str(entry.__struct_config__.tag)].write
    return reader.allows(resource, "" if resource == "mesh" else entry.name, "write")


def _mapped(value: Any, change: Callable[[str], str], *, is_secret: bool, keys_only: bool) -> Any:
    """``value`` with ``change`` applied to each secret in it."""
    spend(1 + units_of(len(value)) if isinstance(value, str) else 1)

    def inner(item: Any, *, secret: bool = False) -> Any:
        return _mapped(item, change, is_secret=is_secret or secret, keys_only=keys_only)

    if isinstance(value, str):
        is_credential = not keys_only and (is_secret or _HOLDS_CREDENTIAL.search(value))
        return change(value) if value and is_credential else value
    if isinstance(value, tuple | list):
        return type(value)(map(inner, value))
    if isinstance(value, dict):
        return {name: inner(item, secret=_is_credential(name)) for name, item in value.items()}
    if not isinstance(value, msgspec.Struct):
        return value
    is_secret = False  # it was found by the name of a subset or a service, such as "auth"
    compared = _COMPARED if _is_credential(getattr(value, "name", "")) else ()
    fields = {
        field: change(item) if _is_key(value, field) else inner(item, secret=field in compared)
        for field, item in msgspec.structs.asdict(value).items()
    }
    return replace(value, **fields)


def _is_credential(name: object) -> bool:
    return isinstance(name, str) and _CREDENTIAL_NAME.search(name) is not None


def _is_key(struct: Any, field: str) -> bool:
    if isinstance(struct, InlineCertificate):  # a chain may have a key among its certificates
        return field == "private_key" or (field == "certificate" and _PEM_KEY in struct.certificate)
    if field != "jwks":
        return False
    try:
        return _PRIVATE_JWK.search(b64decode(struct.jwks)) is not None
    except ValueError:
        return True
