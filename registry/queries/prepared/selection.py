"""Selects the instances of a prepared query, with a reason for each exclusion. Pure.

Source: rules observed on Consul 1.8; the filter is a Lictor extension.
"""

from __future__ import annotations

from collections.abc import Callable

from lictor.registry.filter import HEALTH_FIELDS, compile_filter
from lictor.registry.model.prepared_query import QueryService
from lictor.registry.model.records import CRITICAL, PASSING, CheckServiceNode


def exclusion_reasons(criteria: QueryService) -> Callable[[CheckServiceNode], str]:
    """A function that gives the reason to exclude an instance, or an empty string.

    Raises:
        Refused: the query's filter is invalid.
    """
    selects = compile_filter(criteria.filter, HEALTH_FIELDS)

    def objection(instance: CheckServiceNode) -> str:
        return _exclusion_reason(criteria, instance) or (
            "" if selects(instance) else "its Filter does not hold"
        )

    return objection


def _exclusion_reason(criteria: QueryService, instance: CheckServiceNode) -> str:
    ignored = criteria.ignore_check_ids or ()
    for check in instance.checks:
        if check.check_id in ignored:
            continue
        if check.status == CRITICAL or (criteria.only_passing and check.status != PASSING):
            return f"check {check.check_id} is {check.status}"
    if not _has_meta(instance.node.meta, criteria.node_meta):
        return "its node's metadata is not what NodeMeta asks for"
    if not _has_meta(instance.service.meta, criteria.service_meta):
        return "its metadata is not what ServiceMeta asks for"
    if not _tags_match(instance.service.tags or (), criteria.tags or ()):
        return "its tags are not what Tags asks for"
    return ""


def _has_meta(pairs: dict[str, str] | None, required: dict[str, str] | None) -> bool:
    if not required:
        return True
    found = pairs or {}
    return all(found.get(key) == value for key, value in required.items())


def _tags_match(tags: tuple[str, ...], required: tuple[str, ...]) -> bool:
    """Whether ``tags`` has all of ``required`` and none of its ``!tag``, in any letter case."""
    have = {tag.lower() for tag in tags}
    return all(
        tag[1:].lower() not in have if tag.startswith("!") else tag.lower() in have
        for tag in required
    )
