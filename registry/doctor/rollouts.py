"""The check for rollouts whose command has died."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from lictor.connect.discovery.rollout_state import META_KEY, state_of
from lictor.connect.discovery.traffic_entries import ServiceSplitter
from lictor.registry.limits.budget import metered
from lictor.shell import command_line

from .facts import Facts, Finding, known, warning


def abandoned(facts: Facts) -> Iterator[Finding]:
    """No rollout was left unfinished."""
    for entry in metered(known(facts.entries)):
        if not isinstance(entry, ServiceSplitter):
            continue
        subject = f"service-splitter/{entry.name}"
        try:
            state = state_of(entry)
        except msgspec.DecodeError:
            cause = f"its Meta key {META_KEY} is not the state of a rollout"
            yield warning(subject, cause, "Write the entry without that key.")
            continue
        if state is not None and state.deadline < facts.now:
            resume = command_line("lictor rollout {} -to={}", entry.name, state.new)
            abort = command_line("lictor rollout {} -abort", entry.name)
            yield warning(
                subject,
                f"the rollout from {state.old} to {state.new} stopped at {state.step}%, "
                "and no command is watching it",
                f"Resume it with `{resume}`, or undo it with `{abort}`.",
            )
