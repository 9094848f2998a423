"""Turns the request for an invitation into its record: defaults, bounds and combinations."""

from __future__ import annotations

import re
from math import ceil
from typing import Final

from lictor.registry.compat import durations
from lictor.registry.errors import InvalidRequest
from lictor.registry.model.acl import is_identity_name
from lictor.registry.model.host_api import InvitationRequest
from lictor.registry.model.hosts import DEFAULT_MAX_HOSTS, Invitation, invitation_id, name_problem

HOUR: Final = 3_600
SINGLE_TTL: Final = HOUR
GROUP_TTL: Final = 720 * HOUR
GROUP_REMOVE_AFTER: Final = 72 * HOUR
MIN_REMOVE_AFTER: Final = 600
"""Seconds. A reboot must not cost a host its record."""

MAX_HOSTS: Final = 100_000
MAX_ADDRESSES: Final = 16
MAX_SERVICES: Final = 32
MAX_BOOTSTRAP_EXPECT: Final = 15

DATACENTER: Final = re.compile(r"[a-z0-9_-]{1,63}")
_ADDRESS: Final = re.compile(r"(?:[\w.-]{1,253}|\[[0-9a-fA-F:.]{2,45}\]):(\d{1,5})", re.ASCII)


def new_invitation(wanted: InvitationRequest, secret_hash: str, *, now: float) -> Invitation:
    """The record for ``wanted``, whose datacenter is set. Raises InvalidRequest."""
    _check_names(wanted)
    _check_numbers(wanted)
    _check_addresses(wanted.addresses)
    _check_services(wanted.services)
    is_group = bool(wanted.name_prefix)
    ttl = _seconds("TTL", wanted.ttl, GROUP_TTL if is_group else SINGLE_TTL)
    if not ttl:
        raise InvalidRequest("TTL must be above 0: every invitation expires")
    return Invitation(
        id=invitation_id(secret_hash),
        secret_hash=secret_hash,
        datacenter=wanted.datacenter,
        server=wanted.server,
        name=wanted.name,
        name_prefix=wanted.name_prefix,
        max_hosts=(wanted.max_hosts or DEFAULT_MAX_HOSTS) if is_group else 1,
        remove_after=_remove_after(wanted),
        bootstrap_expect=wanted.bootstrap_expect,
        expires_at=ceil(now) + ttl,
        services=tuple(sorted(set(wanted.services))),
    )


def _check_names(wanted: InvitationRequest) -> None:
    if not DATACENTER.fullmatch(wanted.datacenter):
        raise InvalidRequest("invalid Datacenter: use up to 63 of a-z, 0-9, '-' and '_'")
    if wanted.name and wanted.name_prefix:
        raise InvalidRequest("give a Name for one host or a NamePrefix for a group, not both")
    if wanted.name and (problem := name_problem(wanted.name)):
        raise InvalidRequest(f"invalid Name: {problem}")
    if problem := name_problem(wanted.name_prefix + "0"):
        raise InvalidRequest(f"invalid NamePrefix: {problem}")


def _check_numbers(wanted: InvitationRequest) -> None:
    if wanted.max_hosts and not wanted.name_prefix:
        raise InvalidRequest("MaxHosts is for a group, which needs a NamePrefix")
    if not 0 <= wanted.max_hosts <= MAX_HOSTS:
        raise InvalidRequest(f"MaxHosts must be from 1 to {MAX_HOSTS}")
    if wanted.bootstrap_expect and not wanted.server:
        raise InvalidRequest("BootstrapExpect is for the invitation of a server")
    if not 0 <= wanted.bootstrap_expect <= MAX_BOOTSTRAP_EXPECT:
        raise InvalidRequest(f"BootstrapExpect must be from 1 to {MAX_BOOTSTRAP_EXPECT}")


def _check_addresses(addresses: tuple[str, ...]) -> None:
    if len(addresses) > MAX_ADDRESSES:
        raise InvalidRequest(f"an invitation has at most {MAX_ADDRESSES} Addresses")
    for match in map(_ADDRESS.fullmatch, addresses):
        if match is None or not 0 < int(match[1]) < 1 << 16:
            raise InvalidRequest("each of Addresses must be host:port, such as lictor.example:8300")


def _check_services(services: tuple[str, ...]) -> None:
    if len(services) > MAX_SERVICES:
        raise InvalidRequest(f"an invitation has at most {MAX_SERVICES} Services")
    if not all(map(is_identity_name, services)):
        raise InvalidRequest(
            "each of Services must be one name of a-z and 0-9, with '-' or '_' between them"
        )
    if "consul" in services:
        raise InvalidRequest('Services cannot have "consul", which is the name of the servers')


def _remove_after(wanted: InvitationRequest) -> int:
    default = GROUP_REMOVE_AFTER if wanted.name_prefix and not wanted.server else 0
    seconds = _seconds("RemoveAfter", wanted.remove_after, default)
    if seconds and wanted.server:
        raise InvalidRequest("RemoveAfter is for client agents: only an operator removes a server")
    if 0 < seconds < MIN_REMOVE_AFTER:
        least = durations.format(MIN_REMOVE_AFTER)
        raise InvalidRequest(f"RemoveAfter must be at least {least}, or 0 for never")
    return seconds


def _seconds(field: str, text: str, default: int) -> int:
    try:
        seconds = durations.parse(text) if text else default
    except durations.InvalidDuration as error:
        raise InvalidRequest(f"{field} must be a duration such as 90m or 24h") from error
    if seconds < 0:
        raise InvalidRequest(f"{field} cannot be negative")
    return ceil(seconds)
