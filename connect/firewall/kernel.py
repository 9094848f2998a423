"""Installs firewall rules in the kernel. Every function blocks, and needs CAP_NET_ADMIN.

Redirection uses iptables, where operators' scripts look for it. Ports are closed with nftables,
because only its tables can belong to a socket.
"""

from __future__ import annotations

import ctypes
import os
import re
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from lictor.connect.errors import ConnectError

from .rules import HOOKS, Redirection, restore_input

TIMEOUT: Final = 30.0
"""Seconds for one iptables command, which may wait for a lock."""
LIBRARY: Final = "libnftables.so.1"
NETLINK_NETFILTER: Final = 12
"""Source: Linux, ``netlink.h``."""


class FirewallError(ConnectError):
    """The rules were not installed."""


def explained(output: str) -> str:
    """The first error in the ``output`` of nftables, which has the refused line below it.

    For a rule, a chain or a table that it cannot make, the kernel says that a file is missing.
    """
    first, refused, *_ = [*output.splitlines(), "", ""]
    reason = first.rpartition("Error: ")[2]
    is_missing = re.search("No such file or directory$|not supported", reason)
    if is_missing and not refused.startswith(("list ", "flush ", "delete ", "add element ")):
        return f"the kernel lacks a feature of nftables that this rule needs: {refused.strip()}"
    return reason


class Nftables:
    """A connection to the nftables of this thread's network. Methods raise FirewallError."""

    def __init__(self, *, find_descriptor: bool = False) -> None:
        """Looking for :attr:`descriptor` takes time for each file that the process has open."""
        try:
            library = self._library = ctypes.CDLL(LIBRARY)
        except OSError as error:
            raise FirewallError(f"install the package nftables: {error}") from error
        try:  # the library would end the process
            socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER).close()
        except OSError as error:
            raise FirewallError(f"cannot open a netlink socket to nftables: {error}") from error
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_get_output_buffer.restype = ctypes.c_char_p
        library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
        others = _netfilter_sockets() if find_descriptor else set()
        self._context = ctypes.c_void_p(library.nft_ctx_new(0))
        (self.descriptor,) = _netfilter_sockets() - others if find_descriptor else (-1,)
        """The netlink socket. An owned table lasts until every copy of the socket is closed."""
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def run(self, commands: str) -> str:
        """Run ``commands`` as one transaction, and return their output."""
        library, context = self._library, self._context
        if library.nft_run_cmd_from_buffer(context, commands.encode()):
            output = library.nft_ctx_get_error_buffer(context).decode(errors="replace")
            raise FirewallError(explained(output))
        listing = library.nft_ctx_get_output_buffer(context).decode(errors="replace")
        # The library keeps half a megabyte for each table, until a command fails.
        library.nft_run_cmd_from_buffer(context, b"list")
        library.nft_ctx_get_error_buffer(context)
        return str(listing)

    def close(self) -> None:
        """Close :attr:`descriptor`."""
        self._library.nft_ctx_free(self._context)


def _netfilter_sockets() -> set[int]:
    """This process's netfilter sockets. The library does not tell which one it has opened."""
    found = set()
    for path in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # it has just been closed
            if path.is_socket():
                with socket.socket(fileno=os.dup(int(path.name))) as copy:
                    if (copy.family, copy.proto) == (socket.AF_NETLINK, NETLINK_NETFILTER):
                        found.add(int(path.name))
    return found


def redirect(redirection: Redirection, *, namespace: str = "") -> str:
    """Install the rules of both IP versions, here or in the network at the path ``namespace``.

    Returns why IPv6 is not redirected, if it is not and no interface uses it. Raises FirewallError.
    """
    inside = ["nsenter", f"--net={namespace}", "--"] if namespace else []
    if why := _restore(redirection, 4, inside):
        raise FirewallError(f"installing the firewall rules: {why}")
    if why := _restore(redirection, 6, inside):
        addresses = _call([*inside, "cat", "/proc/net/if_inet6"]).stdout.splitlines()
        if any(not line.endswith(" lo") for line in addresses):  # it would bypass the proxy
            raise FirewallError(f"installing the IPv6 firewall rules: {why}")
    return why


def _restore(redirection: Redirection, version: int, inside: list[str]) -> str:
    """Install the rules of one IP version; return the error, if any."""
    tool = "iptables" if version == 4 else "ip6tables"
    check = [*inside, tool, "-w", "-t", "nat", "-C"]
    missing = [hook for hook in HOOKS if _call([*check, *hook.split()]).returncode]
    rules = restore_input(redirection, version, missing)
    done = _call([*inside, f"{tool}-restore", "-w", "--noflush"], rules)
    return (done.stderr.strip() or f"exit status {done.returncode}") if done.returncode else ""


def _call(command: list[str], content: str = "") -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(  # noqa: S603 - fixed programs, with checked arguments
            command, input=content, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))
