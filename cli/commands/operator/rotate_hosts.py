"""Starts a rotation that the cluster's leader runs, and follows its progress."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.model.hosts import RotatedSecret
from lictor.registry.model.rotation import RotationProgress, WaitingFor

from .rotate_requests import RetryingAgent

PATH: Final = "/v1/lictor/rotation"
TITLES: Final = {"gossip-key": "gossip key", "agent-ca": "agent CA"}
STEPS: Final = {
    "trust": "Step 1 of 3: every host accepts the new",
    "use": "Step 2 of 3: every host uses the new",
    "retire": "Step 3 of 3: every host drops the old",
}
REASONS: Final = {
    "pending": "running, but not confirmed",
    "down": "down",
    "older": "of release 0.5.0 or earlier",
    "unmanaged": "without a host record",
    "unreachable": "out of reach",
}
REMEDIES: Final = {
    "pending": "The log of a running host says why it does not confirm. -force passes over it.",
    "down": "Start the hosts that are down, remove them with `lictor host remove`, or add -force.",
    "older": "Upgrade the older agents. With -force they lose contact until their upgrade.",
    "unmanaged": "Enroll or stop the agents without a record. With -force they may lose contact.",
    "unreachable": "Reconnect the datacenter, or remove its servers with `lictor host remove`.",
}


def read_progress(agent: RetryingAgent) -> RotationProgress:
    """The cluster's progress."""
    return agent.send("GET", PATH).decode(RotationProgress)


def rotate_hosts(
    agent: RetryingAgent, secret: RotatedSecret, before: RotationProgress, *, force: bool
) -> None:
    """Start or continue the rotation of ``secret``, and return when it has finished."""
    if before.rotation is None:
        lasting = {"unreachable"} if force else {"unreachable", "older", "unmanaged"}
        if blocking := [each for each in before.waiting if each.reason in lasting]:
            raise _failure("Error: some agents cannot take part, so nothing was changed", blocking)
    elif before.rotation.secret == secret:
        echo("Continuing the rotation that is in progress.")
    report = _Report(TITLES[secret])
    report.name_absent(before)
    progress = agent.send("PUT", PATH, {"Secret": secret, "Force": force}).decode(RotationProgress)
    while progress.rotation is not None and progress.rotation.secret == secret:
        if not agent.pause(has_progressed=report.show(progress)):
            old = "is still" if progress.rotation.step != "retire" else "may still be"
            raise _failure(
                f"Error: the rotation has not finished, and the old {report.title} {old} accepted",
                progress.waiting,
                "The cluster continues by itself. Run this command again to follow it.",
            )
        progress = agent.send("GET", PATH).decode(RotationProgress)
    pending = 0
    while progress.rotation is None and _pending(progress):  # hosts unlock their keyrings
        if not agent.pause(has_progressed=pending != _pending(progress)):
            break
        pending = _pending(progress)
        progress = agent.send("GET", PATH).decode(RotationProgress)
    echo(f"The {report.title} is replaced.")
    if progress.rotation is None and progress.waiting:
        echo(
            "Warning: these agents have not confirmed it:", *map(_line, progress.waiting), err=True
        )


class _Report:
    """Prints what has changed since the last look."""

    def __init__(self, title: str) -> None:
        self.title = title
        self._generation = 0
        self._confirmed = 0
        self._named: set[WaitingFor] = set()

    def name_absent(self, progress: RotationProgress) -> None:
        for each in progress.waiting:
            if each.reason != "pending" and each not in self._named:
                self._named.add(each)
                echo(_line(each))

    def show(self, progress: RotationProgress) -> bool:
        """Return whether the rotation has moved on."""
        rotation, before = progress.rotation, (self._generation, self._confirmed)
        assert rotation is not None
        if rotation.generation != self._generation:
            if self._generation and rotation.step == "trust":
                echo(f"A removed host may know the new {self.title}, so it is replaced too.")
            echo(f"==> {STEPS[rotation.step]} {self.title}")
            self._generation, self._confirmed = rotation.generation, 0
        self.name_absent(progress)
        missing = sum(each.count for each in progress.waiting if each.reason != "unmanaged")
        if (confirmed := progress.hosts - missing) > self._confirmed:
            self._confirmed = confirmed
            echo(f"    confirmed: {confirmed} of {progress.hosts}")
        return before != (self._generation, self._confirmed)


def _pending(progress: RotationProgress) -> int:
    return sum(each.count for each in progress.waiting if each.reason == "pending")


def _line(hosts: WaitingFor) -> str:
    names = list(hosts.names)
    if unnamed := hosts.count - len(names):
        names.append(f"{unnamed} not named here")
    return f"    {REASONS[hosts.reason]} in {hosts.datacenter}: {', '.join(names)}"


def _failure(message: str, waiting: Iterable[WaitingFor], *advice: str) -> Failure:
    waiting = list(waiting)
    remedies = dict.fromkeys(REMEDIES[each.reason] for each in waiting)
    return Failure(message, *map(_line, waiting), *remedies, *advice)
