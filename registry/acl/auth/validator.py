"""Login: verifies a bearer token by its auth method, a JWT signature or a TokenReview.

A login needs no ACL token, so all that it can make a leader do or hold is bounded.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, Final

from lictor.registry.errors import Overloaded, PermissionDenied, Refused
from lictor.registry.model.acl import AuthMethod
from lictor.runtime.interfaces import Clock

from . import jwt
from .binding_rules import Identity, KubernetesClaims, ServiceAccount
from .http_client import TIMEOUT, Forbidden, HTTPClient, Missing
from .jwks import KeyCache, Provider
from .methods import JWTSettings, KubernetesSettings, PublicKey, public_key, settings_of
from .pod_login import ClaimedPod, claimed_pod, confirmed_account, member, node_of

MAX_TOKEN_LENGTH: Final = 64 * 1024
"""Characters in a bearer token."""

MAX_PENDING: Final = 1024
"""Logins in progress for one auth method."""

MAX_REVIEWS: Final = 64
"""Connections to one Kubernetes API server; further logins wait for a turn."""

UNUSED_KEYS_TTL: Final = 24 * 3600.0
"""Seconds after which the keys of a provider that no login uses may be dropped."""

ACCOUNT: Final = re.compile(r"system:serviceaccount:(\w[\w.-]*):(\w[\w.-]*)", re.ASCII)
"""The user name of a service account; both parts become segments of a URL."""

SERVICE_NAME_ANNOTATION: Final = "consul.hashicorp.com/service-name"
"""The service account annotation that overrides its service name."""

BUSY: Final = "too many logins are in progress for this auth method"


class LoginValidator:
    """Verifies bearer tokens, and caches the keys of identity providers."""

    def __init__(self, clock: Clock, web: HTTPClient) -> None:
        self._clock = clock
        self._web = web
        self._caches: dict[Provider, KeyCache] = {}
        self._reviews: dict[str, asyncio.Semaphore] = {}
        self._pending: Counter[str] = Counter()
        """Both by auth method, while it has logins in progress."""
        self._turn = asyncio.Lock()

    async def prove(self, method: AuthMethod, proof: str, meta: Mapping[str, str]) -> Identity:
        """Verify the bearer token ``proof`` with ``method`` and return its identity.

        With the token of a Kubernetes node, that is the identity of the pod that ``meta`` names.

        Raises:
            Refused: it is not valid, or the provider is unreachable.
            Overloaded: too many logins are in progress.
        """
        if len(proof) > MAX_TOKEN_LENGTH:
            raise Refused("BearerToken is too long")
        settings, signed, name = settings_of(method), jwt.parse(proof), method.name
        if self._pending[name] >= MAX_PENDING:
            raise Overloaded(BUSY)
        self._pending[name] += 1
        try:
            if isinstance(settings, KubernetesSettings):
                return await self._review_in_turn(name, settings, proof, meta)
            await self._verify(signed, settings)
        finally:
            self._pending[name] -= 1
            if not self._pending[name]:
                del self._pending[name]
                self._reviews.pop(name, None)
        claims = jwt.claims_of(signed)
        jwt.check(claims, settings, now=self._clock.wall())
        return jwt.proven(claims, settings)

    async def _verify(self, signed: jwt.SignedToken, settings: JWTSettings) -> None:
        jwt.check_algorithm(signed, settings)
        async with aclosing(self._candidates(settings, signed.key_id)) as keys:
            async for key in keys:
                async with self._turn:  # one signature per loop iteration, of all logins together
                    await self._clock.sleep(0)
                if signed.is_signed_by(key):
                    return
        raise Refused(jwt.NO_KEY)

    def _candidates(self, settings: JWTSettings, key_id: str) -> AsyncGenerator[PublicKey]:
        if settings.jwt_validation_pub_keys:
            return _static_keys(settings)
        issuer = settings.oidc_discovery_url
        ca_cert = settings.oidc_discovery_ca_cert if issuer else settings.jwks_ca_cert
        provider = Provider(issuer, settings.jwks_url, ca_cert)
        if provider not in self._caches:
            since = self._clock.now() - UNUSED_KEYS_TTL
            self._caches = {at: one for at, one in self._caches.items() if one.checked_at > since}
            self._caches[provider] = KeyCache(provider, self._clock, self._web)
        return self._caches[provider].candidates(key_id)

    async def _review_in_turn(
        self, name: str, settings: KubernetesSettings, proof: str, meta: Mapping[str, str]
    ) -> Identity:
        until = self._clock.now() + TIMEOUT
        async with self._reviews.setdefault(name, asyncio.Semaphore(MAX_REVIEWS)):
            if self._clock.now() >= until:
                raise Overloaded(BUSY)
            return await self._service_account(settings, proof, meta)

    async def _ask(
        self, settings: KubernetesSettings, path: str, *, needs: str, body: Any = None
    ) -> Any:
        url, token = settings.host.rstrip("/") + path, settings.service_account_jwt
        try:
            return await self._web.ask(url, ca_cert=settings.ca_cert, token=token, body=body)
        except Forbidden as error:
            message = f"the account of Config.ServiceAccountJWT must be allowed to {needs}: {error}"
            raise Refused(message) from error

    async def _service_account(
        self, settings: KubernetesSettings, proof: str, meta: Mapping[str, str]
    ) -> Identity:
        """Look up the service account of ``proof`` at the Kubernetes API server."""
        audiences = {"audiences": settings.audiences} if settings.audiences else {}
        review = await self._ask(
            settings,
            "/apis/authentication.k8s.io/v1/tokenreviews",
            needs="create tokenreviews",
            body={
                "apiVersion": "authentication.k8s.io/v1",
                "kind": "TokenReview",
                "spec": {"token": proof, **audiences},
            },
        )
        status = member(review, "status")
        if status.get("error") or status.get("authenticated") is not True:
            message = f"Kubernetes rejected the token: {status.get('error') or 'not authenticated'}"
            raise PermissionDenied(message)
        # an authenticator that ignores audiences accepts the token, and does not list them
        confirmed = status["audiences"] if isinstance(status.get("audiences"), list) else []
        if audiences and not any(each in confirmed for each in settings.audiences):
            raise PermissionDenied("Kubernetes accepted the token, but not for Config.Audiences")
        user = member(status, "user")
        parts = ACCOUNT.fullmatch(str(user.get("username")))
        if parts is None:
            raise PermissionDenied(
                "Kubernetes accepted the token, but not as that of a service account"
            )
        namespace, name = parts.groups()
        if f"{namespace}/{name}" == settings.node_service_account:
            return await self._pod_of_node(settings, node_of(user), claimed_pod(meta))
        account = await self._account_metadata(settings, namespace, name)
        uid = str(user.get("uid") or "")
        return _identity(ServiceAccount(namespace, _service_name(account, name), uid))

    async def _pod_of_node(
        self, settings: KubernetesSettings, node: str, claimed: ClaimedPod
    ) -> Identity:
        """Look up the service account of the pod for which ``node`` logs in."""
        path = f"/api/v1/namespaces/{claimed.namespace}/pods/{claimed.name}"
        try:
            pod = await self._ask(settings, path, needs="get pods")
        except Missing:
            pod = None  # denied in the same words as a pod of another node
        confirmed = confirmed_account(claimed, pod, node=node, now=self._clock.wall())
        account = await self._account_metadata(settings, claimed.namespace, confirmed.name)
        name = confirmed.service or _service_name(account, confirmed.name)
        found = ServiceAccount(claimed.namespace, name, str(account.get("uid") or ""))
        return _identity(found)._replace(confirmed_meta=claimed.meta)

    async def _account_metadata(
        self, settings: KubernetesSettings, namespace: str, name: str
    ) -> Mapping[str, Any]:
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}"
        return member(await self._ask(settings, path, needs="get serviceaccounts"), "metadata")


def _service_name(metadata: Mapping[str, Any], account: str) -> str:
    return str(member(metadata, "annotations").get(SERVICE_NAME_ANNOTATION) or account)


def _identity(account: ServiceAccount) -> Identity:
    known = {
        f"serviceaccount.{field}": getattr(account, field) for field in account.__struct_fields__
    }
    return Identity(KubernetesClaims(account), known)


async def _static_keys(settings: JWTSettings) -> AsyncGenerator[PublicKey]:
    for text in settings.jwt_validation_pub_keys:
        if (key := public_key(text)) is not None:
            yield key
