"""Names the services whose traffic a change of protocols would break. Pure."""

from __future__ import annotations

from lictor.connect.discovery.compiler import declared_protocol
from lictor.connect.traffic.protocols import HTTP_VERSIONS, change_warning
from lictor.registry.limits.budget import metered
from lictor.registry.model.operator.mesh import ReadTraffic, Traffic
from lictor.remarks import Remark

from .draft import PROXY_DEFAULTS, SERVICE_DEFAULTS, Draft, Entries
from .facts import Facts


def check_protocols(draft: Draft, facts: Facts) -> list[Remark]:
    """The warnings for ``draft``. The traffic is read only if an HTTP protocol is new."""
    before, after = draft.sides(facts)
    names = {name for kind, name in metered(draft.changes) if kind == SERVICE_DEFAULTS}
    changed = {name for name in names if _is_new(_declared(before, name), _declared(after, name))}
    shared = (declared_protocol(None, side.proxy_defaults()) for side in (before, after))
    changes_all = draft.has(PROXY_DEFAULTS) and _is_new(*shared)
    if facts.missing or not (changed or changes_all):
        return []
    traffic: Traffic | None = facts.get(ReadTraffic())
    warnings = (
        change_warning(status, _declared(after, status.service))
        for status in metered(traffic.protocols if traffic else ())
        if changes_all or status.service.lower() in changed
    )
    return [Remark(level="warning", text=text) for text in warnings if text]


def _declared(entries: Entries, service: str) -> str:
    return declared_protocol(entries.defaults(service), entries.proxy_defaults())


def _is_new(old: str, new: str) -> bool:
    return new in HTTP_VERSIONS and new != old
