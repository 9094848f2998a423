"""When an agent's certificates and tokens expire, and from when that needs an operator."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Final, NamedTuple

import structlog

from lictor.registry.backend.interface import Registry
from lictor.registry.config.tls_files import (
    EXPIRY_WARNING,
    RENEWAL_WARNING,
    TLSFiles,
    chain_period,
    is_issued,
    periods,
)
from lictor.registry.errors import RegistryError
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.questions.acl import ReadOwnToken
from lictor.registry.rpc.tls import Security
from lictor.runtime.interfaces import Clock

from .acl.tokens import AgentTokens

log = structlog.get_logger("agent")

AUTO_ENCRYPT_WARNING: Final = 0.05
"""A share of the certificate's lifetime. It is renewed with at least a tenth left."""

TOKEN_WARNING: Final = 0.1
"""A share of the token's lifetime, so that one which a login keeps replacing is not reported."""

CHECK_INTERVAL: Final = 600.0
"""Seconds between two checks for the log, and until a failed lookup of a token is repeated."""

LOG_INTERVAL: Final = 3600.0


class Expiry(NamedTuple):
    """The end of one credential."""

    credential: str
    """Its kind, such as ``cert_file`` or ``agent_token``."""
    at: float
    """Seconds since the Unix epoch."""
    warning: float
    """Seconds before that from which it is reported."""
    path: str = ""


def file_expiries(interfaces: tuple[TLSFiles, ...]) -> Iterator[Expiry]:
    """Those of the certificates and CAs that an agent has loaded."""
    for files in interfaces:
        is_managed = is_issued(files.chain)
        for path, (start, end) in periods((files,)).items():
            if not end:
                continue
            if path != files.cert_path:
                is_agent_ca = is_managed or path in files.substituted
                yield Expiry("agent_ca" if is_agent_ca else "ca_file", end, EXPIRY_WARNING, path)
            elif is_managed:
                yield Expiry("host_certificate", end, (end - start) * RENEWAL_WARNING)
            else:
                yield Expiry("cert_file", end, EXPIRY_WARNING, path)


def token_expiry(kind: str, token: ACLToken) -> Expiry | None:
    """That of the agent's token of ``kind``; ``None`` if it does not expire."""
    if not token.expires_at:
        return None
    lifetime = (token.expires_at - token.created_at) / 1e9
    warning = min(EXPIRY_WARNING, lifetime * TOKEN_WARNING)
    return Expiry(f"{kind}_token", token.expires_at / 1e9, warning)


def earliest(expiries: Iterable[Expiry]) -> list[Expiry]:
    """The first to expire of each kind of credential."""
    found: dict[str, Expiry] = {}
    for each in sorted(expiries):
        found.setdefault(each.credential, each)
    return list(found.values())


class _Lookup(NamedTuple):
    secret: str
    expiry: Expiry | None
    repeat_at: float = inf
    """A token's expiry never changes, so only a failed lookup is repeated."""


class Expiries:
    """The expiries of the credentials that one agent uses now."""

    def __init__(
        self, servers: Registry, clock: Clock, security: Security, tokens: AgentTokens | None
    ) -> None:
        self._servers = servers
        self._clock = clock
        self._security = security
        self._tokens = tokens
        self._lookups: dict[str, _Lookup] = {}
        """By the kind of token."""
        self._next_log = -inf

    def current(self) -> list[Expiry]:
        """One for each kind of credential that is known to expire."""
        found = list(file_expiries(self._security.files_in_use()))
        if (auto := self._security.auto_certificate) is not None:
            start, end = chain_period(auto.chain.encode())
            found.append(Expiry("auto_encrypt", end, (end - start) * AUTO_ENCRYPT_WARNING))
        secrets = self._secrets()
        for kind, lookup in self._lookups.items():
            if lookup.expiry is not None and lookup.secret == secrets.get(kind):
                found.append(lookup.expiry)
        return earliest(found)

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            await self._clock.sleep(CHECK_INTERVAL)
            await self.check()

    async def check(self) -> None:
        """Look up the tokens that are new, and log what expires soon."""
        for kind, secret in self._secrets().items():
            last = self._lookups.get(kind)
            if last is None or last.secret != secret or last.repeat_at <= self._clock.now():
                self._lookups[kind] = await self._look_up(kind, secret)
        if self._clock.now() >= self._next_log:
            self._log()

    def _secrets(self) -> dict[str, str]:
        return {} if self._tokens is None else self._tokens.cluster_tokens()

    async def _look_up(self, kind: str, secret: str) -> _Lookup:
        token = None
        try:
            token = (await self._servers.with_token(secret).read(ReadOwnToken(secret))).value
        except RegistryError as error:  # the doctor reports a token that does not work
            log.debug("token expiry not read", kind=kind, error=str(error))
        if token is None:
            return _Lookup(secret, None, self._clock.now() + CHECK_INTERVAL)
        return _Lookup(secret, token_expiry(kind, token))

    def _log(self) -> None:
        for each in self.current():
            left = each.at - self._clock.wall()
            if left >= each.warning:
                continue
            self._next_log = self._clock.now() + LOG_INTERVAL
            fields = {"credential": each.credential} | ({"path": each.path} if each.path else {})
            if left > 0:
                log.warning("credential expires soon", **fields, days=round(left / 86_400, 2))
            else:
                log.error("credential has expired", **fields)
