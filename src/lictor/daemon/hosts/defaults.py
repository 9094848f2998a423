"""Gives the loader of the configuration an enrolled host's defaults, enrolling it if need be."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from lictor.process.terminal import echo
from lictor.registry.config.consul_directory import refuse_consul_server_data, shared_directory
from lictor.registry.config.enrolled import enrolled_defaults
from lictor.registry.config.sections import Ports
from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import InvalidConfig
from lictor.registry.hosts.credentials import Credentials, read_credentials, require_same_host
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import InvalidAddress
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import SystemDisk, system_runtime

if TYPE_CHECKING:
    from .address_finder import AddressFinder

FinderFactory: TypeAlias = Callable[[Runtime], "AddressFinder"]


class HostDefaults:
    """Those of one process. A reload gets the same, so new servers do not call for a restart."""

    def __init__(self, *, may_enroll: bool = False) -> None:
        """``may_enroll`` is for an agent that starts: it may also wait for its address."""
        self._may_enroll = may_enroll
        self._held: Credentials | None = None
        self._route = cache(source_address)
        self._address = ""
        self.address_finder: FinderFactory | None = None
        """Set if the agent has chosen its own address."""

    def below(self, given: Mapping[str, Any], *, interfaces: Interfaces) -> dict[str, object]:
        """The settings below the ``given`` ones. Raises InvalidConfig."""
        is_start, self._may_enroll = self._may_enroll, False  # a reload cannot
        enroll_file = given.get("enroll_file", "") if is_start else ""
        if not given.get("data_dir"):
            if enroll_file:
                raise InvalidConfig("-enroll-file needs -data-dir, which keeps the host's key")
            return {}
        consul_data_dir = given.get("consul_data_dir", "")
        if problem := shared_directory(given["data_dir"], consul_data_dir, Path.read_bytes):
            raise InvalidConfig(problem)  # before enrolling writes there
        try:
            self._held = self._held or read_credentials(given["data_dir"], Path.read_bytes)
            if self._held is None and enroll_file:
                self._held = asyncio.run(_enroll(Path(enroll_file), given, interfaces))
        except (OSError, ValueError) as error:  # the latter for an impossible path
            if enroll_file:
                raise InvalidConfig(f"Cannot enroll: {error}") from error
            return {}  # `lictor validate` may run as another user; a start fails with the reason
        if is_start and self._held and self._held.enrollment and not given.get("bind_addr"):
            require_same_host(self._held.grant.placement, given["data_dir"], given)  # at once
            asyncio.run(self._find_address(self._held, given, interfaces))
        if self._address and not given.get("bind_addr"):
            given = {**given, "bind_addr": self._address}
        return enrolled_defaults(self._held, given, interfaces, self._route)

    async def _find_address(
        self, held: Credentials, given: Mapping[str, Any], interfaces: Interfaces
    ) -> None:
        from .address_finder import AddressFinder, without_former_self  # loads cryptography

        self.address_finder = lambda it: AddressFinder(given, it, interfaces, source_address)
        with _runtime() as runtime:
            try:
                self._address = await self.address_finder(runtime).wait(_report)
            except OSError as error:
                raise InvalidConfig(f"Cannot find this host's address: {error}") from error
        self._held = without_former_self(held, self._address)


def source_address(server: str) -> str:
    """This host's address on the route to ``server``; empty for a name, or without a route."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(
            *parse_address(server, Ports().server),
            type=socket.SOCK_DGRAM,
            flags=socket.AI_NUMERICHOST,
        )[0]
        with socket.socket(family, kind) as probe:
            probe.connect(address)  # only selects the route; no packet is sent
            return str(probe.getsockname()[0])
    except OSError, InvalidAddress, ValueError:
        return ""


async def _enroll(file: Path, given: Mapping[str, Any], interfaces: Interfaces) -> Credentials:
    from .enroll import enroll  # loads cryptography

    with _runtime() as runtime:
        refuse_consul_server_data(given["data_dir"], runtime.disk)
        hostname = socket.gethostname()
        return await enroll(
            file, given, runtime, hostname=hostname, interfaces=interfaces, report=_report
        )


@contextmanager
def _runtime() -> Iterator[Runtime]:
    runtime = system_runtime()
    try:
        yield runtime
    finally:
        if isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()


def _report(line: str) -> None:
    echo(f"==> {line}", err=True)
