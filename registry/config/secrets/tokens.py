"""The ACL tokens in a configuration: the agent's own, and those of services, checks and watches."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from copy import deepcopy
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec.structs import asdict, replace

from lictor.registry.config import definitions
from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.keys import fields
from lictor.registry.config.legacy import lookup
from lictor.registry.config.security import ACLTokens

from .files import file_settings

_OWN: Final = tuple(
    each.name
    for each in fields(ACLTokens)
    if each.key and each.key.reload and not each.name.endswith("_file")
)


class Holder(NamedTuple):
    """What a token is for. ``name`` may hold a secret if ``kind`` is ``watch``."""

    kind: str
    name: str


FileTokens: TypeAlias = dict[Holder, str]


def tokens_in(settings: dict[str, Any]) -> dict[Holder, str | Path]:
    """The tokens that are set in merged and migrated ``settings``, or the paths of their files."""
    settings = deepcopy(settings)
    for setting in list(file_settings(settings)):
        path = setting.block.pop(setting.file_key)
        if path and isinstance(path, str) and not setting.block.get(setting.key):
            setting.block[setting.key] = Path(path)
    renamed = {
        **settings,
        "services": [definitions.service(each) for each in settings.get("services", ())],
        "checks": [definitions.check(each) for each in settings.get("checks", ())],
    }
    found = {holder: block.get(key) for holder, block, key in _places(renamed)}
    return {holder: each for holder, each in found.items() if each and isinstance(each, str | Path)}


def with_tokens(config: AgentConfig, tokens: FileTokens) -> AgentConfig:
    """``config`` with ``tokens`` for the holders that it has. Nothing else differs."""
    own = asdict(config.acl.tokens)
    lists = {name: deepcopy(getattr(config, name)) for name in ("services", "checks", "watches")}
    for holder, block, key in _places({"acl": {"tokens": own}, **lists}):
        if holder in tokens:
            block[key] = tokens[holder]
    return replace(config, acl=replace(config.acl, tokens=ACLTokens(**own)), **lists)


def _places(settings: Mapping[str, Any]) -> Iterator[tuple[Holder, dict[str, Any], str]]:
    """Each holder, with the block and the key of its token."""
    own = settings.get("acl", {}).get("tokens", {})
    for name in _OWN:
        yield Holder("acl.tokens", name), own, name
    for kind in ("service", "check"):
        for block in settings.get(f"{kind}s", ()):
            name = block.get("ID") or block.get("Name", "")
            yield Holder(kind, name), block, "Token"
            if (sidecar := lookup(block, "Connect.SidecarService")) is not None:
                yield Holder("sidecar", name), sidecar, "Token"
    seen: list[str] = []
    for watch in settings.get("watches", ()):  # a watch has no name but its definition
        key = next((each for each in watch if each.lower() == "token"), "token")
        seen.append(json.dumps({**watch, key: ""}, sort_keys=True))
        yield Holder("watch", f"{seen.count(seen[-1])} {seen[-1]}"), watch, key
