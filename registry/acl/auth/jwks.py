"""The cached signing keys of one identity provider: a JWKS URL, or OIDC discovery.

Invariants
    K1  One fetch at most is in flight; concurrent logins share it.
    K2  Only a well-formed key set replaces the keys, so an outage leaves the last good ones.
    K3  Logins start at most ``FETCH_BURST`` fetches at once and one per ``FETCH_INTERVAL``.

Source: OpenID Connect Core 1.0, section 10.1.1; RFC 7517.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from math import inf
from typing import Final, NamedTuple

import structlog

from lictor.connect.intentions.jose import MAX_KEYS, PublicKey, SigningKey, signing_key
from lictor.registry.errors import Refused
from lictor.runtime.interfaces import Clock

from .http_client import HTTPClient

log = structlog.get_logger("acl")

MAX_AGE: Final = 10.0
"""Seconds after which a login refreshes the keys first, so that a withdrawn key stops working."""

REFRESH_WAIT: Final = 2.0
"""Seconds from the start of a refresh after which logins try the cached keys without it."""

FETCH_INTERVAL: Final = 1.0
FETCH_BURST: Final = 3

KEYS_PER_SLICE: Final = 8
"""Keys parsed before the event loop gets a turn."""


class Provider(NamedTuple):
    """Where keys come from: an OIDC ``issuer``, or else a ``jwks_url``."""

    issuer: str
    jwks_url: str
    ca_cert: str


class KeyCache:
    """The keys of one provider."""

    def __init__(self, provider: Provider, clock: Clock, web: HTTPClient) -> None:
        self._provider = provider
        self._clock = clock
        self._web = web
        self._jwks_url = provider.jwks_url
        self._keys: tuple[SigningKey, ...] = ()
        self._failure = ""
        """Why the last fetch failed; empty where it did not."""
        self.checked_at = -inf
        """When a fetch last started."""
        self._budget_at = -inf
        """K3: when the whole burst of fetches is available again."""
        self._fetching: asyncio.Task[None] | None = None
        self._fetched = asyncio.Event()
        self._fetches = 0
        """How many were started."""

    async def candidates(self, key_id: str) -> AsyncGenerator[PublicKey]:
        """Keys that may have signed a JWT with this ``kid``: cached ones, then newly fetched ones.

        The caller stops at the first that verifies; only if none does is the provider asked again.

        Raises:
            Refused: the keys ran out and the provider could not be asked for more.
        """
        arrived_after = self._fetches
        if self._clock.now() - self.checked_at >= MAX_AGE:
            self._start_fetch()
        if self._fetching is not None:
            await self._clock.wait(self._fetched, until=self.checked_at + REFRESH_WAIT)
        tried = self._keys
        for key in _named(tried, key_id):
            yield key
        if self._fetches == arrived_after:  # the key may be newer than the last fetch
            self._start_fetch()
        if self._fetching is not None:
            await self._fetched.wait()  # bounded by the timeouts of ``HTTPClient``
        if self._keys is not tried:
            for key in _named(self._keys, key_id):
                yield key
        if self._failure:
            raise Refused(self._failure)

    def _start_fetch(self) -> None:
        now = self._clock.now()
        budget_at = max(self._budget_at, now) + FETCH_INTERVAL
        if self._fetching is not None or budget_at - now > FETCH_BURST * FETCH_INTERVAL:
            return  # K1, K3
        self._budget_at, self.checked_at = budget_at, now
        self._fetches += 1
        self._fetched = asyncio.Event()
        # a task of its own: a login that is cancelled must not cancel it for the others
        self._fetching = asyncio.get_running_loop().create_task(self._fetch(), name="fetch jwks")

    async def _fetch(self) -> None:
        try:
            if self._provider.issuer:
                await self._discover()
            self._keys, self._failure = await self._read_keys(), ""  # K2
        except Refused as error:
            if not self._failure:
                log.warning("signing keys not fetched", error=str(error), cached=len(self._keys))
            self._failure = str(error)
        finally:
            self._fetching = None
            self._fetched.set()

    async def _discover(self) -> None:
        issuer = self._provider.issuer
        url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
        try:
            document = await self._web.ask(url, ca_cert=self._provider.ca_cert)
        except Refused:
            if self._jwks_url:
                return  # the keys may still be where they were
            raise
        if not isinstance(document, dict) or document.get("issuer") != issuer:
            raise Refused("the issuer in the discovery document differs from OIDCDiscoveryURL")
        if not isinstance(jwks_url := document.get("jwks_uri"), str) or not jwks_url:
            raise Refused("the discovery document has no jwks_uri")
        if issuer.lower().startswith("https:") and not jwks_url.lower().startswith("https:"):
            raise Refused("the jwks_uri of the discovery document is not an https URL")
        self._jwks_url = jwks_url

    async def _read_keys(self) -> tuple[SigningKey, ...]:
        document = await self._web.ask(self._jwks_url, ca_cert=self._provider.ca_cert)
        listed = document.get("keys") if isinstance(document, dict) else None
        if not isinstance(listed, list):
            raise Refused("the provider's response is not a JSON Web Key Set")
        if len(listed) > MAX_KEYS:
            raise Refused(f"the provider has more than {MAX_KEYS} keys")
        keys = []
        for count, jwk in enumerate(listed, 1):
            if (key := signing_key(jwk)) is not None:
                keys.append(key)
            if count % KEYS_PER_SLICE == 0:
                await self._clock.sleep(0)
        return tuple(keys)


def _named(keys: tuple[SigningKey, ...], key_id: str) -> list[PublicKey]:
    return [found.key for found in keys if not key_id or found.key_id in {"", key_id}]
