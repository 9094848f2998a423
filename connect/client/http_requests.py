"""The decision on one inbound HTTP request, shared by every framework. Pure."""

from __future__ import annotations

from http import HTTPStatus
from typing import NamedTuple

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.discovery.request_normalization import (
    Headers,
    Rejection,
    normalize,
    without_identity,
)
from lictor.connect.intentions import paths
from lictor.connect.intentions.overrides import without_overrides
from lictor.connect.intentions.permissions import (
    AMBIGUOUS,
    AMBIGUOUS_FIELD,
    AMBIGUOUS_VALUE,
    OVERRIDDEN,
    Request,
)
from lictor.connect.proxy.http.inbound import DENIED, OVER_LIMIT
from lictor.connect.proxy.policy.rbac import Admission, RBACFilter
from lictor.connect.proxy.policy.retries import RATE_LIMITED


class Received(NamedTuple):
    """A request as its caller sent it."""

    source: str
    method: str
    target: str
    headers: Headers
    time: float
    """The wall time of its arrival, at which its JWTs must be valid."""


class Decision(NamedTuple):
    """Whether a request is allowed, and the form in which it was authorized."""

    admission: Admission
    request: Request | None = None
    """What the intentions saw; ``None`` if it was refused before that."""
    target: str = ""
    """The origin-form target as the ``mesh`` entry leaves it."""
    headers: Headers = ()
    """The headers for the application."""
    is_by_path: bool = False
    """Whether the caller's permissions match on paths."""


class Refusal(NamedTuple):
    """The response to a request that is not allowed."""

    status: int
    headers: dict[str, str]
    text: str


def decide(rbac: RBACFilter, settings: RequestNormalization | None, received: Received) -> Decision:
    """Authorize ``received``, without rate limits; :meth:`MeshListener.permit` has the rules."""
    source, method = received.source, received.method
    try:
        sent = paths.read(received.target, method=method, lenient=True)
    except paths.BadTarget as error:
        return _denied(str(error))
    given = without_identity(received.headers)
    result = normalize(settings, method, given, sent)
    if isinstance(result, Rejection):
        reason, location = result
        status = 307 if location else 400
        return Decision(Admission(allowed=False, reason=reason, status=status, location=location))
    filtered, target = result
    is_by_path, rewritten = rbac.matches_on_path(source), target.as_written != sent.as_written
    if (target.ambiguous or target.moved or rewritten) and is_by_path:
        return _denied(AMBIGUOUS)
    dropped = {name.lower().replace("_", "-") for name, _ in set(given) - set(filtered)}
    inspection = rbac.inspection(source)
    if not dropped.isdisjoint(inspection.fields):
        return _denied(AMBIGUOUS_FIELD)
    if inspection.overrides and without_overrides(given, inspection.overrides) != given:
        return _denied(OVERRIDDEN)  # an adapter that can drop them has done so
    hosts = [value for name, value in filtered if name.lower() == "host"]
    if sent.authority and "host" in inspection.compared and hosts != [sent.authority]:
        return _denied(AMBIGUOUS_VALUE)
    tokens = rbac.jwt.tokens(target.text, filtered, now=received.time) if rbac.jwt else None
    seen = tokens.inspected(filtered, inspection.fields) if tokens else filtered
    if why := inspection.refusal(seen):
        return _denied(why)
    request = Request(method=method, path=target.text, headers=seen)
    admission = rbac.permit(source, request, tokens)
    forwarded = admission.tokens.forwarded(filtered) if admission.tokens else filtered
    return Decision(admission, request, target.as_written, forwarded, is_by_path)


def _denied(reason: str) -> Decision:
    return Decision(Admission(allowed=False, reason=reason))


def refusal(admission: Admission) -> Refusal:
    """The response of a sidecar to a request that is not allowed."""
    status = admission.status
    if admission.location:
        return Refusal(status, {"Location": admission.location}, "")
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        return Refusal(status, {RATE_LIMITED: "true"}, OVER_LIMIT)
    return Refusal(status, {}, DENIED if status == HTTPStatus.FORBIDDEN else admission.reason)
