"""Waits until a started agent works as a member of its cluster."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from time import monotonic  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.cli.commands.init.access import retry
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.daemon.hosts.copies import read_refusal
from lictor.process.errors import Failure
from lictor.registry.config import AgentConfig
from lictor.registry.server.readiness import AWAITS_REMOVAL

from . import system
from .closed_ports import closed_own_ports, closed_primary_ports
from .layout import AGENT_UNIT
from .plan import local

READY: Final = "/v1/lictor/ready"
FIREWALL_WAIT: Final = 10.0
"""Seconds after which a new server stops waiting, if the servers cannot connect to it."""


def await_member(
    config: AgentConfig, *, resolves: bool, timeout: float, is_new: bool = False
) -> None:
    """Wait until the agent is ready and, if ``resolves``, a name resolves. Raises Failure.

    A secondary's server that ``is_new`` must also join the primary, which has its tokens.
    """

    def check(request_timeout: float) -> None:
        if refusal := read_refusal(Path(config.data_dir), Path.read_bytes):
            raise Failure(f"Error: {refusal}")
        if not system.unit_state(AGENT_UNIT).is_active:
            raise system.unit_failure("Error: the agent has stopped", AGENT_UNIT)
        if config.listeners.http:
            _check_ready(config, request_timeout, needs_primary=is_new)
        if resolves:
            _check_name(f"consul.service.{config.domain}")

    deadline = monotonic() + timeout
    try:
        try:
            retry(check, min(deadline, monotonic() + FIREWALL_WAIT))
        except AgentError:
            if is_new and config.server and _closed_ports(config):
                raise
            retry(check, deadline)
    except AgentError as error:
        raise _not_ready(config, error) from error


def unready(config: AgentConfig) -> str:
    """Why the agent is not ready at this moment; empty if it is, or has no HTTP port to ask."""
    try:
        if config.listeners.http:
            _check_ready(config, FIREWALL_WAIT, needs_primary=False)
    except AgentError as error:
        return str(error)
    return ""


def _not_ready(config: AgentConfig, error: AgentError) -> Failure:
    message = f"Error: the agent runs, but is not ready: {error}"
    if closed := _closed_ports(config):
        return Failure(message, *closed, "Then run this command again.")
    return system.unit_failure(message, AGENT_UNIT)


def programs_resolve(config: AgentConfig) -> bool:
    """Whether the C library finds the servers by name."""
    try:
        system.run("getent", "ahosts", f"consul.service.{config.domain}")
    except Failure:
        return False
    return True


def verdict(config: AgentConfig, *, resolves: bool) -> str:
    """The end of a sentence about a member, after a lookup as programs do it."""
    if closed := _closed_ports(config):
        return f"runs, but is not fully connected. {' '.join(closed)}"
    if not config.listeners.dns or programs_resolve(config):
        return "is ready."
    remedy = (
        " systemd-resolved does, so let them ask it: make /etc/resolv.conf a link to "
        "/run/systemd/resolve/stub-resolv.conf. See docs/guides/dns.md#systemd-resolved."
    )
    name = f"consul.service.{config.domain.strip('.')}"
    return f"runs, but programs do not resolve {name}.{remedy if resolves else ''}"


def _agent(config: AgentConfig) -> HTTPClient:
    return HTTPClient(ConnectionSettings(address=local(config.listeners.http).text))


def _closed_ports(config: AgentConfig) -> list[str]:
    found = closed_own_ports(config)
    with suppress(AgentError):  # the wait reports it
        if not config.listeners.http or not _lacks_primary(config, FIREWALL_WAIT):
            return found
    return found + closed_primary_ports(config)


def _lacks_primary(config: AgentConfig, timeout: float) -> bool:
    if not config.server or config.primary_datacenter == config.datacenter:
        return False
    names = _agent(config).get("/v1/catalog/datacenters", timeout=timeout).decode(list[str])
    return config.primary_datacenter not in names


def _check_ready(config: AgentConfig, timeout: float, *, needs_primary: bool) -> None:
    try:
        _agent(config).get(READY, timeout=timeout)
    except Refused as error:
        if AWAITS_REMOVAL not in error.body:  # that removal may be the operator's next step
            raise AgentError(error.body.removeprefix("not ready: ")) from error
    if needs_primary and _lacks_primary(config, timeout):
        raise AgentError(f"it has not joined the primary {config.primary_datacenter}")


def _check_name(name: str) -> None:
    try:
        system.run("resolvectl", "query", name)
    except Failure as error:
        raise AgentError(f"systemd-resolved answers: {' '.join(error.details)}") from error
