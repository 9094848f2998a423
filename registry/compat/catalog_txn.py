"""Plans requests to ``/v1/txn`` for the programs that keep a copy of something in a catalog."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias

import msgspec

Operation: TypeAlias = dict[str, Any]

MAX_BYTES: Final = 256 << 10
"""Half of the default ``txn_max_req_len``."""


def batches[T](
    changes: Iterable[T], operations_of: Callable[[T], Sequence[object]], max_operations: int
) -> Iterator[list[T]]:
    """``changes`` in order, in groups that fit a transaction. No change is split."""
    batch: list[T] = []
    count = size = 0
    for change in changes:
        operations = operations_of(change)
        length = len(msgspec.json.encode(operations))
        if batch and (count + len(operations) > max_operations or size + length > MAX_BYTES):
            yield batch
            batch, count, size = [], 0, 0
        batch.append(change)
        count, size = count + len(operations), size + length
    if batch:
        yield batch


def service_deletion(node: str, id_: str, name: str, index: int) -> Operation:
    """Delete an instance with its checks, if it was last changed at ``index``."""
    service = {"ID": id_, "Service": name, "ModifyIndex": index}
    return {"Service": {"Verb": "delete-cas", "Node": node, "Service": service}}


def check_deletion(node: str, id_: str, index: int) -> Operation:
    """Delete a check, if it was last changed at ``index``."""
    check = {"Node": node, "CheckID": id_, "ModifyIndex": index}
    return {"Check": {"Verb": "delete-cas", "Check": check}}
