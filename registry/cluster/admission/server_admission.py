"""Decides which servers may join Raft, and gives them the server key.

With ACLs, a server is admitted if it proves the server key or a token with ``acl:write``, if it is
a recorded host, or if an operator names it. Before the ACL bootstrap, every server is admitted.

Under a format hold, a member may go back to a release that has no server key. Only that member is
then exempt from proving it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from itertools import compress
from operator import not_
from typing import Final

import structlog

from lictor.registry.cluster.host_eviction import HostEviction
from lictor.registry.compat.uuids import secret_uuid
from lictor.registry.errors import RegistryError
from lictor.registry.model.format_version import Since
from lictor.registry.model.server_key import NO_SECRET, ServerKey, next_key
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.secret_proofs import ProveSecrets, SecretProofs, proven
from lictor.registry.server.server import Server
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.runtime.interfaces import Clock
from lictor.runtime.logs.throttle import LogThrottle

from .server_secrets import REMINDER_PERIOD, ServerSecrets, refusal

log = structlog.get_logger("autopilot")

RECHECK_INTERVAL: Final = 30.0
"""Seconds after which a member is asked for its key again. It may have restarted on older data."""

REFUSAL_DELAY: Final = 3.0
"""Seconds until a refusal is reported. A token or a host's record may just be on its way."""


class ServerAdmission:
    """One server's decisions about the others. The leader's autopilot drives it."""

    def __init__(
        self,
        clock: Clock,
        server: Server,
        *,
        secrets: ServerSecrets,
        hosts: HostEviction,
        has_server_name: Callable[[str], bool],
    ) -> None:
        """``has_server_name`` checks the certificate at an address that has just answered."""
        self._clock = clock
        self._server = server
        self._secrets = secrets
        self._key_file = secrets.key_file
        self._hosts = hosts
        self._has_server_name = has_server_name
        self._reminders = LogThrottle(REMINDER_PERIOD)
        self._confirmed: dict[int, tuple[ServerKey, float]] = {}
        """By Raft id, the key that a member stores, and until when that counts."""
        self._refused_since: dict[int, float] = {}
        self._were_exempt: set[int] = set()
        """Such a member may have no key when it is upgraded, and is given one without a proof."""
        self.named: dict[int, str] = {}
        """The servers that an operator is admitting at this moment, by Raft id, with the last
        reason why each was not added."""

    def has_key(self, raft_id: int) -> bool:
        """Whether a member is known to store this server's key, or needs none."""
        key = self._key_file.key
        confirmed, until = self._confirmed.get(raft_id, (None, 0.0))
        if raft_id == self._server.raft.node_id or raft_id in self._secrets.exempt:
            return True
        return not any(key.secrets) or (confirmed == key and self._clock.now() < until)

    def _may_lack_key(self, server: ServerInfo) -> bool:
        """Whether ``server`` is of a release without a server key, and the format allows that."""
        recorded = recorded_format(self._server.machine.state)
        return max(server.format_version, recorded) < Since.SERVER_KEY

    async def review_exemptions(self, alive: Sequence[ServerInfo]) -> None:
        """Exempt the members that have gone back. Gossip can be forged, so each is asked."""
        members = self._server.raft.configuration.members
        claimed = [each.raft_id for each in alive if self._may_lack_key(each)]
        claimed = [each for each in claimed if each in members and any(self._key_file.key.secrets)]
        verdicts = await asyncio.gather(*map(self._is_upgraded, claimed))
        self._secrets.exempt = frozenset(compress(claimed, map(not_, verdicts)))
        self._were_exempt = (self._were_exempt | self._secrets.exempt) & set(members)
        if recorded_format(self._server.machine.state) >= Since.SERVER_KEY:
            self._were_exempt.clear()

    async def _is_upgraded(self, member: int) -> bool:
        """Whether a release with a server key answers at the address that Raft has for it."""
        try:
            address = self._server.raft.address_of(member) or ""
            await self._secrets.ask(self._secrets.new_challenge(address))
        except OSError, RegistryError:  # it may have gone back at a new address
            return False
        return True

    def reset(self) -> None:
        """Forget what was learned as the leader."""
        self._confirmed.clear()

    # -- new servers -------------------------------------------------------------------------------

    async def admitted(self, candidates: Sequence[ServerInfo]) -> list[ServerInfo]:
        """The ``candidates`` that may join Raft. They have just answered a call."""
        eligible = list(filter(self._is_eligible, candidates))
        verdicts = await asyncio.gather(*(self._admit(each) for each in eligible))
        return [each for each, is_admitted in zip(eligible, verdicts, strict=True) if is_admitted]

    def _is_eligible(self, candidate: ServerInfo) -> bool:
        if not self._has_server_name(candidate.rpc_address):
            fix = "if it is your server, give it one from `lictor tls cert create -server`"
            self._remind(
                candidate, "its certificate lacks the name of this datacenter's servers", fix
            )
            return False
        return self._hosts.may_join(candidate)

    async def _admit(self, candidate: ServerInfo) -> bool:
        """Whether ``candidate`` belongs to the cluster. If so, it now has the server key."""
        key, raft_id, address = self._key_file.key, candidate.raft_id, candidate.rpc_address
        is_fit = candidate.has_acls or raft_id in self._server.raft.configuration.members
        is_named = raft_id in self.named or self._hosts.is_recorded(candidate)
        is_named |= raft_id in self._were_exempt and not self._may_lack_key(candidate)
        is_trusted = self._secrets.is_open or (is_fit and is_named)
        if is_trusted and (not any(key.secrets) or self._may_lack_key(candidate)):
            return True
        now = self._clock.now()
        is_overdue = now >= self._refused_since.get(raft_id, now) + REFUSAL_DELAY
        is_refused = is_overdue and not is_trusted and self._server.raft.is_leader
        challenge = self._secrets.new_challenge(address, is_refused=is_refused)
        try:
            is_older = candidate.format_version < Since.SERVER_KEY
            answer = SecretProofs() if is_older else await self._secrets.ask(challenge)
            shared = await self._shared_secret(raft_id, challenge, answer) if is_fit else None
            if shared is None and not is_trusted:
                self._refused_since.setdefault(raft_id, now)
                if is_refused:
                    self._remind(candidate, *refusal(candidate.name, has_acls=is_fit))
                return False
            is_behind = self._server.raft.is_leader or answer.key_generation < key.generation
            if any(key.secrets) and answer.key_digest != key.digest and is_behind:
                await self._secrets.hand_over(address, shared or NO_SECRET)
        except (OSError, RegistryError) as error:
            self._tell_operator(raft_id, str(error))
            if self._reminders.due((raft_id, str(error)), now):
                log.warning(
                    "server's admission not completed", member=candidate.name, error=str(error)
                )
            return False
        self._refused_since.pop(raft_id, None)
        self._were_exempt.discard(raft_id)
        self._confirmed[raft_id] = key, now + RECHECK_INTERVAL
        return True

    async def _shared_secret(
        self, raft_id: int, challenge: ProveSecrets, answer: SecretProofs
    ) -> str | None:
        """The secret by which a server has shown that it belongs; ``None`` if there is none."""
        is_member = raft_id in self._server.raft.configuration.members
        secrets = [each for each in self._key_file.key.secrets if each or is_member]
        if shared := proven(secrets, answer.proofs, challenge):
            return shared[-1]
        return await self._secrets.proven_token(challenge, answer)

    def _tell_operator(self, raft_id: int, reason: str) -> None:
        if raft_id in self.named:
            self.named[raft_id] = reason

    def _remind(self, candidate: ServerInfo, reason: str, fix: str) -> None:
        self._tell_operator(candidate.raft_id, f"{reason}; {fix}")
        if self._reminders.due(candidate.raft_id, self._clock.now()):
            name, address = candidate.name, candidate.address
            log.warning("server not admitted", member=name, address=address, reason=reason, fix=fix)

    # -- members -----------------------------------------------------------------------------------

    async def distribute_key(self, alive: Sequence[ServerInfo], answering: Collection[int]) -> bool:
        """Take the leader's next step with the server key; return whether another should follow.

        ``answering`` are the members that have just answered a call.

        Raises:
            Unavailable: the key cannot be written.
        """
        members, live = self._server.raft.configuration.members, {each.raft_id for each in alive}
        self._refused_since = {each: at for each, at in self._refused_since.items() if each in live}
        self._confirmed = {
            each: self._confirmed[each] for each in self._confirmed.keys() & answering
        }
        key = self._key_file.key
        if not (self._secrets.is_open or self._server.older_servers()):
            confirmed = list(filter(self.has_key, members))
            planned = next_key(key, members, confirmed=confirmed, new_secret=secret_uuid)
            if planned != key:
                self._key_file.store(planned)
        await self.update_members([each for each in alive if each.raft_id in answering])
        return self._key_file.key != key

    async def update_members(self, servers: Sequence[ServerInfo]) -> None:
        """Give the key to the members among ``servers`` that lack it.

        A server without a leader does so too, since it may need such a member to elect one.
        """
        raft = self._server.raft
        members = (each for each in servers if each.raft_id in raft.configuration.members)
        lacking = [
            each
            for each in members
            if each.rpc_address == raft.address_of(each.raft_id) and not self.has_key(each.raft_id)
        ]
        if lacking:
            await asyncio.gather(*(self._admit(each) for each in lacking))
