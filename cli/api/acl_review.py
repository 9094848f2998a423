"""Asks the agent for a dry run of ACL writes, and prints its warnings before a write."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

import msgspec

from lictor.client.core.response import Response
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.remarks import Remark

from .remarks import enforce

DRY_RUN: Final = "/v1/lictor/acl/dry-run"

UNCHECKED: Final = frozenset(
    {HTTPStatus.NOT_FOUND, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}
    | {HTTPStatus.METHOD_NOT_ALLOWED}
)
"""The agent has no dry run, or refuses access. The write then reports its own error, if any."""

TOO_LARGE: Final = Remark(level="warning", text="the write is too large to be checked in advance")
RULES_UNCHECKED: Final = Remark(
    level="warning", text="this agent has no dry run, and may store a deny that has no effect"
)


class ACLWrite(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """One write of an ACL record, as the dry run takes it."""

    kind: str
    """As in the path of the write, such as ``auth-method``."""
    id: str = msgspec.field(name="ID", default="")
    """Empty to create a record."""
    body: Mapping[str, Any] | None = None
    delete: bool = False
    item: str = ""

    def send(self, agent: HTTPClient) -> Response:
        """Make the write, without a dry run."""
        path = f"/v1/acl/{self.kind}/{self.id}" if self.id else f"/v1/acl/{self.kind}"
        return agent.delete(path) if self.delete else agent.put(path, body=self.body)


class _DryRun(msgspec.Struct, frozen=True, rename="pascal"):
    remarks: tuple[Remark, ...] = ()


def remarks_on(agent: HTTPClient, writes: Sequence[ACLWrite]) -> Sequence[Remark]:
    """The remarks of a dry run of ``writes``, in order. Raises AgentError."""
    try:
        return agent.post(DRY_RUN, body={"Writes": writes}).decode(_DryRun).remarks
    except Refused as refused:
        has_rules = any(write.kind == "policy" and not write.delete for write in writes)
        if refused.status == HTTPStatus.NOT_FOUND and has_rules:
            return (RULES_UNCHECKED,)
        if refused.status in UNCHECKED:
            return ()
        if refused.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            return (TOO_LARGE,)
        raise


def show_warnings(remarks: Sequence[Remark]) -> None:
    """Print all but the refusals. No ACL write needs the user's consent."""
    warnings = [remark for remark in remarks if remark.level != "refusal"]
    enforce(warnings, consent_flag="", has_consent=True)


def reviewed_write(agent: HTTPClient, write: ACLWrite) -> Response:
    """Print the warnings on ``write``, and make it. Raises AgentError.

    A refusal is left to the write. Its error has the same text, and the status that scripts expect.
    """
    show_warnings(remarks_on(agent, [write]))
    return write.send(agent)
