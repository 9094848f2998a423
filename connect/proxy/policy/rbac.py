"""The RBAC filter: authorizes inbound connections and requests. Pure.

A call needs the consent of the intentions, and of a container's label ``lictor.allow``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from lictor.connect.intentions.allow_label import DECLARED_PORT, LABEL
from lictor.connect.intentions.jwt_authn import Authenticator, Tokens
from lictor.connect.intentions.match import Verdict, decide, destination_of, source_of, verdict_of
from lictor.connect.intentions.permissions import Inspection, Permission, Request, match_on_path
from lictor.connect.proxycfg.snapshot import Policy
from lictor.runtime.lru import LRUMap

MAX_CACHED: Final = 4096


class Admission(msgspec.Struct, frozen=True):
    """An authorization decision."""

    allowed: bool
    reason: str
    verdict: Verdict | None = None
    """``None`` if the policy is stale and the proxy fails closed, or if the label denies."""
    tokens: Tokens | None = None
    """The request's JWTs, if the service's intentions name a provider."""
    status: int = 403
    """The HTTP status with which a native service answers a request that is not allowed."""
    location: str = ""
    """With the status 307: the target of the redirect."""
    is_by_label: bool = False
    """Whether the container's label ``lictor.allow`` denies the call."""

    @property
    def claims(self) -> dict[str, Mapping[str, Any]]:
        """The claims of the request's verified JWTs, by lower-cased provider name."""
        return self.tokens.claims if self.tokens else {}

    @property
    def rule(self) -> str:
        """The deciding rule, as ``source => destination``, or the name of the label."""
        if self.is_by_label:
            return LABEL
        rule = self.verdict.rule if self.verdict else None
        return f"{source_of(rule)} => {destination_of(rule)}" if rule else "default"

    @property
    def summary(self) -> str:
        """The deciding rule and its decision; empty if the proxy fails closed."""
        if self.verdict is None and not self.is_by_label:
            return ""
        return f"{self.rule} ({'allow' if self.allowed else 'deny'})"

    @property
    def layer(self) -> int:
        """7 if HTTP permissions decided."""
        return self.verdict.layer if self.verdict else 4


class RBACFilter:
    """Authorizes by one policy. A new policy gets a new filter, so no cached verdict is stale."""

    def __init__(self, policy: Policy, service: str) -> None:
        self.policy = policy
        self._service = service
        self._cache: LRUMap[str, Admission] = LRUMap(MAX_CACHED)
        self._inspections: LRUMap[str, Inspection] = LRUMap(MAX_CACHED)
        self.jwt = (
            Authenticator(policy.jwt_providers, policy.key_sets) if policy.jwt_providers else None
        )
        """``None`` unless a rule requires a JWT."""

    def admit(self, source: str, port: int = DECLARED_PORT) -> Admission:
        """Authorize a connection from ``source`` to ``port``; 0 means the declared port."""
        allow_list = self.policy.allow_list
        if allow_list is not None and (refusal := allow_list.refusal(source, port)):
            return Admission(allowed=False, reason=refusal, is_by_label=True)
        found = self._cache.get(source)
        if found is None:
            found = self._cache[source] = self._decide(source)
        return found

    def permit(self, source: str, request: Request, tokens: Tokens | None = None) -> Admission:
        """Authorize ``request`` from ``source``; its ``tokens`` come from :attr:`jwt`."""
        connection = self.admit(source)
        if connection.verdict is None:
            return connection
        refusal = tokens.refusal if tokens else None
        verdict = verdict_of(connection.verdict.access, request, self.policy.index, refusal)
        return Admission(verdict.allowed, verdict.reason, verdict, tokens)

    def admit_http(self, source: str) -> Admission:
        """Authorize a connection whose requests are then authorized one by one.

        A rule with HTTP permissions or a JWT requirement does not deny such a connection.
        """
        found = self.admit(source)
        if found.verdict is not None and found.verdict.blind:
            return Admission(allowed=True, reason=found.reason, verdict=found.verdict)
        return found

    def matches_on_path(self, source: str) -> bool:
        """Whether the permissions for ``source`` match on the path."""
        return match_on_path(self._permissions(source))

    def inspection(self, source: str) -> Inspection:
        """The headers that the permissions for ``source`` look at."""
        found = self._inspections.get(source)
        if found is None:
            found = self._inspections[source] = Inspection.of(self._permissions(source))
        return found

    def _permissions(self, source: str) -> tuple[Permission, ...]:
        """The permissions that apply to ``source``."""
        verdict = self.admit(source).verdict
        return verdict.access.permissions if verdict else ()

    def _decide(self, source: str) -> Admission:
        policy = self.policy
        if policy.closed:
            return Admission(allowed=False, reason=policy.closed)
        verdict = decide(
            policy.rules,
            source=source,
            destination=self._service,
            default_allow=policy.default_allow,
            index=policy.index,
        )
        return Admission(verdict.allowed, verdict.reason, verdict)
