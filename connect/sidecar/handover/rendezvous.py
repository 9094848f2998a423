"""How a successor finds the processes of its proxy: by Unix sockets with abstract names.

Such a name belongs to a network namespace, as the ports do, and ends with its process. It has no
permissions, so both sides check the peer's user. It ends in a random part, so nobody can take it
in advance.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import struct
from pathlib import Path
from typing import Final

from lictor.client.http import agent_socket
from lictor.client.http.settings import DEFAULT_ADDRESS
from lictor.connect.sidecar.options import AgentAddress, NodePlan, Plan

CREDENTIALS: Final = struct.Struct("iII")
"""``struct ucred``: process, user and group."""
OVERFLOW_UID: Final = 65534
"""What a user namespace shows for every user that it does not map."""
ALL_USERS: Final = ["0", "0", "4294967295"]


def prefix_of(agent: AgentAddress, plan: Plan | NodePlan) -> str:
    """How the names begin for all processes of one proxy, in every release."""
    if isinstance(plan, NodePlan):
        parts = ["node-proxy", plan.filter]
    elif isinstance(spec := plan.proxy, str):
        parts = ["sidecar", spec]
    else:
        addresses = [spec.public] if spec.public else [each.bind for each in spec.upstreams]
        parts = ["flags", spec.service, *sorted(map(str, addresses))]
    place = DEFAULT_ADDRESS if agent_socket.is_default(agent.path) else agent.path
    identity = "\n".join([place or f"{agent.host}:{agent.port}", *parts])
    return f"lictor-handover/{hashlib.sha256(identity.encode()).hexdigest()[:32]}/"


def listen(prefix: str) -> socket.socket:
    """Listen at a new name. Raises OSError."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    try:
        listener.bind(f"\0{prefix}{os.urandom(8).hex()}")
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


def names(prefix: str) -> set[str]:
    """The names in use. Raises OSError."""
    table = Path("/proc/self/net/unix").read_text(encoding="latin-1")
    return set(re.findall(f" @({re.escape(prefix)}[0-9a-f]{{16}})$", table, re.MULTILINE))


def connect(name: str) -> socket.socket | None:
    """A connection to ``name``, if a process of our user listens there."""
    one = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    if one.connect_ex(f"\0{name}") == 0 and trusted_pid(one) is not None:
        return one
    one.close()
    return None


def trusted_pid(connected: socket.socket) -> int | None:
    """The peer's process ID if it runs as our user; 0 if it is in another PID namespace."""
    raw = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size)
    pid, uid, _ = CREDENTIALS.unpack(raw)
    if uid != os.geteuid():
        return None
    if uid == OVERFLOW_UID and Path("/proc/self/uid_map").read_text().split() != ALL_USERS:
        return None
    return int(pid)
