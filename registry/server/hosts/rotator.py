"""Runs the rotations of the gossip key and the agent CA, on the primary datacenter's leader.

The step is in the replicated state, so any later leader continues it. ``hosts/rotation.py``
has the decisions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

import structlog
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Overloaded, Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.hosts import rotation as steps
from lictor.registry.hosts.certificate_names import name_constraints
from lictor.registry.hosts.rotation import Change
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.hosts import SetHostTrust
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.hosts import RotatedSecret
from lictor.registry.model.rotation import WaitingFor, after_removal
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.commands.hosts.lookup import require_managed, trust_of
from lictor.registry.state.store import ONLY
from lictor.runtime.interfaces import Runtime
from lictor.shell import command_line

log = structlog.get_logger("leader")

GOSSIP_KEY_BYTES: Final = 32
MIN_INTERVAL: Final = 0.5
MAX_INTERVAL: Final = 10.0
"""Seconds between two surveys of a step that makes no progress."""
IDLE_INTERVAL: Final = 3600.0


class Rotator:
    """The leader routine."""

    def __init__(
        self,
        machine: FSM,
        runtime: Runtime,
        submit: Callable[[AnyCommand, Origin], Awaitable[object]],
        *,
        survey: Callable[[int], Awaitable[tuple[WaitingFor, ...]]],
        is_primary: Callable[[], bool],
        domain: str,
    ) -> None:
        """``survey`` lists the hosts of all datacenters that have not confirmed a generation."""
        self._machine = machine
        self._clock = runtime.clock
        self._rng = runtime.secure_rng
        self._submit = submit
        self._survey = survey
        self._is_primary = is_primary
        self._domain = domain
        self._routine = LeaderRoutine("rotation")
        self._changed = asyncio.Event()
        self._progress = (0, 0)
        """The step's generation, and how many running hosts it waited for at the last survey."""
        self._progress_at = 0.0

    def lead(self) -> None:
        """Start the routine."""
        self._progress = (0, 0)
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    def wake(self) -> None:
        """Look at the state again, because the hosts' trust has changed."""
        self._changed.set()

    async def start(self, secret: RotatedSecret, origin: Origin, *, forced: bool) -> None:
        """Begin a rotation, unless one of ``secret`` is in progress.

        Raises:
            RegistryError: the other secret is being rotated, or the write failed.
        """
        current = self._current()
        running = current.trust.rotation
        if running is None:
            await self._store(self._begun(current, secret, forced=forced), origin)
        elif running.secret != secret:
            rotate = command_line("lictor operator rotate {}", running.secret)
            raise Refused(
                f"another rotation is in progress; finish it first, with `{rotate}`",
                code=ErrorCode.CONFLICT,
            )
        elif forced and not running.forced:
            trust = replace(current.trust, rotation=replace(running, forced=True))
            await self._store(Change(trust, current.secrets), origin)

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            if trust_of(self._machine.state) is None:
                await self._changed.wait()
                continue
            with self._clock.notify_jumps(self._changed):
                try:
                    pause = await self._work() if self._is_primary() else MAX_INTERVAL
                except RegistryError as error:
                    log.warning("rotation not advanced", error=str(error))
                    pause = MAX_INTERVAL
                await self._clock.wait(self._changed, until=self._clock.now() + pause)

    async def _work(self) -> float:
        """Do what is due; return the seconds until the next look."""
        current = self._current()
        rotation = current.trust.rotation
        if rotation is None:
            if steps.is_root_due(current.trust, now=self._clock.wall()):
                await self._store(self._begun(current, "agent-ca", forced=False))
            return IDLE_INTERVAL
        if current.trust.restored_key_id:
            await self._store(_linked_to_restored_root(current))
            return MIN_INTERVAL
        waiting = await self._survey(rotation.generation)
        silence = self._silence(rotation.generation, waiting)
        hosts, now = len(self._machine.state.hosts.rows), self._clock.wall()
        if not steps.may_advance(current.trust, waiting, hosts=hosts, now=now, silence=silence):
            return min(max(MIN_INTERVAL, silence / 10), MAX_INTERVAL)
        await self._advance(current)
        for each in waiting:
            log.warning(
                "rotation passed over hosts",
                datacenter=each.datacenter,
                reason=each.reason,
                count=each.count,
                hosts=each.names,
            )
        return MIN_INTERVAL

    def _silence(self, generation: int, waiting: tuple[WaitingFor, ...]) -> float:
        pending = sum(each.count for each in waiting if each.reason == "pending")
        if self._progress != (generation, pending):
            self._progress, self._progress_at = (generation, pending), self._clock.now()
        return self._clock.now() - self._progress_at

    async def _advance(self, current: Change) -> None:
        rotation = current.trust.rotation
        assert rotation is not None
        is_ca = rotation.secret == "agent-ca"  # noqa: S105 - its name
        chain = _cross_sign(current) if is_ca and rotation.step == "trust" else ()
        change = steps.advance(current, cross_signed=chain)
        if change.trust.rotation is not None:
            await self._store(change)
        elif rotation.repeat:
            await self._store(self._begun(change, rotation.secret, forced=rotation.forced))
        else:
            await self._store(change, forget_removed_before=rotation.started_at if is_ca else 0)
            log.info("rotation finished", of=rotation.secret)

    def _current(self) -> Change:
        state = self._machine.state
        return Change(require_managed(state), state.host_secrets.rows[ONLY])

    def _begun(self, current: Change, secret: RotatedSecret, *, forced: bool) -> Change:
        now = self._clock.wall()
        if secret == "gossip-key":  # noqa: S105 - its name
            key = self._rng.randbytes(GOSSIP_KEY_BYTES)
            return steps.begin_gossip_key(current, key, now=now, forced=forced)
        from lictor.registry.hosts import agent_ca  # loads cryptography

        domain = agent_ca.certificate_domain(current.trust.roots, self._domain)
        names = name_constraints(domain, self._machine.state.hosts.rows.values())
        root, pem = agent_ca.make_successor(current.trust.roots[-1], now=now, constraints=names)
        change = steps.begin_agent_ca(current, root, pem, now=now, forced=forced)
        removed = self._machine.state.removed_keys.rows.values()
        if steps.next_root(*current) is not None and any(each.server for each in removed):
            # that server had the key of the prepared root
            return Change(after_removal(change.trust, server=True), change.secrets)
        return change

    async def _store(
        self, change: Change, origin: Origin = SERVER, *, forget_removed_before: int = 0
    ) -> None:
        trust, secrets = change
        write = SetHostTrust(trust, trust.modify_index, secrets, forget_removed_before)
        if not await self._submit(write, origin):
            raise Overloaded("the hosts' records changed meanwhile; try again")
        if (step := trust.rotation) is not None:
            log.info("rotation step stored", of=step.secret, step=step.step, forced=step.forced)


def _linked_to_restored_root(current: Change) -> Change:
    """Cross-sign the root of rebuilt servers, so that the hosts of their snapshot accept them."""
    from lictor.registry.hosts import agent_ca  # loads cryptography

    trust, secrets = current
    roots = {root.key_id: root for root in trust.roots}
    chain: tuple[str, ...] = ()
    if old_key := secrets.root_keys.get(trust.restored_key_id):
        new, old = roots[trust.signing_key_id], roots[trust.restored_key_id]
        chain = (agent_ca.cross_sign(new, old, old_key), *trust.cross_signed)
    linked = replace(trust, cross_signed=chain[: steps.MAX_CROSS_SIGNED], restored_key_id="")
    return Change(replace(linked, generation=trust.generation + 1), secrets)


def _cross_sign(current: Change) -> tuple[str, ...]:
    """The certificates that lead from the next root to the earlier ones."""
    from lictor.registry.hosts import agent_ca  # loads cryptography

    trust, secrets = current
    new, old_key = steps.next_root(trust, secrets), secrets.root_keys.get(trust.signing_key_id)
    if new is None or old_key is None:  # the cluster was adopted without its CA's key
        return ()
    old = next(root for root in trust.roots if root.key_id == trust.signing_key_id)
    return (agent_ca.cross_sign(new, old, old_key), *trust.cross_signed)
