"""``auto_encrypt``: client agents get their TLS certificate from the servers' Connect CA.

A client verifies the servers with ``ca_file``, and asks on a connection that needs no certificate
of its own. The request is authorized as any other: by the gossip key, and by ``node:write`` of the
agent token. The private key stays in memory; a restarted agent gets a new certificate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from lictor import phrases
from lictor.connect.ca import certificates, spiffe
from lictor.connect.ca.authority import leaf_name
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.mesh.leaf_certs import MAX_WAIT, RECHECK, ROOT_JITTER
from lictor.registry.agent.mesh.renewal import Renewal
from lictor.registry.client.client import RemoteServers
from lictor.registry.config import AgentConfig
from lictor.registry.errors import InvalidConfig, NoServers, PermissionDenied, RegistryError
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.responses import CARoots, IssuedLeaf
from lictor.registry.rpc.protocol import AuthenticatedCall, Call, SignLeaf
from lictor.registry.rpc.result_sender import Served
from lictor.registry.rpc.tls import AutoCertificate, Security
from lictor.registry.state.store import State
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime

log = structlog.get_logger("agent")

START_WAIT: Final = 5.0
"""Seconds that the listeners wait for the first certificate."""

FIRST_RETRY: Final = 0.25
MAX_RETRY: Final = 30.0
"""Seconds between two requests that fail."""

UNREACHABLE_RENEWAL: Final = 120.0
"""Seconds over which agents spread a renewal when no server answers them."""

UNKNOWN_TRUST_DOMAIN: Final = "unknown.consul"
"""The CA replaces it with the cluster's."""


def only_signing(
    handle: Callable[[Call], Awaitable[Served]],
) -> Callable[[Call], Awaitable[Served]]:
    """A server's ``handle``, restricted to what a peer without a certificate may ask."""

    async def restricted(call: Call) -> Served:
        inner = call.call if isinstance(call, AuthenticatedCall) else call
        if not (isinstance(inner, SignLeaf) and _is_for_agent(inner.request)):
            raise PermissionDenied(
                f"{phrases.PERMISSION_DENIED}: only an agent's certificate is issued here"
            )
        return await handle(call)

    return restricted


def _is_for_agent(request: str) -> bool:
    try:
        identity = spiffe.parse(certificates.read_request(request).uri)
    except certificates.Unusable, spiffe.NotAnIdentity:
        return False
    return isinstance(identity, spiffe.AgentIdentity)


def trust_roots(security: Security, state: State) -> None:
    """Have a server's port trust the CA roots that ``state`` has now."""
    try:
        security.set_mesh_roots(tuple(root.root_cert for root in state.ca_roots.rows.values()))
    except InvalidConfig as error:
        log.error("auto_encrypt: CA roots not trusted until a reload", error=str(error))  # noqa: TRY400


class AutoEncrypt:
    """Gets a client agent's certificate, and renews it before it expires or after a CA rotation."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        security: Security,
        *,
        issuer: RemoteServers,
        servers: RemoteServers,
        tokens: AgentTokens | None,
        on_first: Callable[[], None],
    ) -> None:
        """``issuer`` needs no certificate, ``servers`` does. ``on_first`` follows the first one."""
        self._tokens = tokens
        self._task: asyncio.Task[None] | None = None
        self._config = config
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._security = security
        self._issuer = issuer
        self._servers = servers
        self._on_first = on_first
        self._renewal: Renewal[AutoCertificate] = Renewal(runtime.rng)
        self._rescheduled = asyncio.Event()
        self.ready = asyncio.Event()
        """Set once there is a certificate."""

    async def start(self) -> None:
        """Start, and wait a little for the first certificate; retries go on in the background."""
        self._task = asyncio.get_running_loop().create_task(self._run())
        if self._config.retry_join or self._config.start_join:
            await self._clock.wait(self.ready, until=self._clock.now() + START_WAIT)

    async def close(self) -> None:
        """Stop renewing."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})
        await self._issuer.close()

    async def _run(self) -> None:
        with self._clock.notify_jumps(self._rescheduled):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._renew_when_due())
                await self.ready.wait()
                self._on_first()
                await self._follow_roots()

    async def _renew_when_due(self) -> None:
        backoff = Backoff(FIRST_RETRY, MAX_RETRY)
        while True:
            self._rescheduled.clear()
            now, wall = self._clock.now(), self._clock.wall()
            self._renewal.advance(wall)
            try:
                self._install()
                if (left := self._renewal.until_due(now=now, wall=wall)) > 0:
                    left = min(left, self._renewal.until_successor(wall), RECHECK)
                    await self._clock.wait(self._rescheduled, until=now + left)
                    continue
                await self._fetch()
            except NoServers:  # not joined yet, which the join itself reports
                await self._clock.sleep(FIRST_RETRY)
            except RegistryError as error:
                log.warning("auto_encrypt: no certificate issued", error=str(error))
                await self._clock.sleep(backoff.next() * self._rng.uniform(0.5, 1.0))
            else:
                backoff.reset()

    async def _fetch(self) -> None:
        config = self._config
        identity = spiffe.AgentIdentity(UNKNOWN_TRUST_DOMAIN, config.datacenter, config.node_name)
        key = certificates.make_key()
        request = certificates.make_request(
            certificates.read_key(key),
            uri=identity.uri,
            name=leaf_name(identity),
            dns=config.auto_encrypt.dns_san,
            ips=config.auto_encrypt.ip_san,
        )
        call: SignLeaf | AuthenticatedCall = SignLeaf(request)
        if self._tokens is not None:
            call = AuthenticatedCall(self._tokens.agent, SignLeaf(request))
        issued: IssuedLeaf = await self._issuer.execute(call, IssuedLeaf)
        certificate = AutoCertificate(issued.cert_pem, key)
        now, wall = self._clock.now(), self._clock.wall()
        if self._renewal.accept(certificate, issued, now=now, wall=wall):
            log.info("auto_encrypt: certificate issued", valid_before=issued.valid_before)
        else:
            log.warning(
                "auto_encrypt: certificate is not valid now; compare this clock with the leader's",
                valid_after=issued.valid_after,
                valid_before=issued.valid_before,
            )

    def _install(self) -> None:
        held = self._renewal.current
        if held is not None:
            if held.value is not self._security.auto_certificate:
                self._security.set_auto_certificate(held.value)
            self.ready.set()

    async def _follow_roots(self) -> None:
        index = 0
        while True:
            try:
                answer = await self._servers.read(ReadCARoots(), index=index, wait=MAX_WAIT)
                roots: CARoots = answer.value
                self._security.set_mesh_roots(tuple(root.root_cert for root in roots.roots))
            except RegistryError as error:
                # Servers that have dropped our root refuse the certificate, and so this read.
                log.warning("auto_encrypt: failed to read CA roots", error=str(error))
                index = 0  # the servers may come back with lower indexes
                self._renew_within(UNREACHABLE_RENEWAL, is_rejected=True)
                await self._clock.sleep(ROOT_JITTER * self._rng.random() + 1.0)
                continue
            index = max(answer.index, 1)  # a read with 0 does not block
            held = self._renewal.current
            if held is not None and roots.active_root_id not in {"", held.root}:
                self._renew_within(ROOT_JITTER)

    def _renew_within(self, seconds: float, *, is_rejected: bool = False) -> None:
        instant = self._clock.now() + seconds * self._rng.random()
        self._renewal.renew_by(instant, is_rejected=is_rejected)
        self._rescheduled.set()
