"""Reads the keys of ``-env-prefix``: all of them, or none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from lictor import phrases
from lictor.client.core.kv import Entries, read_key, read_whole_prefix
from lictor.client.core.requests import fetch, get
from lictor.client.core.steps import Ask, Request, Steps
from lictor.client.errors import PermissionDenied, parsing_response

from .variables import Variables, variables_from

ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
ACLS_DISABLED: Final = 401
MAX_READS: Final = 5


def read_variables(prefixes: Sequence[str], allowed: Sequence[str]) -> Steps[Variables]:
    """The variables for the folders ``prefixes``.

    Raises:
        InvalidSettings: a key cannot be a variable.
        AgentError: also if ACLs may hide a key.
    """
    if (yield from _is_anonymous()):
        reason = "-env-prefix needs a token, because the anonymous one is not told of hidden keys"
        raise PermissionDenied(403, f"{phrases.PERMISSION_DENIED}: {reason}")
    keys = yield from _read_keys(prefixes)
    # A transaction may change two folders between their reads, so read until two results agree.
    for _ in range(MAX_READS if len(prefixes) > 1 else 0):
        previous, keys = keys, (yield from _read_keys(prefixes))
        if keys == previous:
            break
    return variables_from(keys, allowed)


def _read_keys(prefixes: Sequence[str]) -> Steps[dict[str, Entries]]:
    keys = {}
    for prefix in prefixes:
        keys[prefix] = yield from get(read_whole_prefix(prefix))
        if not keys[prefix]:  # an empty list is never refused, but one key is
            yield from fetch(read_key(prefix))
    return keys


def _is_anonymous() -> Steps[bool]:
    """Whether ACLs are on, and neither the request nor the agent supplies a token."""
    if (yield Ask.TOKEN) not in {"", "anonymous"}:
        return False
    try:
        response = yield Request("GET", "/v1/acl/token/self")
    except PermissionDenied as error:
        return error.status != ACLS_DISABLED
    with parsing_response():
        return bool(response.value()["AccessorID"] == ANONYMOUS_ID)
