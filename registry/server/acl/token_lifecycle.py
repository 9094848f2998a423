"""The leader's ACL token work: bootstrap, login, logout and expiry."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog

from lictor import phrases
from lictor.registry.acl.auth.binding_rules import bound, token_name
from lictor.registry.acl.auth.http_client import HTTPClient
from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.compat.encoding import encode_json
from lictor.registry.compat.uuids import secret_uuid
from lictor.registry.errors import NoToken, PermissionDenied, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteToken,
    ExpireTokens,
    InitializeACL,
    SetToken,
)
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.commands.federation import CopyPolicies, CopyTokens
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.model.questions.acl import ReadToken
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.commands.acl.bootstrap import is_new_secret, reset_index
from lictor.registry.state.commands.acl.tokens import MAX_TOKEN_TTL, is_replicated, require_reset
from lictor.registry.state.commands.federation.replication import follows
from lictor.registry.state.commands.seeds import SECONDARY, TRACKS_TOKENS, is_used, token_seed
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Topic
from lictor.runtime.interfaces import Runtime, uuid4

if TYPE_CHECKING:
    from lictor.registry.acl.auth.validator import LoginValidator

log = structlog.get_logger("leader")

RESET_FILE: Final = "acl-bootstrap-reset"

RETRY: Final = 1.0
"""Seconds until a failed write is retried."""

MAX_SLEEP: Final = 60.0
"""Most seconds between two checks of the wall clock, which may be stepped."""

MAX_DELETIONS: Final = 1024
"""Tokens per command."""


def _as_holder(origin: Origin, token: ACLToken) -> Origin:
    """``origin``, attributed to the token that the request creates or destroys."""
    return Origin(token.accessor_id, origin.address, origin.request_id)


class TokenLifecycle:
    """Creates the built-in tokens and deletes expired ones. Idle on a follower."""

    def __init__(
        self,
        machine: FSM,
        runtime: Runtime,
        submit: Callable[[AnyCommand, Origin], Awaitable[object]],
        *,
        datacenter: str,
        web: HTTPClient,
        management: str = "",
        directory: Path | None = None,
        is_primary: bool = True,
        primary_datacenter: str = "",
        log_time: Callable[[], int] | None = None,
    ) -> None:
        """``management``: the secret of the configured initial management token.

        ``is_primary``: false if global tokens are replicated, whatever records this datacenter has.
        ``primary_datacenter``: the only one that may be bootstrapped; empty for this one.
        ``directory``: where an operator puts the bootstrap reset file.
        ``log_time``: the clock of expiration times, which stays ahead after the wall clock is set
        back; by default the wall clock.
        """
        self._log_time = log_time or (lambda: int(runtime.clock.wall() * NANOSECONDS))
        self._machine = machine
        self._runtime = runtime
        self._clock = runtime.clock
        self._reset = directory / RESET_FILE if directory is not None else None
        self._submit = submit
        self._datacenter = datacenter
        self._web = web
        self._is_primary = is_primary
        self._primary_datacenter = primary_datacenter or datacenter
        self._validator: LoginValidator | None = None
        self._management = self._first(management, phrases.INITIAL_TOKEN) if management else None
        self._is_management_valid = False
        self._valid_before_restore: bool | None = None
        self._seeds: tuple[str, ...] = ()
        """What this leader has to record, once every server can apply that."""
        self._is_initialized = False
        self._expired_until = 0
        """The log time up to which expiry was applied to replicated tokens, which stay stored."""
        self._changed = asyncio.Event()
        self._routine = LeaderRoutine("tokens")
        machine.listen(self._follow)

    def set_primary(self, datacenter: str, *, replicates_tokens: bool) -> None:
        """Take another primary datacenter, while the routine is stopped."""
        self._primary_datacenter, self._is_primary = datacenter, not replicates_tokens

    @property
    def is_initializing(self) -> bool:
        """Whether this leader has yet to write the built-in tokens and policies."""
        return not self._is_initialized

    def lead(self) -> None:
        """Start the routine."""
        self._is_initialized = False
        self._valid_before_restore = None
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    def _follow(self, topics: set[Topic]) -> None:
        if not self._routine.is_running:
            return
        if not topics:  # a snapshot was restored
            self._is_initialized = False
            self._valid_before_restore = self._is_management_valid
        if not topics or ("acl-tokens",) in topics or ("migration",) in topics:
            self._is_management_valid = self._has_management_token()
            self._changed.set()

    def _has_management_token(self) -> bool:
        token = self._management
        return token is not None and stored_token(self._machine.state, token.secret_id) is not None

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            try:
                wait = await self._run_once()
            except RegistryError as error:
                log.warning("acl token maintenance failed", error=str(error))
                wait = RETRY
            await self._clock.wait(self._changed, until=self._clock.now() + wait)

    async def _run_once(self) -> float:
        """Write the built-in records and expire tokens; return the seconds until the next round."""
        is_owner = not consul_owns(self._machine.state)
        if is_owner and not self._is_initialized:
            self._expired_until = 0
            self._seeds = self._used_seeds()
            await self._submit(InitializeACL(self._token_to_create()), SERVER)
            self._valid_before_restore = None
            self._is_management_valid = self._has_management_token()
            if READ_ONLY.id not in self._machine.state.policies.rows:
                # a copy, because every release applies that command in the same way
                await self._submit(CopyPolicies(written=(READ_ONLY,)), SERVER)
            self._is_initialized = True
        if self._until_next_expiry() <= 0:
            now = self._log_time()
            log.info("tokens expired", count=await self._submit(ExpireTokens(), SERVER))
            if is_owner and self._primary_datacenter == self._datacenter:
                await self._delete_expired_copies()
            self._expired_until = now
        longest = MAX_SLEEP if not is_owner or await self._record_seeds() else RETRY
        return min(longest, max(0.0, self._until_next_expiry()))

    def _used_seeds(self) -> tuple[str, ...]:
        own = () if self._management is None else (token_seed(self._management.secret_id),)
        if self._follows_primary:
            return (SECONDARY, *own)
        # without a secret here, another server may have one that an older release has deleted
        return (TRACKS_TOKENS, *own) if own or not reset_index(self._machine.state) else ()

    async def _record_seeds(self) -> bool:
        """Whether they are recorded."""
        if not all(is_used(self._machine.state, name) for name in self._seeds):
            try:
                await self._submit(RecordSeeds(self._seeds), SERVER)
            except RegistryError as error:
                log.debug("initial management token not recorded yet", error=str(error))
                return False
        return True

    async def _delete_expired_copies(self) -> None:
        """In a promoted secondary, no primary deletes the tokens that were once replicated."""
        state = self._machine.state
        gone = list(map(str, state.tokens.ranked_below(state.time + 1)))
        for at in range(0, len(gone), MAX_DELETIONS):
            await self._submit(CopyTokens(gone=tuple(gone[at : at + MAX_DELETIONS])), SERVER)

    def _token_to_create(self) -> ACLToken | None:
        """The initial management token, if this cluster has never had it."""
        token, state = self._management, self._machine.state
        if token is None:
            return None
        if self._follows_primary:
            log.warning(
                "acl.tokens.initial_management has no effect: "
                "tokens come from the primary datacenter",
                primary_datacenter=self._primary_datacenter,
            )
            return None
        if self._has_management_token():
            return None
        if is_new_secret(state, token.secret_id, valid_before_restore=self._valid_before_restore):
            log.info(
                "creating the token of acl.tokens.initial_management", accessor=token.accessor_id
            )
            return token
        log.warning(
            "acl.tokens.initial_management has no effect: its token counts as deleted",
            fix="remove the setting, or give it a new secret",
        )
        return None

    def valid_reset_file(self) -> str:
        """The path of this server's reset file, if that allows a bootstrap; else empty."""
        reset = self._allowed_reset()
        return str(self._reset) if reset and reset == reset_index(self._machine.state) else ""

    @property
    def _follows_primary(self) -> bool:
        """Whether another datacenter is the authority for global tokens."""
        is_secondary = self._primary_datacenter != self._datacenter
        return not self._is_primary or (is_secondary and follows(self._machine.state, "acl"))

    def _until_next_expiry(self) -> float:
        """Seconds until the next token expires; infinite if none does."""
        state = self._machine.state
        ends = (
            int(end)
            for end, key in state.tokens.ranking
            if end > self._expired_until or not is_replicated(state, state.tokens.rows[key])
        )
        return (next(ends, inf) - self._log_time()) / NANOSECONDS

    # -- requests ----------------------------------------------------------------------------------

    async def bootstrap(self, request: BootstrapToken) -> ACLToken:
        """Create a management token: once, or again with a reset file."""
        secret, origin = request.secret or secret_uuid(), request.origin
        if self._primary_datacenter != self._datacenter:
            is_joined = self._follows_primary
            raise PermissionDenied(
                f"{phrases.PERMISSION_DENIED}: ACL bootstrap is only allowed "
                "in the primary datacenter "
                f'"{self._primary_datacenter}". Its tokens are valid in "{self._datacenter}" once '
                + ("it is reachable" if is_joined else "`lictor operator federation join` has run")
            )
        token = self._first(secret, phrases.BOOTSTRAP_TOKEN)
        state, reset = self._machine.state, self._allowed_reset()
        made = state.bootstrap.rows.get(ONLY)
        stored, expected = made.modify_index if made else 0, reset_index(state)
        if expected == stored:  # the state machine checks it, and so audits a refusal
            command = BootstrapACL(token, reset)
        else:
            require_reset(reset, expected)
            command = BootstrapACL(token, stored)
        accessor = await self._submit(command, _as_holder(origin, token))
        if reset and self._reset is not None:
            self._runtime.disk.remove(self._reset)
        log.info("acl bootstrap completed", accessor=accessor)
        return self._written(accessor)

    def _allowed_reset(self) -> int:
        """The index in the bootstrap reset file; 0 if the file is missing or invalid."""
        if self._reset is None:
            return 0
        try:
            return int(self._runtime.disk.read(self._reset))
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            log.warning(
                "acl bootstrap reset file unreadable", path=str(self._reset), error=str(error)
            )
            return 0

    async def log_in(self, request: LogIn) -> ACLToken:
        """Validate the proof, and create a token with what the binding rules grant."""
        state, key = self._machine.state, request.method.lower()
        method = state.auth_methods.rows.get(key)
        if method is None:
            raise NoToken(phrases.ACL_NOT_FOUND)
        if self._validator is None:
            # loads JWT and OpenSSL code, which only logins need
            from lictor.registry.acl.auth.validator import LoginValidator

            self._validator = LoginValidator(self._clock, self._web)
        proven = await self._validator.prove(method, request.proof, request.meta)
        given = bound(
            state.binding_rules.by("method", key),
            proven,
            kind=method.type,
            datacenter=self._datacenter,
        )
        roles = tuple(link for link in given.roles if any(state.roles.by("name", link.name)))
        policies = tuple(one for one in given.policies if any(state.policies.by("name", one.name)))
        if not (given.services or given.nodes or given.templated or roles or policies):
            raise PermissionDenied(phrases.PERMISSION_DENIED)
        meta = proven.confirmed_meta or request.meta
        suffix = f": {encode_json(meta).decode()}" if meta else ""
        token = ACLToken(
            accessor_id=uuid4(self._runtime.rng),
            secret_id=secret_uuid(),
            description=f"{phrases.LOGIN_TOKEN}{suffix}",
            name=token_name(method, proven, self._runtime.rng.getrandbits(64)),
            policies=policies,
            roles=roles,
            service_identities=given.services,
            node_identities=given.nodes,
            templated_policies=given.templated,
            local=method.token_locality != "global" or self._follows_primary,  # noqa: S105 - a place
            auth_method=method.name,
            create_index=0,
            modify_index=0,
        )
        ttl = method.max_token_ttl
        command = SetToken(token, ttl=ttl, long_lived=ttl > MAX_TOKEN_TTL)
        return self._written(await self._submit(command, _as_holder(request.origin, token)))

    async def log_out(self, request: LogOut) -> bool:
        """Delete the token, if a login created it."""
        token = stored_token(self._machine.state, request.secret)
        if token is None:
            raise NoToken(phrases.ACL_NOT_FOUND)
        if not token.auth_method:
            raise PermissionDenied(phrases.PERMISSION_DENIED)
        await self._submit(DeleteToken(token.accessor_id), _as_holder(request.origin, token))
        return True

    def _written(self, accessor: object) -> ACLToken:
        """The token that was just written."""
        found: ACLToken = self._machine.answers.get(ReadToken(str(accessor))).value
        return found

    def _first(self, secret: str, description: str) -> ACLToken:
        return ACLToken(
            accessor_id=uuid4(self._runtime.rng),
            secret_id=secret,
            description=description,
            local=False,
            create_index=0,
            modify_index=0,
        )
