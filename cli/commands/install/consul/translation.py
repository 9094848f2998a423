"""Turns Consul's unit and flags into Lictor's. Sans-IO."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

MAX_JOIN_ADDRESSES: Final = 10

_DEPENDENCY: Final = re.compile(r"(After|Before|Wants|Requires|RequiresMountsFor)\s*=")
_LIFECYCLE: Final = re.compile(
    r"(Exec(?!Paths)|Type|PIDFile|Notify|Restart|Kill|Send|Timeout|Success|Watchdog|StartLimit"
    r"|RemainAfterExit|Standard(Output|Error)|(State|Runtime)DirectoryMode|StateDirectory)\w*\s*="
)
"""The settings of Consul's unit that are dropped, because Lictor's unit has its own."""
_HOOK: Final = re.compile(r"Exec(Condition|StartPre|StartPost|StopPost)\s*=\s*\S")
_PREPARATION: Final = re.compile(r"ExecStartPre\s*=(?!\s*([-@:+!]*|\S*/)consul(\s|$))")
"""An ``ExecStartPre`` that carries over, because it may create a folder or fetch a secret.

One that runs ``consul`` is dropped, since that program may be uninstalled.
"""


def sections(unit: str) -> dict[str, list[str]]:
    """The settings in the output of ``systemctl cat``, by section."""
    found: dict[str, list[str]] = {"Unit": [], "Service": []}
    lines = (it.strip() for it in unit.splitlines() if not it.lstrip().startswith(("#", ";")))
    current: list[str] = []
    for line in "\n".join(lines).replace("\\\n", " ").splitlines():
        if line.startswith("["):
            current = found.setdefault(line.strip("[]"), [])
        elif line:
            current.append(line)
    return found


def dependencies(unit: Mapping[str, list[str]]) -> tuple[str, ...]:
    """The lines of ``[Unit]`` that carry over."""
    return tuple(filter(_DEPENDENCY.match, unit["Unit"]))


def environment(unit: Mapping[str, list[str]]) -> tuple[str, ...]:
    """The lines of ``[Service]`` that carry over, so that script checks run as they did."""
    return tuple(it for it in unit["Service"] if _PREPARATION.match(it) or not _LIFECYCLE.match(it))


def hooks(unit: Mapping[str, list[str]]) -> list[str]:
    """The names of the settings with commands that no longer run."""
    dropped = (it for it in unit["Service"] if _HOOK.match(it) and not _PREPARATION.match(it))
    return sorted({line.partition("=")[0] for line in dropped})


def license_variables(variables: Mapping[str, str], setting: str, folder: Path) -> dict[str, str]:
    """Consul's licence, for a run without its files. ``setting`` is its ``license_path``."""
    if text := variables.get("CONSUL_LICENSE"):
        return {"CONSUL_LICENSE": text}
    path = variables.get("CONSUL_LICENSE_PATH") or setting
    return {"CONSUL_LICENSE_PATH": str(folder / path)} if path else {}


def hcl(settings: Mapping[str, Any]) -> str:
    """The file with ``settings``, which are keyed by their dotted paths."""
    lines = []
    for path, value in settings.items():
        *blocks, name = path.split(".")
        opening = "".join(f"{block} {{ " for block in blocks)
        lines.append(f"{opening}{name} = {quoted(value)}{' }' * len(blocks)}\n")
    return "".join(lines)


def quoted(value: object) -> str:
    """``value`` in HCL."""
    if isinstance(value, dict):
        return "{ " + " ".join(f"{quoted(k)} = {quoted(v)}" for k, v in value.items()) + " }"
    return json.dumps(value, ensure_ascii=False)


def known_members(gossip_log: str, node: str) -> list[str]:
    """The gossip addresses of the other agents that Consul has met, the latest first."""
    members = re.findall(r"^alive: (.+) (\S+)$", gossip_log, re.MULTILINE)
    others = dict.fromkeys(address for name, address in reversed(members) if name != node)
    return list(others)[:MAX_JOIN_ADDRESSES]
