"""Asks the agent what the sync's token may do."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from lictor.client import Client, PermissionDenied
from lictor.client.errors import parsing_response
from lictor.error_codes import ErrorCode

MAX_QUESTIONS: Final = 64
"""Of one request."""


def allowed(client: Client, access: str, resources: Sequence[tuple[str, str]]) -> Iterator[bool]:
    """Whether the token has ``access`` to each kind and name. Raises AgentError."""
    for at in range(0, len(resources), MAX_QUESTIONS):
        batch = resources[at : at + MAX_QUESTIONS]
        body = [{"Resource": kind, "Segment": name, "Access": access} for kind, name in batch]
        try:
            response = client.http.request("POST", "/v1/internal/acl/authorize", body=body)
        except PermissionDenied as error:
            if error.code is not ErrorCode.ACL_DISABLED:
                raise
            answers = [True] * len(batch)
        else:
            with parsing_response():
                answers = [each["Allow"] for each, _ in zip(response.value(), batch, strict=True)]
        yield from answers
