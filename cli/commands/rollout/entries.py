"""Writes the entries of a rollout, each by compare-and-swap.

Invariants
    I1  An entry is replaced only while its content is what this run has read or written.
    I2  The splitter's final weights commit a release. What follows moves no request that takes the
        splitter, and a later run completes it after an interruption.
"""

from __future__ import annotations

from lictor.cli.commands.operator.deadline import PASSING, Deadline
from lictor.client.errors import OutcomeUnknown, PermissionDenied, Refused
from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import META_KEY
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.process.errors import Failure

from . import versions, weights
from .service_api import RETRY_TIMEOUT, ServiceAPI


class Changed(Failure):
    """Another writer has changed an entry on which the rollout depends."""

    is_abortable = True

    def __init__(self, reason: str) -> None:
        super().__init__(f"Error: {reason}")
        self.reason = reason


class Superseded(Changed):
    """The splitter records another run or none, so that this one has left nothing to abort."""

    is_abortable = False


class SplitterWriter:
    """Replaces the splitter, which had the content ``current``, and keeps I1."""

    def __init__(self, api: ServiceAPI, current: ServiceSplitter | None) -> None:
        self._api = api
        self._own = [current]
        """What the entry may be. A write of unknown outcome leaves more than one possibility."""

    def read(self) -> tuple[ServiceSplitter | None, int]:
        """The splitter and its index. Raises Changed or AgentError."""
        found, index = self._api.splitter()
        if found in self._own:
            return found, index
        if not _record(found):
            raise Superseded("someone else has ended the rollout, or changed the service-splitter")
        if _record(found) not in map(_record, self._own):
            raise Superseded("another run of lictor rollout has taken over")
        raise Changed("someone else has changed the service-splitter")

    def write(self, desired: ServiceSplitter | None) -> None:
        """Make the splitter ``desired``. Raises Changed or AgentError."""

        def attempt() -> None:
            found, index = self.read()
            if found != desired and not self._api.swap(desired, index):
                raise OutcomeUnknown("the service-splitter keeps being written")

        self._own.append(desired)
        Deadline(RETRY_TIMEOUT).retry(attempt)
        self._own = [desired]


def _record(splitter: ServiceSplitter | None) -> str | None:
    return (splitter.meta or {}).get(META_KEY) if splitter else None


def write_resolver(api: ServiceAPI, current: ServiceResolver, desired: ServiceResolver) -> None:
    """Replace the resolver, which had the content ``current``. Raises Changed or AgentError."""

    def attempt() -> None:
        found, index = api.resolver()
        if found not in (current, desired):
            raise Superseded("someone else has changed the service-resolver")
        if found != desired and not api.swap(desired, index):
            raise OutcomeUnknown("the service-resolver keeps being written")

    if desired != current:
        Deadline(RETRY_TIMEOUT).retry(attempt)


def complete(api: ServiceAPI, splitter: ServiceSplitter, *, old: str, new: str) -> None:
    """Record the release that ``splitter`` has committed. Raises Changed or AgentError."""
    writer = SplitterWriter(api, splitter)
    resolver, _ = api.resolver()
    writer.read()
    write_resolver(api, resolver, versions.released(resolver, splitter, old=old, new=new))
    if weights.is_redundant(splitter, new):
        writer.write(None)


def remove_outdated(api: ServiceAPI) -> None:
    """Delete the generated subsets that nothing needs. Raises Changed or AgentError."""
    resolver, _ = api.resolver()
    for name in versions.outdated(resolver):
        smaller = release.without_subset(resolver, name)
        try:
            write_resolver(api, resolver, smaller)
        except Refused as error:
            if isinstance(error, PermissionDenied) or error.code in PASSING:
                raise
            continue  # an entry names it; only the servers see those of other teams
        resolver = smaller
