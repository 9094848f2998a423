"""Prints the remarks of a dry run, and stops a write that they forbid."""

from __future__ import annotations

from collections.abc import Sequence

from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.remarks import Remark


def enforce(remarks: Sequence[Remark], *, consent_flag: str, has_consent: bool) -> None:
    """Print ``remarks`` to standard error.

    Raises:
        Failure: there is a refusal, or an objection without the user's consent.
    """
    if refusals := [each.text for each in remarks if each.level == "refusal"]:
        raise Failure("Error: nothing was written", *refusals)
    objections = [each.text for each in remarks if each.level == "objection"]
    if objections and not has_consent:
        advice = f"To write it anyway, add {consent_flag}."
        raise Failure("Error: nothing was written", *objections, advice)
    for each in remarks:
        echo(f"{'Note' if each.level == 'note' else 'Warning'}: {each.text}", err=True)
