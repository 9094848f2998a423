"""Parses the ``provider=...`` entries of ``retry_join``.

The syntax and the keys are those of Consul's cloud auto-join. An entry may hold credentials, so no
message shows a value.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from lictor.registry.errors import InvalidConfig


class Provider(NamedTuple):
    """What a provider accepts and needs."""

    module: str
    """The library that the extra of the provider's name installs."""
    keys: Mapping[str, tuple[str, ...]]
    """Its keys, each with its allowed values; none for any."""
    required: tuple[str, ...] = ()


PROVIDERS: Final = {
    "aws": Provider(
        "boto3",
        {
            **dict.fromkeys(("region", "tag_key", "tag_value", "endpoint"), ()),
            **dict.fromkeys(("access_key_id", "secret_access_key", "session_token"), ()),
            **dict.fromkeys(("ecs_cluster", "ecs_family"), ()),
            "addr_type": ("private_v4", "public_v4", "public_v6"),
            "service": ("ec2", "ecs"),
        },
        required=("tag_key", "tag_value"),
    ),
    "k8s": Provider(
        "kubernetes",
        {
            **dict.fromkeys(("kubeconfig", "namespace", "label_selector", "field_selector"), ()),
            "host_network": ("true", "false"),
        },
    ),
}

_PAIR: Final = re.compile(r'\s*(\w+)\s*=\s*(?:"((?:\\.|[^"\\])*)"|([^\s"]+))(?:\s+|$)')


@dataclass(frozen=True)
class CloudQuery:
    """A query for the addresses of servers."""

    provider: str
    arguments: Mapping[str, str] = field(repr=False)


def parse_query(text: str) -> CloudQuery | None:
    """The query in an entry of ``retry_join``; ``None`` if it is an address.

    Raises:
        InvalidConfig: it is malformed, or its provider is not built.
    """
    if "=" not in text:
        return None
    arguments = _pairs(text)
    name = arguments.pop("provider", "")
    provider = PROVIDERS.get(name)
    if provider is None:
        raise InvalidConfig(
            f"cloud auto-join (provider={name}) is not built; only aws and k8s are. "
            "List the addresses, or a DNS name that resolves to them."
        )
    for key, value in arguments.items():
        if key not in provider.keys:
            raise InvalidConfig(f'provider={name} has no key "{key}"')
        if (allowed := provider.keys[key]) and value not in allowed:
            raise InvalidConfig(f"provider={name}: {key} must be one of {', '.join(allowed)}")
    if missing := [key for key in provider.required if not arguments.get(key)]:
        raise InvalidConfig(f"provider={name} needs {' and '.join(missing)}")
    if arguments.get("service") == "ecs" and arguments.get("addr_type", "").startswith("public"):
        raise InvalidConfig("provider=aws: with service=ecs, addr_type must be private_v4")
    return CloudQuery(name, arguments)


def _pairs(text: str) -> dict[str, str]:
    found: dict[str, str] = {}
    at = 0
    while at < len(text):
        pair = _PAIR.match(text, at)
        if pair is None:
            raise InvalidConfig(f"cloud auto-join: expected key=value at character {at + 1}")
        key, quoted, bare = pair.groups()
        if key in found:
            raise InvalidConfig(f'cloud auto-join: the key "{key}" is given twice')
        found[key] = bare or re.sub(r"\\(.)", r"\1", quoted)
        at = pair.end()
    return found
