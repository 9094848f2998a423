"""Reads and prints what the servers say about declared and observed protocols."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.connect.traffic.protocols import ProtocolStatus
from lictor.connect.traffic.telemetry import Edge
from lictor.process.terminal import echo


class Traffic(msgspec.Struct, frozen=True, rename="pascal"):
    """The response of the traffic endpoint."""

    truncated: bool
    edges: tuple[Edge, ...]
    protocols: tuple[ProtocolStatus, ...] = ()


def read_traffic(agent: HTTPClient, service: str = "") -> Traffic:
    """The traffic from and to ``service``, or all. Raises AgentError."""
    return agent.get("/v1/lictor/traffic", {"service": service or None}).decode(Traffic)


def protocols_around(agent: HTTPClient, service: str = "") -> tuple[ProtocolStatus, ...]:
    """The protocols of that traffic, for a command whose own request reports the agent's errors."""
    try:
        return read_traffic(agent, service).protocols
    except AgentError:
        return ()


def echo_advice(statuses: Iterable[ProtocolStatus], service: str = "") -> None:
    """Print the problem of ``service``, or of all, with its correction."""
    for each in statuses:
        if each.problem and service in {"", each.service}:
            level = "Note" if each.problem == "unobserved" else "Warning"
            echo(f"{level}: {each.message}.", f"  {each.fix}", err=True)
