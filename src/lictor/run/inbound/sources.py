"""Chooses the address from which the sidecar dials the program, which then sees it as the caller.

Programs trust callers on loopback, and Apache also trusts a caller that has the address it called.
So the sidecar dials loopback from another address, unless only this host can reach the program.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ANY_ADDRESS, LOOPBACK
from lictor.run.sockets import is_listening, is_loopback


def can_dial(source: str, host: str) -> bool:
    """Whether the kernel lets a socket with the address ``source`` reach ``host``."""
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((source, 0))
            probe.connect((host, 9))  # sends nothing
    except OSError:
        return False
    return True


def with_source(
    program: Address,
    hosts: Sequence[str],
    sources: Sequence[str],
    *,
    can_dial: Callable[[str, str], bool] = can_dial,
    is_listening: Callable[[Address], bool] = is_listening,
) -> Address:
    """How to dial a ``program`` that listens at ``hosts``, from the first usable of ``sources``.

    A program that does not listen yet counts as one that will listen on all addresses.
    """
    if hosts and all(map(is_loopback, hosts)):
        return program
    is_dual_stack = "::" in hosts and is_listening(replace(program, host=LOOPBACK))
    takes_any_ipv4 = is_dual_stack or ANY_ADDRESS in hosts
    declared = program.host
    if declared == "localhost":
        declared = LOOPBACK if takes_any_ipv4 or not hosts or LOOPBACK in hosts else "::1"
    targets = [declared] if is_ip(declared) else []
    if takes_any_ipv4:
        targets.append(LOOPBACK)
    if "::" in hosts:
        targets.append("::1")
    if not hosts and is_loopback(declared):
        targets += [LOOPBACK, "::1"]
    for host in targets:
        for source in sources:
            is_suitable = source != host and (":" in source) == (":" in host)
            if is_suitable and can_dial(source, host):
                return replace(program, host=host, source=source)
    return program
