"""Deletes the tokens of pods that ended without logging out, as after the failure of a node."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.sync.pods.names import AUTH_METHOD, UID_META

LEEWAY: Final = 60.0
"""Seconds after a pod's ``deletionTimestamp`` from which the pod counts as gone.

From then on, Kubernetes also rejects the pod's service account tokens.
"""


def delete_orphaned_tokens(cluster: HTTPClient, list_pods: Callable[[], list[Any]]) -> None:
    """Delete the ACL token of each pod that is gone.

    Raises AgentError, or the errors of ``list_pods``.
    """
    # the tokens first: the later list then has the pod of each, unless that pod has ended
    tokens = cluster.get("/v1/acl/tokens", {"authmethod": AUTH_METHOD}).value()
    alive = {it["uid"] for it in list_pods() if not _is_overdue(it.get("deletionTimestamp"))}
    for token in tokens:
        if (uid := _pod_of(token["Description"])) and uid not in alive:
            with suppress(NotFound):  # the pod has logged out since the list
                cluster.delete(f"/v1/acl/token/{token['AccessorID']}")


def _is_overdue(deletion: str | None) -> bool:
    return deletion is not None and datetime.fromisoformat(deletion).timestamp() + LEEWAY < time()


def _pod_of(description: str) -> str:
    """Read the pod's UID from a token's description; empty if the token is not a pod's."""
    try:
        return str(json.loads(description.partition(": ")[2])[UID_META])
    except ValueError, LookupError, TypeError:
        return ""
