"""Writes the copy of one of Consul's nodes to Lictor's catalog."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from lictor.registry.compat.catalog_txn import batches
from lictor.registry.errors import InvalidRequest, Refused, TooLarge
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.migration import MirrorNode
from lictor.registry.model.records import HealthCheck, Node, NodeService

from .plan import AnyRecord, Key, Plan, key_of

MAX_RECORDS: Final = 256
"""In one command, unless a single instance has more checks."""


class _Change(NamedTuple):
    """Records that are written or removed together."""

    records: tuple[AnyRecord, ...]
    is_removal: bool = False


async def write_copy(context: Context, node: Node, plan: Plan) -> dict[Key, str]:
    """Carry out ``plan``, and return why each record that Lictor refused was refused."""
    refused: dict[Key, str] = {}
    for batch in batches(_changes(node, plan), lambda change: change.records, MAX_RECORDS):
        if not await _write(context, node, batch):
            continue
        for change in batch:
            subject = change.records[0]
            if reason := await _write(context, node, [change]):
                refused[key_of(subject)] = reason
                if subject is node or (isinstance(subject, HealthCheck) and not subject.service_id):
                    return refused  # its instances would look healthier than they are
    return refused


def _changes(node: Node, plan: Plan) -> Iterator[_Change]:
    yield _Change((node,))
    yield from (_Change((check,)) for check in plan.checks)
    yield from (_Change((each.service, *each.checks)) for each in plan.registrations)
    yield from (_Change((check,)) for check in plan.outputs)
    yield from (_Change((service,), is_removal=True) for service in plan.removed_services)
    yield from (_Change((check,), is_removal=True) for check in plan.removed_checks)


async def _write(context: Context, node: Node, batch: list[_Change]) -> str:
    """Commit ``batch``, or return the refusal."""
    written = [each for change in batch if not change.is_removal for each in change.records]
    removed = [each for change in batch if change.is_removal for each in change.records]
    command = MirrorNode(
        context.id,
        node,
        services=tuple(each for each in written if isinstance(each, NodeService)),
        checks=tuple(each for each in written if isinstance(each, HealthCheck)),
        removed_services=tuple(each.id for each in removed if isinstance(each, NodeService)),
        removed_checks=tuple(each.check_id for each in removed if isinstance(each, HealthCheck)),
    )
    try:
        await context.write(command)
    except (Refused, InvalidRequest, TooLarge) as error:
        return str(error)
    return ""
