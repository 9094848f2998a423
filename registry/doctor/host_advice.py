"""The fixes that differ in a cluster which manages its hosts."""

from __future__ import annotations

from typing import Final

from lictor.shell import command_line

from .facts import Facts, ManagedHosts

JOIN_TIME: Final = 30
"""Seconds after its enrollment by which a host should have joined."""

ENROLL_AGAIN: Final = (
    "If a token that the cluster gave this host was deleted, run `lictor host remove` instead, "
    "and enroll it again with `lictor host invite`."
)
NOT_A_HOST: Final = (
    "The cluster has no record of this host. If it was removed, stop it. Otherwise enroll it with "
    "`lictor host invite`, or run `lictor init -finish` if init wrote its folder."
)


def is_recorded(facts: Facts, node: str) -> bool:
    """Whether ``node`` is known to be a managed host."""
    return isinstance(facts.hosts, ManagedHosts) and node.lower() in facts.hosts.local


def in_datacenter(facts: Facts, command: str) -> str:
    """``command``, which has only flags, with the datacenter if that is not the agent's own."""
    return command + (command_line(" -datacenter={}", facts.datacenter) if facts.is_remote else "")


def removal(facts: Facts, node: str, otherwise: str) -> str:
    """The command that removes ``node`` for good, in backticks."""
    command = command_line("lictor host remove {}", node) if is_recorded(facts, node) else otherwise
    return f"`{command}`"


def token_fix(facts: Facts, node: str, setup: str) -> str:
    """``setup``, which creates a token for ``node``, unless that may be a removed host."""
    if not isinstance(facts.hosts, ManagedHosts):
        return setup
    return f"{setup} {ENROLL_AGAIN}" if is_recorded(facts, node) else NOT_A_HOST
