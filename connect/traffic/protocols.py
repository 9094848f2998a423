"""Compares a service's declared protocol with the observed one, and gives the correction. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from lictor.connect.records import Record
from lictor.shell import command_line

from .first_bytes import OBSERVATIONS, REFUSED, SERVER_FIRST, SILENT

VALID: Final = "valid"
"""Beside the observations: a request in the protocol that its proxy expected."""
ENOUGH: Final = 2
"""The weight from which an observation leads to advice. A closed connection weighs 1, and an open
one this much, since a gRPC client may never open another.
"""
STRAY_SHARE: Final = 0.1

HTTP_VERSIONS: Final = {"http": 1, "http2": 2, "grpc": 2}
_SPEAKS: Final = {
    "http": "its callers speak HTTP/1",
    "http2": "its callers speak HTTP/2",
    "grpc": "its callers speak gRPC",
    "tls": "its callers speak TLS, not plain HTTP",
    "other": "its callers do not speak HTTP",
    SERVER_FIRST: "it is no HTTP server, since it speaks before its callers",
    SILENT: "its callers connect, send nothing and give up",
}
_BLIND: Final = "its sidecars see no failed requests"
_RESTART: Final = "with Envoy as their sidecar, as by `lictor run -envoy`."


class ProtocolStatus(Record, frozen=True, kw_only=True):
    """The declared and the observed protocol of a service that has traffic."""

    service: str
    """The service that is called."""
    declared: str = ""
    """The protocol from ``service-defaults`` or ``proxy-defaults``; absent if neither has one."""
    observed: str = ""
    """What most of its traffic is: ``http``, ``http2``, ``grpc``, ``tls``, ``server-first``,
    ``other``, or ``silent`` for callers that send nothing and give up. Absent if unknown.
    """
    problem: str = ""
    """``mismatch`` if calls fail because of the declared protocol, and ``suspected`` if they may.
    If requests go uncounted: ``undeclared``, ``needs-envoy``, or ``unobserved`` if only Envoy
    relays them, which cannot tell the protocol.
    """
    message: str = ""
    """The problem, in words."""
    fix: str = ""
    """What to do about it."""
    command: str = ""
    """The command that declares the observed protocol, if ``Fix`` has one."""


def compare(
    service: str, declared: str, weights: Mapping[str, int], sidecars: Collection[str]
) -> ProtocolStatus:
    """The status of ``service``, whose own ``sidecars`` are given by data plane."""
    observed, weight = _prevailing(weights)
    if observed == VALID:
        observed = declared if declared in HTTP_VERSIONS else ""
    is_sure = weight > ENOUGH if observed == SILENT else weight >= ENOUGH
    is_undeclared = not declared and not weights.get(VALID)  # a registration can declare it too
    problem = message = fix = command = ""
    if is_sure and _conflicts(declared, observed):
        is_parsed = declared == "http" or "envoy" in sidecars
        problem = "mismatch" if is_parsed and observed != SILENT else "suspected"
        message = f"{service} is declared as {declared}, but {_SPEAKS[observed]}"
        # a proxy refuses HTTP/2 before the content type arrives, and nearly all of it is gRPC
        command, fix = _correction(service, "grpc" if observed == "http2" else observed, sidecars)
    elif (refused := weights.get(REFUSED, 0)) >= ENOUGH:
        problem = "mismatch" if refused >= weights.get(VALID, 0) else "suspected"
        message = (
            f"{refused} recent calls to {service} failed, since the proxies cannot safely pass "
            "their requests or responses as HTTP/1"
        )
        command, fix = _correction(service, "other", sidecars)
    elif is_sure and is_undeclared and observed in HTTP_VERSIONS:
        problem = "undeclared"
        message = f"{service} has no declared protocol, so {_BLIND}; {_SPEAKS[observed]}"
        command, fix = _correction(service, observed, sidecars)
    elif HTTP_VERSIONS.get(declared) == 2 and "builtin" in sidecars:
        problem = "needs-envoy"
        message = f"{service} is declared as {declared}, which needs Envoy, so {_BLIND}"
        fix = f"Restart its instances {_RESTART}"
    elif is_undeclared and not observed and "envoy" in sidecars:
        problem = "unobserved"
        message = f"{service} has no declared protocol, and Envoy cannot observe it, so {_BLIND}"
        fix = f"Run `{_command(service, 'PROTOCOL')}` with http, http2, grpc or tcp."
    return ProtocolStatus(
        service=service,
        declared=declared,
        observed=observed,
        problem=problem,
        message=message,
        fix=fix,
        command=command,
    )


def change_warning(status: ProtocolStatus, protocol: str) -> str:
    """How the new ``protocol`` endangers the service's traffic; empty if it does not."""
    if HTTP_VERSIONS.get(protocol) in {None, HTTP_VERSIONS.get(status.declared)}:
        return ""
    service, observed = status.service, status.observed
    if observed in {"", SILENT}:
        return (
            f"{service} has traffic of an unknown protocol, which breaks unless it is {protocol}; "
            f"to relay it unchanged, run `{_command(service, 'tcp')}`"
        )
    if not _conflicts(protocol, observed):
        return ""
    return (
        f"the protocol {protocol} breaks {service}: {_SPEAKS.get(observed, observed)}; "
        f"to keep it working, run `{_correction(service, observed, ())[0]}`"
    )


def _prevailing(weights: Mapping[str, int]) -> tuple[str, int]:
    """The heaviest observation and its weight. A tie goes to the one that is safer to act on."""
    seen = Counter(weights)
    del seen[REFUSED]
    silent = seen.pop(SILENT, 0)
    if not (total := seen.total()):
        return SILENT if silent else "", silent
    if seen["grpc"]:  # a gRPC connection is plain HTTP/2 until its first call
        seen["grpc"] += seen.pop("http2", 0)
    found = max((VALID, *OBSERVATIONS), key=seen.__getitem__)
    is_mixed = total - seen[found] - seen[VALID] > max(ENOUGH, STRAY_SHARE * total)
    return ("", 0) if is_mixed and found in HTTP_VERSIONS else (found, seen[found])


def _conflicts(declared: str, observed: str) -> bool:
    return bool(observed) and HTTP_VERSIONS.get(declared) not in {None, HTTP_VERSIONS.get(observed)}


def _correction(service: str, observed: str, sidecars: Collection[str]) -> tuple[str, str]:
    """The command that declares ``observed``, and the advice that has it."""
    command = _command(service, observed if observed in HTTP_VERSIONS else "tcp")
    if observed == SILENT:
        return command, f"If they wait for it to speak first, as for MySQL, run `{command}`."
    if HTTP_VERSIONS.get(observed) == 2 and "builtin" in sidecars:
        return command, f"Run `{command}`. To see its requests, restart its instances {_RESTART}"
    return command, f"Run `{command}`."


def _command(service: str, protocol: str) -> str:
    return command_line("lictor connect set-protocol {} {}", service, protocol)
