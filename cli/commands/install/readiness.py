"""Waits until a started agent works as a member of its cluster."""

from __future__ import annotations

from pathlib import Path
from time import monotonic  # noqa: TID251 - a command has no Runtime

from lictor.cli.commands.init.access import retry
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.daemon.hosts.copies import read_refusal
from lictor.process.errors import Failure
from lictor.registry.config import AgentConfig, Listen

from . import system
from .layout import AGENT_UNIT
from .plan import local


def await_member(config: AgentConfig, *, resolves: bool, timeout: float) -> None:
    """Wait for a leader, a server's place in Raft and, if ``resolves``, a name. Raises Failure."""

    def check(request_timeout: float) -> None:
        if refusal := read_refusal(Path(config.data_dir), Path.read_bytes):
            raise Failure(f"Error: {refusal}")
        if not system.unit_state(AGENT_UNIT).is_active:
            raise system.unit_failure("Error: the agent has stopped", AGENT_UNIT)
        if config.listeners.http:
            _check_raft(config, request_timeout)
        if resolves:
            _check_name(f"consul.service.{config.domain}")

    try:
        retry(check, monotonic() + timeout)
    except AgentError as error:
        message = f"Error: the agent runs, but is not ready: {error}"
        raise system.unit_failure(message, AGENT_UNIT) from error


def programs_resolve(config: AgentConfig) -> bool:
    """Whether the C library finds the servers by name."""
    try:
        system.run("getent", "ahosts", f"consul.service.{config.domain}")
    except Failure:
        return False
    return True


def verdict(config: AgentConfig, *, resolves: bool) -> str:
    """The end of a sentence about a member, after a lookup as programs do it."""
    if not config.listeners.dns or programs_resolve(config):
        return "is ready."
    remedy = (
        " systemd-resolved does, so let them ask it: make /etc/resolv.conf a link to "
        "/run/systemd/resolve/stub-resolv.conf. See docs/guides/dns.md#systemd-resolved."
    )
    name = f"consul.service.{config.domain.strip('.')}"
    return f"runs, but programs do not resolve {name}.{remedy if resolves else ''}"


def _check_raft(config: AgentConfig, timeout: float) -> None:
    agent = HTTPClient(ConnectionSettings(address=local(config.listeners.http).text))
    if not agent.get("/v1/status/leader", timeout=timeout).decode(str):
        raise AgentError("it has no leader; check that the servers run and their ports are open")
    if config.server:
        peers = agent.get("/v1/status/peers", timeout=timeout).decode(list[str])
        if Listen(config.advertise_lan, config.ports.server).text not in peers:
            raise AgentError("the leader has not added it; `lictor doctor` says why")


def _check_name(name: str) -> None:
    try:
        system.run("resolvectl", "query", name)
    except Failure as error:
        raise AgentError(f"systemd-resolved answers: {' '.join(error.details)}") from error
