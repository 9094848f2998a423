"""Asks the agent for a dry run before a write of config entries, and prints its remarks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

import msgspec

from lictor.cli.console.flags import BOOL, flag
from lictor.client.core.response import Response
from lictor.client.errors import AgentError, Refused
from lictor.client.http.base import ANSWER_TIMEOUT
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.terminal import echo
from lictor.remarks import Remark

from .remarks import enforce
from .write_warnings import echo_warnings

DRY_RUN: Final = "/v1/lictor/apply/dry-run"
INTENTIONS_KIND: Final = "service-intentions"
CONSENT_FLAG: Final = "-allow-dead-ends"
URGENT_TIMEOUT: Final = 4.0
"""Seconds that a write of intentions waits for its dry run. The agent's checks end earlier."""
OLD_AGENT: Final = "the agent is of an earlier release"

allow_dead_ends_flag: Final = flag(
    CONSENT_FLAG,
    BOOL,
    "Write even if traffic that is served now would then find no healthy instance.",
)


class _Response(msgspec.Struct, frozen=True, rename="pascal"):
    remarks: tuple[Remark, ...] | None = None


class Review:
    """The dry run of a write. ``unchecked`` is why there was none, if it should be reported."""

    def __init__(self, remarks: Sequence[Remark] = (), *, unchecked: str = "") -> None:
        self._remarks = remarks
        self._unchecked = unchecked

    @classmethod
    def failed(cls, error: AgentError) -> Review:
        """The review after ``error``. Consul has no dry run, which is worth no warning."""
        is_consul = isinstance(error, Refused) and (
            error.status == HTTPStatus.NOT_FOUND or error.code is ErrorCode.UNKNOWN_ENTRY_KIND
        )
        return cls(unchecked="" if is_consul else str(error))

    def enforce(self, *, has_consent: bool) -> None:
        """Print the remarks before the write. Raises Failure for an objection without consent.

        A refusal is left to the write, whose error also has the status that sets the exit code.
        """
        if refusals := [remark.text for remark in self._remarks if remark.level == "refusal"]:
            self._remarks, self._unchecked = (), refusals[0]
        enforce(self._remarks, consent_flag=CONSENT_FLAG, has_consent=has_consent)

    def preview(self) -> None:
        """Print all remarks, for a write that is not made."""
        for remark in self._remarks:
            if remark.level == "refusal":
                echo(f"Warning: the write would be refused: {remark.text}", err=True)
        remarks = [remark for remark in self._remarks if remark.level != "refusal"]
        enforce(remarks, consent_flag=CONSENT_FLAG, has_consent=True)
        self.finish()

    def finish(self, label: str = "", response: Response | None = None) -> None:
        """After the write of the entry ``label``: print the warnings that the dry run lacked."""
        if self._unchecked:
            echo(f"Warning: the change was not checked: {self._unchecked}", err=True)
        if response is not None:
            echo_warnings(label, response, {remark.text for remark in self._remarks})


def dry_run(agent: HTTPClient, kind: str, name: str, document: Mapping[str, Any] | None) -> Review:
    """The dry run of the write of one entry, or of its deletion if there is no ``document``."""
    body = {"Delete": [f"{kind}/{name}"]} if document is None else {"Entries": [document]}
    timeout = URGENT_TIMEOUT if kind == INTENTIONS_KIND else ANSWER_TIMEOUT
    try:
        response = agent.request("POST", DRY_RUN, None, body=body, timeout=timeout)
        remarks = response.decode(_Response).remarks
    except AgentError as error:
        return Review.failed(error)
    return Review(unchecked=OLD_AGENT) if remarks is None else Review(remarks)


def check_entry(
    agent: HTTPClient,
    kind: str,
    name: str,
    document: Mapping[str, Any] | None,
    *,
    has_consent: bool,
) -> Review:
    """Run :func:`dry_run`, and :meth:`Review.enforce`. Call ``finish`` after the write."""
    review = dry_run(agent, kind, name, document)
    review.enforce(has_consent=has_consent)
    return review
