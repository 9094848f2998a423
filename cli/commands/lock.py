"""``lictor lock``: runs a command while holding a lock or a semaphore slot."""

from __future__ import annotations

import subprocess
import threading
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from lictor import phrases
from lictor.cli.api.sessions import Session, session
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, DURATION, INT, MANY, TEXT, flag
from lictor.cli.console.program_name import is_called_as_consul
from lictor.cli.console.verbose import VerboseOutput
from lictor.client.core.lease import TIMING
from lictor.client.core.locks import Exclusion, Lock, Semaphore
from lictor.client.core.sessions import lock_options
from lictor.client.core.steps import limited
from lictor.client.errors import AgentError, PermissionDenied, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.signals import SignalHandler, termination_interrupts
from lictor.process.subprocess_runner import CannotStart, Subprocess
from lictor.process.terminal import echo, echo_error
from lictor.runtime.watchdog import now

from .base import command

CHILD_FAILED: Final = 2
"""The exit code of ``-child-exit-code``."""
CANNOT_START: Final = 127
"""The status of a child that did not start, as a shell reports a missing program."""
REQUEST_GRACE: Final = 0.5
"""Seconds that a request may take beyond ``-timeout``."""
HELD: Final = {"CONSUL_LOCK_HELD": "true", "LICTOR_LOCK_HELD": "true"}
LOCK_LOST: Final = "Stopping the child, because the lock was lost"


class _Outcome(NamedTuple):
    child_status: int
    """0 also for a child that this command stopped."""
    is_lock_lost: bool = False


@command("lock", usage="[options] PREFIX CHILD...", max_args=MANY, program_at=1, http=Http.SERVER)
@flag("-child-exit-code", BOOL, "Exit 2 when the child fails, instead of with its status.")
@flag("-monitor-retry", INT, "Failed lock checks in a row to retry, 2s apart.", default=3)
@flag("-n", INT, "The maximum number of holders; above 1, a semaphore is used.", default=1)
@flag("-name", TEXT, "The name of the lock's session.", default="")
@flag("-pass-stdin", BOOL, "Let the child read this command's stdin.")
@flag("-shell", BOOL, "Run CHILD through $SHELL, or /bin/sh if it is unset.", default=True)
@flag("-timeout", DURATION, "How long to wait for the lock; 0 waits forever.", default=0.0)
@flag("-verbose", BOOL, "Print progress messages.")
def lock(
    agent: HTTPClient,
    args: tuple[str, ...],
    child_exit_code: bool,
    monitor_retry: int,
    n: int,
    name: str,
    pass_stdin: bool,
    shell: bool,
    timeout: float,
    verbose: bool,
) -> int:
    """Runs a command while holding a lock, so that only one copy runs in the cluster.

    The child gets CONSUL_LOCK_HELD=true. If it loses the lock, or its session
    cannot be renewed for 15s, the child's process tree gets SIGTERM, and SIGKILL
    5s later, before anyone else can acquire the lock. The tree is also terminated
    if this command is killed or stays suspended.

    It exits with the child's status, or with 1 if the lock was lost.

    $ lictor lock backup/nightly ./backup.sh

    Allow three holders at a time, and give up after a minute:

    $ lictor lock -n=3 -timeout=1m jobs/import ./import.sh
    """
    if len(args) < 2:
        raise Failure(
            "Error: expected the arguments PREFIX CHILD, such as `lictor lock jobs/backup ./backup`"
        )
    if n <= 0:
        raise Failure("Error: -n must be 1 or more")
    prefix, words = args[0], args[1:]
    with error_prefix(phrases.AGENT_QUERY_FAILED), suppress(PermissionDenied):
        agent.get("/v1/agent/self")  # only whether it answers, so agent:read is not needed
    label = name or f"Consul lock for '{' '.join(words)}' at '{prefix}'"
    progress = VerboseOutput(verbose)
    stdin = None if pass_stdin else subprocess.DEVNULL
    behavior = "release" if n == 1 else "delete"
    with (
        termination_interrupts(hangup=True) as interrupts,
        error_prefix("Error acquiring the lock"),
        session(agent, label, behavior=behavior, more=lock_options(TIMING), timing=TIMING) as held,
    ):
        if n == 1:
            exclusion: Exclusion = Lock(prefix, held.id)
            progress.log(f"The lock is the key {exclusion.key}")
        else:
            exclusion = Semaphore(prefix, held.id, limit=n)
            progress.log(f"The semaphore is below {exclusion.prefix}, and admits {n} holders")
        progress.log("Waiting for the lock")
        _acquire(exclusion, held, timeout)
        held.begin_use()
        # After an exception nothing is released: destroying the session starts the lock delay.
        outcome = _run(
            held.monitor(exclusion, retries=monitor_retry),
            held,
            words,
            shell=shell,
            stdin=stdin,
            progress=progress,
            interrupts=interrupts,
        )
        expired = now() >= held.expires
        is_back = _release(exclusion, held, progress)
        if expired:
            raise Failure(f"Lock lost: its session could not be renewed for {TIMING.ttl:g}s")
    if not is_back:
        return 1
    if outcome.child_status and child_exit_code:
        return CHILD_FAILED
    if is_called_as_consul():  # scripts for Consul expect 0
        return 0
    return 1 if outcome.is_lock_lost else outcome.child_status


def _acquire(exclusion: Exclusion, held: Session, timeout: float) -> None:
    """Acquire ``exclusion``, or give up after ``timeout`` seconds (0: never).

    Raises:
        Failure: the timeout expired.
        AgentError: the acquisition failed.
    """
    until = now() + (timeout or inf)
    try:
        if held.run(limited(exclusion.acquire(until), until=until, grace=REQUEST_GRACE)):
            return
    except Unreachable:
        if now() < until:
            raise
    # An unanswered request may still acquire the lock; destroying the session releases it.
    raise Failure("Error: the lock was not acquired before -timeout passed or a signal arrived")


def _run(
    lost: threading.Event,
    held: Session,
    words: tuple[str, ...],
    *,
    shell: bool,
    stdin: int | None,
    progress: VerboseOutput,
    interrupts: SignalHandler,
) -> _Outcome:
    """Run the child until it exits or the lock is lost."""
    child: Subprocess | None = None
    reason = ""
    try:
        progress.log("Running the child")
        with interrupts.deferred():
            if held.is_lost():  # the line above may have blocked
                raise AgentError("the session could not be renewed")
            child = Subprocess(
                words,
                shell=shell,
                variables=HELD,
                stdin=stdin,
                grace=TIMING.grace,
                deadline=held.expires + TIMING.watchdog_delay,
            )
        ended = False
        while not ended and not reason:
            child.extend(held.expires + TIMING.watchdog_delay)
            with interrupts.deferred():
                ended = child.has_ended()
            if held.is_lost() or (lost.is_set() and not ended):
                reason = LOCK_LOST
        interrupts.ignore()
    except CannotStart as error:
        echo(error.message, err=True)
        return _Outcome(CANNOT_START)
    except KeyboardInterrupt:
        interrupts.ignore()
        reason = "Stopping the child, because a signal arrived"
    if child is None:  # the signal arrived before the child started
        return _Outcome(1)
    if reason:
        try:
            progress.log(reason)
        finally:
            child.stop(progress.log)
    return _report_end(child, reason, progress)


def _report_end(child: Subprocess, reason: str, progress: VerboseOutput) -> _Outcome:
    """Wait for ``child``. ``reason`` says why this command stopped it, if it did."""
    fault = child.wait()
    if reason == LOCK_LOST:
        echo("Warning: the lock was lost, so the child was stopped", err=True)
    if fault:
        echo(f"Error: the child failed: {fault}", err=True)
    progress.log(
        "The child has stopped" if reason else "The child has ended, so the lock is released"
    )
    if reason:
        return _Outcome(0, is_lock_lost=reason == LOCK_LOST)
    code = child.exit_code()
    return _Outcome(code if code >= 0 else 128 - code)  # a signal, as a shell reports it


def _release(exclusion: Exclusion, held: Session, progress: VerboseOutput) -> bool:
    """Release ``exclusion`` and delete its key if unused; return whether neither failed."""
    try:
        held.run(exclusion.release())
    except AgentError as error:
        echo_error(f"Error releasing the lock: {error}")
        return False
    try:
        removed = held.run(exclusion.clean_up())
    except AgentError as error:
        echo_error(f"Error deleting the lock's key: {error}")
        return False
    progress.log("Deleted the lock's key" if removed else "Left the lock's key, which others use")
    return True
