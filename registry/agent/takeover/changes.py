"""What differs between the data directories of a host's two agents. Pure."""

from __future__ import annotations

from typing import Literal, NamedTuple

from msgspec.structs import replace

from .files import AgentFiles


class Change(NamedTuple):
    """One difference. It never has a secret."""

    kind: str
    """``service``, ``check``, ``service maintenance``, ``node maintenance`` or ``token``."""
    id: str
    change: Literal["added", "changed", "removed"]


def changes(before: AgentFiles, after: AgentFiles) -> list[Change]:
    """The differences, sorted. The health of checks is not compared."""
    old, new = _entries(before), _entries(after)
    if after.is_enrolled and "agent" not in after.tokens:
        old.pop(("token", "agent"), None)  # it was not copied, and Consul's agent still needs it
    return [
        Change(*key, "added" if key not in old else "changed" if key in new else "removed")
        for key in sorted(old.keys() | new.keys())
        if old.get(key) != new.get(key)
    ]


def _entries(files: AgentFiles) -> dict[tuple[str, str], object]:
    found: dict[tuple[str, str], object] = {}
    for name, secret in files.tokens.items():
        found["token", name] = secret
    for service_id, service in files.services.items():
        found["service", service_id] = service
    for check_id, stored in files.checks.items():
        rules, service_id = stored.chk_type, stored.check.service_id
        if rules is None:
            found[f"{'service' if service_id else 'node'} maintenance", service_id] = True
            continue
        # The two agents store the same definition differently in these fields.
        rules = replace(
            rules,
            args=rules.args or rules.script_args,
            script_args=None,
            h2ping_use_tls=bool(rules.h2ping) and rules.h2ping_use_tls,
        )
        found["check", check_id] = (service_id, rules, stored.token)
    return found
