"""The remarks on a change of intentions: the calls that it changes, and where it cannot. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal

from lictor.connect.discovery import support
from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.discovery.config_entries import INTENTIONS, WILDCARD
from lictor.connect.intentions import plan_text
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.intentions.plan import Plan
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.plurals import counted
from lictor.registry.limits.budget import metered
from lictor.registry.model.operator.mesh import ListProxies, Proxies
from lictor.registry.model.questions.catalog import ServiceChecks, ServiceHealth
from lictor.registry.model.records import ServiceIntentions
from lictor.remarks import Remark

from .draft import Draft
from .facts import Facts

MAX_REMARKS: Final = 20
"""The remarks of one sort, such as those on the pairs of services whose calls would break."""


def remarks_on_calls(plan: Plan, *, may_deny: bool) -> list[Remark]:
    """A remark for each pair of services in ``plan``, and for each unknown name."""
    changes = plan.calls
    broken = plan_text.by_pair(it for it in metered(changes) if plan_text.breaks(it))
    opened = plan_text.by_pair(it for it in metered(changes) if not plan_text.breaks(it))
    notes = [plan_text.unknown_name(name) for name in plan.unknown_added[:MAX_REMARKS]]
    if may_deny:
        notes += (f"the check may miss calls: {why}" for why in plan.unseen[:MAX_REMARKS])
    return [
        *_on_pairs("warning", broken, "denies"),
        *_on_pairs("note", opened, "allows"),
        *(Remark(level="note", text=text) for text in notes),
    ]


def _on_pairs(level: Literal["warning", "note"], lines: Sequence[str], verb: str) -> list[Remark]:
    texts = [f"this change {line}" for line in lines[:MAX_REMARKS]]
    if rest := len(lines[MAX_REMARKS:]):
        texts.append(f"it also {verb} calls of {counted(rest, 'more pair')}")
    return [Remark(level=level, text=text) for text in texts]


def may_deny(stored: Iterable[ServiceIntentions], drafted: dict[str, ServiceIntentions]) -> bool:
    """Whether ``drafted``, by lower-case destination, does more than add or keep allows."""
    before = {it.name.lower(): it for it in metered(stored) if not it.namespace}
    for name, entry in drafted.items():
        old = before.get(name)
        was, will = _rules(old), _rules(entry)
        if entry.jwt != (old.jwt if old else None):
            return True
        for source in was.keys() | will.keys():
            if was.get(source) != will.get(source) != ("allow", None):
                return True
    return False


def _rules(entry: ServiceIntentions | None) -> dict[str, tuple[str, object]]:
    """The action and the permissions of each source."""
    return {it.name: (it.action, it.permissions) for it in metered(entry.sources if entry else ())}


def check_enforcement(draft: Draft, facts: Facts) -> list[Remark]:
    """The warnings of the ports and connections that the new intentions would not close."""
    before, after = draft.sides(facts)
    names = [name for kind, name in draft.changes if kind == INTENTIONS]
    remarks = [Remark(level="warning", text=it) for it in [*_gaps(names, facts)][:MAX_REMARKS]]
    for name in names:
        entry = after.get(INTENTIONS, name)
        is_new_deny = _denied(entry) - _denied(before.get(INTENTIONS, name))
        if is_new_deny and _has_envoy(entry.name, facts):
            remarks += (
                Remark(level="warning", text=text, item=f"{INTENTIONS}/{name}")
                for text in support.surviving_streams(entry.name, protocol_of(after, entry.name))
            )
    return remarks


def _denied(entry: ServiceIntentions | None) -> set[str]:
    return {source for source, (action, _) in _rules(entry).items() if action == "deny"}


def _has_envoy(service: str, facts: Facts) -> bool:
    running: Proxies | None = facts.visible(ListProxies())
    proxies = metered(running.proxies if running else ())
    envoys = {proxy.service for proxy in proxies if proxy.data_plane == "envoy"}
    if not envoys or service in {WILDCARD, *envoys}:
        return bool(envoys)
    # a terminating gateway reports under its own name
    in_front = facts.visible(ServiceHealth(service, connect=True)) or ()
    return any(instance.service.name in envoys for instance in metered(in_front))


def _gaps(services: Iterable[str], facts: Facts) -> Iterator[str]:
    """Where a Docker mesh does not enforce the intentions of the lower-case ``services``."""
    names = {*services, ALL}
    for check in metered(facts.visible(ServiceChecks(DOCKER_MESH_SERVICE)) or ()):
        if check.status == "critical":
            cause = "the Docker sync does not report, so they may be open"
            yield f"{Gap(SYNC, ALL, cause).reason} ({check.node})"
            continue
        for gap in filter(None, map(Gap.parse, metered(check.notes.splitlines()))):
            if WILDCARD in names or gap.service.lower() in names:
                yield f"{gap.reason} ({gap.subject} on {check.node})"
