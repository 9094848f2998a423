"""The report of a restore: why it is refused, and what an import could not keep. Pure.

A loss never contains a secret: a token is named by its accessor ID, and a session or a prepared
query, whose ID gives access to it, by its name.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

import msgspec

from lictor.registry.compat.url import quoted
from lictor.registry.errors import Refused

LeftOut: TypeAlias = dict[str, int]
"""The number of losses, by their kind in words."""

FORMER_HOSTS: Final = "of its hosts (they stay refused; for the remedy see docs/guides/hosts.md)"
"""The kind for a snapshot's hosts that a managed cluster does not have."""

REVIVE_TOKENS: Final = "revive-tokens"
"""The flag and query parameter that bring back the tokens that were deleted since the snapshot."""

DELETED_TOKENS: Final = (
    f"of its tokens (they stay deleted; -{REVIVE_TOKENS} brings back all but management tokens)"
)
"""The kind for a snapshot's tokens that the cluster has deleted."""

ACCEPT_LOSS: Final = "accept-loss"
"""The flag and query parameter that allow a restore whose losses could widen access."""

OTHER_DATACENTER: Final = "allow-other-datacenter"
"""The flag and query parameter that allow the restore of another datacenter's snapshot."""

OTHER_CLUSTER: Final = "allow-other-cluster"
"""The flag and query parameter that let another cluster's snapshot replace what users wrote."""


class Loss(msgspec.Struct, frozen=True, rename="pascal"):
    """A record that is left out, is imported without a part, or does not work as in Consul."""

    kind: str
    """What sort of record it is.

    A singular noun from a fixed set, in ASCII: it also goes into a header.
    """
    name: str
    """The name of the record."""
    reason: str
    """What became of the record, and why."""
    widens_access: bool = False
    """Whether what is lost may have restricted access."""


class RevivedToken(msgspec.Struct, frozen=True, rename="pascal"):
    """A token of the snapshot that the cluster does not have now."""

    accessor_id: str = msgspec.field(name="AccessorID")
    """The accessor ID of the token."""
    description: str
    """Its description in the snapshot."""


class Report(msgspec.Struct, frozen=True, rename="pascal"):
    """The outcome of a restore or of a dry run."""

    refused: bool = False
    """Whether access could widen and that was not accepted, or there is a ``Mismatch``."""
    losses: tuple[Loss, ...] = ()
    """What cannot be imported from a Consul snapshot. Losses that could widen access come first."""
    mismatch: str = ""
    """Why it is refused as the snapshot of another datacenter or another cluster."""
    revived_tokens: tuple[RevivedToken, ...] = ()
    """In a dry run, the snapshot's tokens that do not exist now. Those that this cluster has
    deleted come back only with ``?revive-tokens``.
    """
    differences: tuple[Loss, ...] = ()
    """What is imported from a Consul snapshot, but behaves differently here."""
    interruptions: tuple[Loss, ...] = ()
    """What ends because Consul's agents are not members here: nodes, maintenance and locks."""

    @property
    def findings(self) -> tuple[Loss, ...]:
        """The losses and the differences. Either may widen access."""
        return self.losses + self.differences


class ForeignSnapshot(Refused):
    """The snapshot is not this cluster's. The operator corrects the command, or allows it."""


class LossNotAccepted(Refused):
    """A restore could widen access. The operator changes the records or accepts the loss."""

    def __init__(self, losses: Sequence[Loss], *, advice: str = "") -> None:
        # the verdict is first, because clients cut a long error short
        verdict = f"{refusal(losses)} {advice}".rstrip()
        super().__init__("\n\t* ".join([verdict, *map(line, losses)]))


def report_of(
    losses: Iterable[Loss], differences: Iterable[Loss] = (), *, accept_loss: bool
) -> Report:
    """Decide on a restore with ``losses`` and ``differences``."""
    losses, differences = _ordered(losses), _ordered(differences)
    refused = not accept_loss and any(each.widens_access for each in losses + differences)
    return Report(refused, losses, differences=differences)


def _ordered(losses: Iterable[Loss]) -> tuple[Loss, ...]:
    return tuple(sorted(losses, key=lambda loss: (not loss.widens_access, loss.kind, loss.name)))


def mismatch(saved_in: str, target: str) -> str:
    """Why a snapshot of ``saved_in``, which is empty if unknown, does not belong in ``target``."""
    if saved_in.lower() in {"", target.lower()}:
        return ""
    return (
        f"the snapshot is of datacenter {quoted(saved_in)}, not {quoted(target)}, so nothing was"
        f" changed. To replace the data of {quoted(target)} with it, use -{OTHER_DATACENTER}"
        f" (?{OTHER_DATACENTER} over HTTP)."
    )


def other_cluster(saved_by: str, target: str, user_data: Sequence[str]) -> str:
    """Why a snapshot of the cluster ``saved_by``, empty if unknown, may not replace ``target``."""
    source = f"cluster {quoted(saved_by)}" if saved_by else "Consul or an unknown cluster"
    return (
        f"the snapshot is of {source}, and this cluster ({target}) has data of its own, so nothing"
        f" was changed. To replace that data, use -{OTHER_CLUSTER} (?{OTHER_CLUSTER} over HTTP)."
        f" It includes: {', '.join(user_data)}."
    )


def refusal(losses: Iterable[Loss]) -> str:
    """Why a restore is refused, and how to go on."""
    count = sum(loss.widens_access for loss in losses)
    return (
        f"{count} of the findings could widen access, so nothing was changed. Change those records"
        f" in Consul, or accept the loss with -{ACCEPT_LOSS} (?{ACCEPT_LOSS} over HTTP)."
    )


def line(loss: Loss) -> str:
    """``loss`` as one line without control characters."""
    reason = "".join(char if char.isprintable() else quoted(char)[1:-1] for char in loss.reason)
    warning = "could widen access: " if loss.widens_access else ""
    return f"{warning}{loss.kind} {quoted(loss.name)}: {reason}"


def counted(losses: Iterable[Loss]) -> LeftOut:
    """The number of losses of each kind."""
    counts = Counter(loss.kind for loss in losses)
    return {kind if count == 1 else _plural(kind): count for kind, count in counts.items()}


def listed(left_out: LeftOut) -> str:
    """``left_out`` formatted for a message."""
    return ", ".join(f"{count} {what}" for what, count in sorted(left_out.items()))


def _plural(noun: str) -> str:
    return f"{noun[:-1]}ies" if noun.endswith(("ry", "cy")) else f"{noun}s"
