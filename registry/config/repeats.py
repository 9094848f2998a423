"""Finds keys that a configuration file sets twice, where the overridden value restricted access.

The last value counts, as in Consul. A file is refused if that rule drops a restriction. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from lictor.registry.hcl.parser import Name
from lictor.registry.hcl.typed import folded

from .agent import AgentConfig
from .keys import table
from .legacy import lookup, migrate


class Repeat(NamedTuple):
    """A key that a file sets twice. ``lost`` is the value that the later value overrides."""

    parents: tuple[str, ...]
    owner: dict[str, Any]
    """The parsed block that contains ``key``, with the key's last value."""
    key: str
    lost: Any

    def as_file(self) -> dict[str, Any]:
        """Build a parsed configuration file that sets only this key, to the overridden value."""
        found = {self.key: self.lost}
        for parent in reversed(self.parents):
            found = {parent: found}
        return found


def repeats_in(value: Any, parents: tuple[str, ...] = ()) -> Iterator[Repeat]:
    """Yield each overridden value of a repeated key in a parsed file, at any depth."""
    if isinstance(value, list):
        for item in value:
            yield from repeats_in(item, parents)
    elif isinstance(value, dict):
        for key, member in value.items():
            lost = key.lost if isinstance(key, Name) else ()
            yield from (Repeat(parents, value, key, each) for each in lost)
            yield from repeats_in([*lost, member], (*parents, key))


def _turned_off(lost: Any, kept: Any) -> bool:
    return bool(lost) and not kept


def _turned_on(lost: Any, kept: Any) -> bool:
    return bool(kept) and not lost


def _allows_more(lost: str, kept: str) -> bool:
    ranks = {"deny": 0, "allow": 2}
    return bool(lost) and ranks.get(kept, 1) > ranks.get(lost, 1)


def _older_tls(lost: str, kept: str) -> bool:
    versions = [re.sub(r"\D", "", each) or "12" for each in (lost, kept)]
    return versions[1] < versions[0]


def _fewer_prefixes(lost: list[str], kept: list[str]) -> bool:
    return not all(each.startswith(tuple(kept)) for each in lost)


def _more_items(lost: Any, kept: Any) -> bool:
    """Whether the allow list ``kept`` allows more than ``lost``. An empty list allows all."""
    before, after = (
        set(each.replace(",", " ").split() if isinstance(each, str) else each)
        for each in (lost, kept)
    )
    return bool(before) and not (after and all(_is_among(each, before) for each in after))


def _is_among(item: str, allowed: set[str]) -> bool:
    try:
        inner, *outer = (ip_network(each, strict=False) for each in (item, *allowed))
    except ValueError:  # not addresses
        return item in allowed
    return any(inner[0] in each and inner[-1] in each for each in outer)


def _leaves_host(lost: str, kept: str) -> bool:
    before, after = (
        all(each.startswith(("127.", "::1", "unix://")) for each in text.split())
        for text in (lost, kept)
    )
    return bool(lost) and before and not after


def _opens_port(lost: int, kept: int) -> bool:
    return lost <= 0 < kept


def _wider_mode(lost: str, kept: str) -> bool:
    before, after = (
        int(each, 8) if re.fullmatch("[0-7]+", each) else 0o777 for each in (lost, kept)
    )
    return bool(after & ~before)


_WIDENS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    r"acl\.(enabled|enable_key_list_policy)|auto_encrypt\.tls|disable_remote_exec": _turned_off,
    r"encrypt|encrypt_file|encrypt_verify_\w+|tls\.\w+\.verify_\w+": _turned_off,
    r"enable_(local_)?script_checks|enable_debug|auto_encrypt\.allow_tls": _turned_on,
    r"disable_http_unprintable_char_filter|disable_kv_key_validation": _turned_on,
    r"acl\.(default|down)_policy|default_intention_policy": _allows_more,
    r"tls\.\w+\.tls_min_version": _older_tls,
    r"http_config\.block_endpoints|history\.exclude": _fewer_prefixes,
    r"http_config\.allow_write_http_from|serf_\w+_allowed_cidrs": _more_items,
    r"tls\.\w+\.tls_cipher_suites|ui_config\.metrics_proxy\.path_allowlist": _more_items,
    r"client_addr|addresses\.\w+": _leaves_host,
    r"ports\.(http|grpc|dns)": _opens_port,
    r"unix_sockets\.mode": _wider_mode,
}
"""For each pattern of setting names, a test whether the last value permits more than the first."""


def drops_restriction(repeat: Repeat, lost: dict[str, Any], kept: dict[str, Any]) -> bool:
    """Whether a key that is set twice loses an access restriction through its last value.

    ``lost`` has the settings with only the overridden value, and ``kept`` has the file's settings.
    """
    if folded((*repeat.parents, repeat.key)[0]) == "configentries":
        return _widens_entry(repeat)
    lost, kept = dict(lost), dict(kept)
    for settings in (lost, kept):
        migrate(settings, warn=lambda _: None)
    for setting in table(AgentConfig):
        if (before := lookup(lost, setting.path)) is None:
            continue
        inherited = re.sub(r"^tls\.\w+", "tls.defaults", setting.path)
        given = (lookup(kept, setting.path), lookup(kept, inherited), setting.default)
        after = next((each for each in given if each is not None), "")
        for pattern, widens in _WIDENS.items():
            if re.fullmatch(pattern, setting.path) and widens(before, after):
                return True
    return False


_GUARDS: Final = frozenset(
    {"jwt", "permissions", "tls", "requestnormalization", "envoyextensions", "matches", "match"}
    | {"issuer", "audiences", "jsonwebkeyset", "ratelimits", "cafile", "sni"}
)
"""The fields of config entries in which any value may restrict access."""

_STRICT: Final = (
    ("action", "deny"),
    ("mutualtlsmode", "strict"),
    ("meshdestinationsonly", True),
    ("allowenablingpermissivemutualtls", False),
)


def _widens_entry(repeat: Repeat) -> bool:
    path = tuple(map(folded, (*repeat.parents, repeat.key)))
    lost, kept = repeat.lost, repeat.owner[repeat.key]
    if isinstance(lost, list) and isinstance(kept, list):
        lost = [each for each in lost if each not in kept]
    if path[-1] in {"name", "kind"}:  # the rest of the object no longer applies to the first name
        lost = repeat.owner
    return _restricts(lost, path)


def _restricts(value: Any, path: tuple[str, ...]) -> bool:
    if isinstance(value, list):
        return any(_restricts(each, path) for each in value)
    if isinstance(value, dict):
        return any(_restricts(each, (*path, folded(key))) for key, each in value.items())
    if "meta" in path or (path[-1], value) == ("action", "allow"):
        return False
    return (path[-1], value) in _STRICT or not _GUARDS.isdisjoint(path)
