"""ACL enforcement for transactions: authorizes operations and filters results.

One denied operation fails the whole transaction. Unreadable results are omitted.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

from lictor.prefixes import common_prefix
from lictor.registry.errors import PermissionDenied
from lictor.registry.limits.budget import batches
from lictor.registry.model.commands.txn import (
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.responses import OperationFailed, Settled

from .authorizer import Access, Authorizer
from .check_credentials import may_see, without_credentials
from .permissions import require, require_all, require_any

KEY_ACCESS: Final[dict[str, Access]] = {"check-index": "read", "check-session": "read"}
"""The access that KV check verbs need. Reads are filtered; all other verbs need ``write``."""


def denied[S](steps: Sequence[S], authorize: Callable[[S], None]) -> Settled | None:
    """The failed result if ``authorize`` denies any operation, otherwise ``None``."""
    errors = []
    for at, step in enumerate(steps):
        try:
            authorize(step)
        except PermissionDenied as error:
            errors.append(OperationFailed(op_index=at, what=str(error)))
    return Settled(results=None, errors=tuple(errors)) if errors else None


def require_key(authorizer: Authorizer, step: KeyOperation) -> None:
    """Authorize a KV operation.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    if step.verb == "delete-tree":
        require_all(authorizer, "key", step.key, "write")
    elif step.verb == "get":
        require_any(authorizer, "read", "key")  # it fails where the key does not exist
    elif step.verb != "get-tree":
        require(authorizer, "key", step.key, KEY_ACCESS.get(step.verb, "write"))


def allows_folder_of(authorizer: Authorizer, keys: Sequence[str], access: Access) -> bool:
    """Whether ``access`` is allowed to all below the common prefix of ``keys``, and so to each."""
    return authorizer.allows_all("key", common_prefix(min(keys), max(keys)), access)


def require_reading(authorizer: Authorizer, step: Operation) -> None:
    """Authorize a read-only operation. Its results are filtered afterwards.

    Raises:
        PermissionDenied: ``authorizer`` can read no resource of its type.
    """
    if isinstance(step, KeyOperation):
        require_key(authorizer, step)
    elif isinstance(step, NodeOperation):
        require_any(authorizer, "read", "node")
    elif isinstance(step, ServiceOperation):
        require_any(authorizer, "read", "service")
    else:
        require_any(authorizer, "read", "node", "service")


def visible_records(
    authorizer: Authorizer, found: Iterable[dict[str, Any]]
) -> tuple[dict[str, Any], ...]:
    """Filter a transaction's results, each a record keyed by its kind, by ``authorizer``."""
    visible: list[dict[str, Any]] = []
    for some in batches(found):
        keys = [one["KV"].key for one in some if "KV" in one]
        if len(keys) == len(some) and allows_folder_of(authorizer, keys, "read"):
            visible += some
        else:
            visible += (
                _shown(authorizer, one) for one in some if _may_see(authorizer, *one.items())
            )
    return tuple(visible)


def _shown(authorizer: Authorizer, found: dict[str, Any]) -> dict[str, Any]:
    if "Check" not in found:
        return found
    return {"Check": without_credentials(found["Check"], partial(may_see, authorizer))}


def _may_see(authorizer: Authorizer, found: tuple[str, Any]) -> bool:
    kind, record = found
    if kind == "KV":
        return authorizer.allows("key", record.key, "read")
    if kind == "Node":
        return authorizer.allows("node", record.name, "read")
    if kind == "Service":
        return authorizer.allows("service", record.name, "read")
    if record.service_name:
        return authorizer.allows("service", record.service_name, "read")
    return authorizer.allows("node", record.node, "read")
