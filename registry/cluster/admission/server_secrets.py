"""The secrets by which a server shows that it belongs: its server key, and tokens.

A token that may write ACLs can save a snapshot, so its holder gains nothing by getting the log.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Final, Protocol

import msgspec
import structlog

from lictor.registry.compat.uuids import secret_uuid
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.errors import PermissionDenied, Refused, RegistryError, Unavailable
from lictor.registry.model.acl import MANAGEMENT_ID, secret_digest
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.model.server_key import NO_SECRET, ServerKey
from lictor.registry.rpc.codec import raised, result_of
from lictor.registry.rpc.protocol import Failed, Returned
from lictor.registry.rpc.secret_proofs import (
    MAX_PROOFS,
    ProveSecrets,
    SecretProofs,
    StoreServerKey,
    prove,
    proven,
)
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.readiness import MAX_LAG
from lictor.registry.server.server import Server
from lictor.registry.state.commands.acl.bootstrap import reset_index
from lictor.runtime.interfaces import Runtime
from lictor.runtime.logs.throttle import LogThrottle
from lictor.shell import command_line

log = structlog.get_logger("cluster")

KEY_FILE: Final = "server-key.json"

CALL_TIMEOUT: Final = 1.0
"""Seconds for a challenge, for the handover of a key, and for resolving a token."""

MAX_STORED_TOKENS: Final = 8
"""Management tokens of its own state that a server offers. The oldest are the likeliest to last."""

REMINDER_PERIOD: Final = 15.0
"""Seconds between two warnings about one server. The doctor reports a repeated warning."""


def admit_command(name: str) -> str:
    """The command that admits the server ``name``."""
    return command_line("lictor operator raft admit {}", name)


def refusal(name: str, *, has_acls: bool) -> tuple[str, str]:
    """Why the server ``name`` is not admitted, and what admits it."""
    command = admit_command(name)
    if not has_acls:
        reason = "it runs without ACLs, and would serve all data to any caller"
        return reason, f"give it acl.enabled and acl.default_policy, and then run `{command}`"
    reason = "it has no token with acl:write in acl.tokens.initial_management or agent"
    return reason, f"if it is your server, run `{command}` against another agent"


class AgentTokens(Protocol):
    """The agent's present tokens; each is empty if it is not set."""

    @property
    def agent(self) -> str:
        """For the agent's internal operations."""

    @property
    def replication(self) -> str:
        """For ACL replication from the primary datacenter."""


class ServerKeyFile:
    """A server's copy of the server key: in its data directory, or only in memory without one."""

    def __init__(self, config: AgentConfig, runtime: Runtime) -> None:
        self._disk = runtime.disk
        self.path = Path(config.data_dir, KEY_FILE) if config.data_dir and not config.dev else None
        self.key = ServerKey()
        if self.path is not None and KEY_FILE in self._disk.names(self.path.parent):
            try:
                self.key = msgspec.json.decode(self._disk.read(self.path), type=ServerKey)
            except (OSError, ValueError) as error:
                log.warning("server key not loaded", path=str(self.path), error=str(error))
                self.key = ServerKey((secret_uuid(),))  # no peer has it, until a token is proved

    def store(self, key: ServerKey) -> None:
        """Use ``key``, once it is on disk. Raises Unavailable if it cannot be written."""
        try:
            if self.path is not None:
                self._disk.write_atomic(self.path, msgspec.json.encode(key))
        except OSError as error:
            raise Unavailable(f"the server key was not stored: {error}") from error
        self.key = key

    def allow_any_cluster(self) -> None:
        """Require no proof, but keep the secrets: the server has lost or never had a log."""
        if NO_SECRET not in self.key.secrets:
            self.store(ServerKey((*self.key.secrets, NO_SECRET)))


class ServerSecrets:
    """Answers the challenges of other servers, and challenges them."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        server: Server,
        *,
        key_file: ServerKeyFile,
        tokens: AgentTokens | None,
    ) -> None:
        self._config = config
        self._clock = runtime.clock
        self._server = server
        self._tokens = tokens
        self.key_file = key_file
        self._reminders = LogThrottle(REMINDER_PERIOD)
        self.is_refused = False
        """Whether the last challenge said that this server is not admitted."""
        self.exempt: frozenset[int] = frozenset()
        """The Raft ids of the members that have gone back to a release without a server key."""

    @property
    def is_open(self) -> bool:
        """Whether any caller could get a management token, or needs none."""
        acl, server = self._config.acl, self._server
        is_primary = self._config.primary_datacenter == self._config.datacenter
        awaits_bootstrap = is_primary and not acl.tokens.initial_management
        is_current = server.raft.is_leader or server.last_contact < MAX_LAG
        return not acl.enabled or (
            awaits_bootstrap and is_current and not reset_index(server.machine.state)
        )

    # -- this server's secrets ---------------------------------------------------------------------

    def own_tokens(self) -> list[str]:
        """The tokens of this server's settings, and some management tokens of its state.

        The stored ones let a former member come back, and one that has lost its server key.
        """
        stored = self._server.machine.state.tokens.by("policy", MANAGEMENT_ID)
        oldest = sorted(stored, key=lambda token: token.create_index)[:MAX_STORED_TOKENS]
        agent_token = self._tokens.agent if self._tokens else ""
        configured = (
            self._config.acl.tokens.initial_management,
            agent_token,
            self._replication_token,
        )
        secrets = (*configured, *(token.secret_id for token in oldest))
        return list(dict.fromkeys(filter(None, secrets)))

    @property
    def _replication_token(self) -> str:
        return self._tokens.replication if self._tokens else ""

    def _stored_tokens(self, digests: Iterable[str]) -> list[str]:
        tokens = self._server.machine.state.tokens
        asked = islice(digests, MAX_PROOFS)
        return [token.secret_id for digest in asked for token in tokens.by("secret", digest)]

    # -- answering ---------------------------------------------------------------------------------

    def answer(self, challenge: ProveSecrets) -> SecretProofs:
        """Prove this server's secrets. Raises Refused if the challenge is for another address."""
        config, key = self._config, self.key_file.key
        hosts, port = (config.advertise_lan, config.advertise_wan), config.listeners.rpc.port
        if all(challenge.address != Listen(host, port).text for host in hosts):
            raise Refused("the challenge is for another address")
        self._note_refusal(is_refused=challenge.is_refused and not self._server.known_leader)
        secrets = [*key.secrets, *self._stored_tokens(challenge.digests)]
        # A proof lets its receiver try guesses at a weak token, so a member gives few.
        if not self._server.known_leader:
            secrets += self.own_tokens()
        elif self._replication_token:
            secrets.append(self._replication_token)
        proofs = tuple(prove(secret, challenge) for secret in dict.fromkeys(secrets))
        return SecretProofs(key.digest, key.generation, proofs[:MAX_PROOFS])

    def _note_refusal(self, *, is_refused: bool) -> None:
        self.is_refused = is_refused
        if is_refused and self._reminders.due(None, self._clock.now()):
            reason, fix = refusal(self._config.node_name, has_acls=self._config.acl.enabled)
            log.warning(
                "this server is not admitted, and stays outside Raft", reason=reason, fix=fix
            )

    def accept_key(self, call: StoreServerKey) -> None:
        """Store the key of a server that shares a secret with this one, or any key without a log.

        Raises:
            PermissionDenied: it does not.
            Unavailable: the key cannot be written.
        """
        secrets = [*self.key_file.key.secrets, *self.own_tokens()]
        if not (self._server.raft.last_index or self._server.raft.is_recovering):
            secrets.append(NO_SECRET)  # the key can change between its handover and the first entry
        shared = proven(secrets, [call.proof], call.key)
        if not any(shared) and self._server.older_servers():
            raise PermissionDenied("its cluster gets a server key once all servers are upgraded")
        if not shared:
            raise PermissionDenied(
                f"it has another server key; delete {self.key_file.path} there, and restart it"
            )
        self.key_file.store(call.key)
        self.is_refused = False

    # -- challenging -------------------------------------------------------------------------------

    def new_challenge(self, address: str, *, is_refused: bool = False) -> ProveSecrets:
        """A challenge for a server of this datacenter."""
        return ProveSecrets(secret_uuid(), address, is_refused=is_refused)

    def remote_challenge(self, address: str) -> ProveSecrets:
        """A challenge for another datacenter. A primary stores the replication token."""
        token = self._replication_token
        return ProveSecrets(secret_uuid(), address, (secret_digest(token),) if token else ())

    async def is_proven_by_remote(self, challenge: ProveSecrets, answer: SecretProofs) -> bool:
        """Whether ``answer`` proves this secondary's replication token, or a token of ours."""
        token = self._replication_token
        if token and proven([token], answer.proofs, challenge):
            return True  # only the primary could resolve it, and this may be the primary
        return await self.proven_token(challenge, answer) is not None

    async def ask(self, challenge: ProveSecrets) -> SecretProofs:
        """Send ``challenge`` within this datacenter. Raises OSError or RegistryError."""
        answer: SecretProofs = result_of(
            await self._call(challenge.address, challenge), SecretProofs
        )
        return answer

    async def hand_over(self, address: str, shared_secret: str) -> None:
        """Give the server at ``address`` the server key. Raises OSError or RegistryError."""
        key = self.key_file.key
        await self._call(address, StoreServerKey(key, prove(shared_secret, key)))

    async def _call(self, address: str, call: ProveSecrets | StoreServerKey) -> Returned:
        calling = self._server.pool.call(address, call)
        outcome = await within(self._clock, CALL_TIMEOUT, calling, peer=address)
        if isinstance(outcome, Returned):
            return outcome
        raise raised(outcome) if isinstance(outcome, Failed) else Unavailable("it is not ready")

    async def proven_token(self, challenge: ProveSecrets, answer: SecretProofs) -> str | None:
        """A token that ``answer`` proves and that may write ACLs here; ``None`` if it has none."""
        known = [*self.own_tokens(), *self._stored_tokens(each.digest for each in answer.proofs)]
        for secret in proven(dict.fromkeys(known), answer.proofs, challenge):
            if await self._may_write_acls(secret):
                return secret
        return None

    async def _may_write_acls(self, secret: str) -> bool:
        server = self._server
        if (local := server.authorizer_of(secret)) is not None:  # it needs no leader
            return local[0].allows("acl", "", "write")
        reading = server.read(WithToken(ReadRights(), secret, server.acl_settings), mode="stale")
        try:
            granted = (await within(self._clock, CALL_TIMEOUT, reading)).value
        except RegistryError as error:  # it is deleted, or only the primary knows it
            log.debug("proven token not resolved", error=str(error))
            return False
        return bool(granted.authorizer.allows("acl", "", "write"))
