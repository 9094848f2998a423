"""Tells a rejected token or certificate from an outage.

An agent that reaches no server may also answer 403: by its ACL down policy, or because it has not
resolved the token since it started. So a denial counts only once it is confirmed.
"""

from __future__ import annotations

import ssl
from typing import Final

import msgspec

from lictor.connect.records import Record
from lictor.error_codes import DENIALS, ErrorCode

from .agent_api import FORBIDDEN, GRACE, Agent, AgentFailure, AgentRefusal, AgentUnreachable
from .watches import defaults_question

SERVER_ERROR: Final = 500
NEEDED: Final = (("service", "read"), ("service", "write"), ("intention", "read"))
"""The permissions of a proxy's token on its service."""
CERTIFICATE_ERRORS: Final = ("CERTIFICATE", "UNKNOWN_CA", "DECRYPT_ERROR", "HANDSHAKE_FAILURE")
"""Parts of OpenSSL's names for a failed verification, at our end or in the agent's alert."""


class IntentionsHidden(AgentFailure):
    """ACLs have removed intentions from a response, so a deny may be missing."""

    code = ErrorCode.PERMISSION_DENIED


class _Decision(Record, frozen=True, kw_only=True):
    allow: bool


def is_rejection(failure: AgentFailure) -> bool:
    """Whether ``failure`` alone proves that the token or a certificate is not accepted."""
    if isinstance(failure, AgentUnreachable):
        return _is_certificate_error(failure)
    return isinstance(failure, IntentionsHidden) or _is_forbidden(
        failure, ErrorCode.ACL_NOT_FOUND, ErrorCode.HOST_REMOVED
    )


def is_removal(failure: AgentFailure) -> bool:
    """Whether the agent's host is out of the cluster, so that no new credential can help."""
    return _is_forbidden(failure, ErrorCode.HOST_REMOVED)


def may_be_outage(failure: AgentFailure) -> bool:
    """Whether an agent that reaches no server answers like this."""
    is_server_error = isinstance(failure, AgentRefusal) and failure.status >= SERVER_ERROR
    return is_server_error or is_denial(failure)


def is_denial(failure: AgentFailure) -> bool:
    """Whether ``failure`` claims that the token lacks a permission."""
    return _is_forbidden(failure, *DENIALS)


async def permissions(agent: Agent, service: str) -> list[bool]:
    """Whether the agent grants each of ``NEEDED``; empty if it does not say."""
    checks = [{"Resource": kind, "Segment": service, "Access": access} for kind, access in NEEDED]
    path, body = "/v1/internal/acl/authorize", msgspec.json.encode(checks)
    try:
        reply = await agent.request("POST", path, {}, body=body, timeout=GRACE)
        return [each.allow for each in reply.decode(list[_Decision])]
    except AgentFailure as failure:
        return [False] * len(NEEDED) if is_rejection(failure) else []


async def lacks_permission(agent: Agent, service: str) -> bool:
    """Whether the token is known to lack a permission that the proxy of ``service`` needs."""
    allowed = await permissions(agent, service)
    if any(allowed):  # a down policy grants all or nothing
        return not all(allowed)
    try:  # only a server authorizes this read, which needs service:read
        await agent.request("GET", defaults_question(service).path, {}, timeout=GRACE)
    except AgentFailure as failure:
        return is_denial(failure) and failure.code is not ErrorCode.TOKEN_UNRESOLVED
    return False


def _is_forbidden(failure: AgentFailure, *codes: ErrorCode) -> bool:
    is_forbidden = isinstance(failure, AgentRefusal) and failure.status == FORBIDDEN
    return is_forbidden and failure.code in codes


def _is_certificate_error(error: BaseException | None) -> bool:
    while error is not None:
        reason = getattr(error, "reason", None) if isinstance(error, ssl.SSLError) else None
        if reason and any(part in reason for part in CERTIFICATE_ERRORS):
            return True
        error = error.__cause__
    return False
