"""``-env-restart``: the instances of a service take changed keys, one at a time.

The holder of the service's lock writes a :class:`Trial`, restarts its program, and deletes the
trial once the program is healthy. The trial belongs to no session, so it outlives an instance that
is killed. ``tests/simulated/agent/test_rolling_restart.py`` has the cases.

Invariants
    I1  A program is stopped only for valid keys, which were read while the lock was held.
    I2  No instance restarts for a revision whose trial is stored.
    I3  A trial is removed only if its keys have changed, or a program became healthy with them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final, NoReturn, Protocol

import msgspec
import structlog

from lictor import phrases
from lictor.client.core.api import Async
from lictor.client.core.kv import KV, read_key, read_whole_prefix
from lictor.client.core.lease import TIMING
from lictor.client.core.lock_holder import HeldLock, LockHolder
from lictor.client.core.outage import Outage
from lictor.client.core.records import Entry
from lictor.client.core.requests import Read
from lictor.client.core.sessions import Sessions
from lictor.client.core.steps import Request, Steps
from lictor.client.core.watch import BlockingQuery
from lictor.client.errors import (
    ClientError,
    InvalidSettings,
    LockConflict,
    PermissionDenied,
    parsing_response,
)
from lictor.client.tasks import AsyncLostEvent, TaskDriver
from lictor.connect.records import RUN_PREFIX
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from .keys import ACLS_DISABLED, read_variables
from .variables import Revision, Variables

log = structlog.get_logger("run")

SETTLE: Final = 1.0
"""Seconds from a change to the read of the keys, so that a burst of writes is one restart."""


class Program(Protocol):
    """What a rolling restart needs of the instance."""

    async def becomes_healthy(self) -> bool:
        """Wait until the program has been healthy for a while; return False if it exits."""

    async def try_restart(self, variables: Mapping[str, str]) -> bool:
        """Restart it; return whether it became healthy. If not, it has its previous variables."""


class Trial(msgspec.Struct, frozen=True, rename="pascal"):
    """A restart that has not led to a healthy program, or not yet."""

    session: str
    """That of the lock, which identifies the trial."""
    instance: str
    revision: Revision

    def covers(self, revision: Revision) -> bool:
        """Whether it tried the same keys. Instances may also have prefixes of their own."""
        shared = self.revision.keys() & revision.keys()
        return bool(shared) and not self.is_outdated(revision)

    def is_outdated(self, revision: Revision) -> bool:
        """Whether ``revision`` shows that one of its keys has changed since."""
        return any(revision.get(prefix, tried) != tried for prefix, tried in self.revision.items())


class RollingRestart:
    """One instance's part in the rolling restarts of ``service``."""

    def __init__(
        self,
        driver: TaskDriver,
        clock: Clock,
        *,
        service: str,
        instance: str,
        prefixes: Sequence[str],
        allowed: Sequence[str],
    ) -> None:
        self._driver = driver
        self._kv: KV[Async] = KV(driver)
        self._clock = clock
        self._instance = instance
        self._prefixes = prefixes
        self._allowed = allowed
        self._folder = RUN_PREFIX + service
        self._trial_key = f"{self._folder}/.trial"
        self._changed = asyncio.Event()
        self._running = Variables({}, {})
        self._trial_at_start: Trial | None = None
        self._settled = ""
        """The session of a trial that this instance may remove: it passed, or never began."""
        self._reported = ""
        self.has_bad_keys = False
        """Whether the current keys were refused without a trial."""

    async def check_permissions(self) -> None:
        """Raise AgentError unless the token may take the lock and write a trial."""
        await self._driver.run(self._require_writable_keys())
        # The token may not be able to read the name of the node, so try a session.
        sessions: Sessions[Async] = Sessions(self._driver)
        await sessions.destroy(await sessions.create(ttl=TIMING.ttl, node_checks=()))

    async def prepare(self, running: Variables) -> None:
        """Call this before the program starts with ``running``. Raises AgentError."""
        self._running = running
        if running.is_confirmed:
            self._trial_at_start = _decode(await self._kv.get(self._trial_key))

    async def run(self, program: Program) -> NoReturn:
        """Follow the keys until cancelled."""
        watches = self._driver.group()
        first_start = asyncio.create_task(self._finish_trial_at_start(program))
        try:
            watches.spawn(self._watch(read_key(self._trial_key)))
            for prefix in self._prefixes:
                watches.spawn(self._watch(read_whole_prefix(prefix)))
            await self._follow(program)
        finally:
            await cancel_and_wait(first_start)
            await watches.close()

    async def _finish_trial_at_start(self, program: Program) -> None:
        """A new instance starts with the current keys, and so can show that they work (I3)."""
        trial = self._trial_at_start
        if trial is None or trial.revision != self._running.revision:
            return
        if await program.becomes_healthy() and self._trial_at_start is trial:
            self._settled = trial.session
            self._changed.set()

    async def _follow(self, program: Program) -> NoReturn:
        outage = Outage("rolling restart")
        while True:
            await self._changed.wait()
            await self._clock.sleep(SETTLE)
            self._changed.clear()
            try:
                await self._reconcile(program)
            except InvalidSettings as error:
                self.has_bad_keys = True
                self._report("ignored a change of the keys", error=str(error))
            except ClientError as error:
                self.has_bad_keys |= isinstance(error, PermissionDenied)
                await self._driver.run(outage.pause(error))
                self._changed.set()
            else:
                outage.end()

    async def _read(self) -> Variables:
        desired = await self._driver.run(read_variables(self._prefixes, self._allowed))
        if (emptied := desired.empty - self._running.empty) and self._running.differences(desired):
            fix = "restore its keys, or restart lictor run to do without them"
            raise InvalidSettings(min(emptied), f"the folder has become empty; {fix}")
        self.has_bad_keys = False
        return desired

    async def _reconcile(self, program: Program) -> None:
        desired = await self._read()
        trial = _decode(await self._kv.get(self._trial_key))
        if self._running.differences(desired) or self._is_removable(trial, desired):
            holder = LockHolder(self._folder, timeout=None, ttl=TIMING.ttl, event=AsyncLostEvent)
            async with self._driver.hold(holder) as lock:
                await self._take_turn(program, lock)
        else:
            self._reported = ""

    async def _take_turn(self, program: Program, lock: HeldLock[asyncio.Event]) -> None:
        stored = await self._kv.get(self._trial_key)
        trial = _decode(stored)
        desired = await self._read()  # I1
        if stored is not None and self._is_removable(trial, desired):
            await self._kv.delete(stored.key, cas=stored.modify_index)
            stored = trial = None
        if not (names := self._running.differences(desired)):
            return
        if trial is not None and trial.covers(desired.revision):  # I2
            fix = f"see that instance's log; to try again, change a key or delete {self._trial_key}"
            self._report("stopped the rolling restart", failed_instance=trial.instance, fix=fix)
            return
        self._trial_at_start = None
        self._settled = lock.session  # the write may take effect although it fails
        own = msgspec.json.encode(Trial(lock.session, self._instance, desired.revision))
        is_stored = await self._kv.put(
            self._trial_key, own, cas=stored.modify_index if stored else 0
        )
        if not is_stored or lock.lost.is_set():
            return  # the trial has changed, so its watch brings another turn
        self._settled = self._reported = ""
        log.info("began a restart for changed keys", variables=",".join(names))
        if await program.try_restart(desired.values):
            self._running, self._settled = desired, lock.session
            await self._remove_own_trial(own)

    async def _remove_own_trial(self, value: bytes) -> None:
        stored = await self._kv.get(self._trial_key)
        if stored is not None and stored.value == value:  # the lock may have been lost
            await self._kv.delete(stored.key, cas=stored.modify_index)

    def _is_removable(self, trial: Trial | None, desired: Variables) -> bool:
        if trial is None:
            return False
        return trial.session == self._settled or trial.is_outdated(desired.revision)  # I3

    def _watch(self, read: Read[Any]) -> Steps[None]:
        query, outage = BlockingQuery(read), Outage(f"watch of {read.path}")
        while True:
            try:
                yield from query.next()
            except ClientError as error:
                yield from outage.pause(error)
            else:
                outage.end()
                self._changed.set()

    def _require_writable_keys(self) -> Steps[None]:
        keys = (f"{self._folder}/.lock", self._trial_key)
        checks = [{"Resource": "key", "Segment": key, "Access": "write"} for key in keys]
        try:
            response = yield Request("POST", "/v1/internal/acl/authorize", body=checks)
        except PermissionDenied as error:
            if error.status == ACLS_DISABLED:
                return
            raise
        with parsing_response():
            is_allowed = all(each["Allow"] for each in response.value())
        if not is_allowed:
            reason = f"-env-restart needs key:write on the prefix {self._folder}/"
            raise PermissionDenied(403, f"{phrases.PERMISSION_DENIED}: {reason}")

    def _report(self, event: str, **facts: str) -> None:
        """Log a problem, unless it is the one that was logged last."""
        if (problem := f"{event} {facts}") != self._reported:
            self._reported = problem
            log.error(event, **facts)


def _decode(stored: Entry | None) -> Trial | None:
    if stored is None:
        return None
    try:
        return msgspec.json.decode(stored.value, type=Trial)
    except ValueError:
        raise LockConflict(f"lictor run did not write the key {stored.key}; delete it") from None
