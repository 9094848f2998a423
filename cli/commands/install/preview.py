"""Loads and checks the configuration that the agent will have, before anything is written."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from pathlib import Path
from random import SystemRandom

from lictor.cli.commands.init.inventory import LOOPBACK
from lictor.cli.commands.init.plan import HOST_FILES
from lictor.daemon.host_env import read_secret_outside_unit
from lictor.daemon.hosts.defaults import source_address
from lictor.daemon.preflight import check_host, check_settings
from lictor.registry.config import AgentConfig, Listen, Loaded, load
from lictor.registry.config.enrolled import enrolled_defaults
from lictor.registry.config.secrets.files import stand_in
from lictor.registry.hosts.credentials import Credentials, Enrollment
from lictor.registry.hosts.messages import Grant, Placement

from .facts import Facts, Request
from .layout import FIRST_START
from .plan import missing_settings
from .rules import Source, first_server


def preview(request: Request, facts: Facts, source: Source) -> Loaded:
    """A host that has yet to enroll counts as a client. Raises InvalidConfig or Failure."""
    held = facts.credentials if source is Source.EXISTING else _expected(request, facts, source)
    is_server = held.grant.placement.server if held else bool(facts.given.get("server"))
    # The files of an interrupted run
    temporary = (*HOST_FILES, FIRST_START.name) if source is Source.NEW_CLUSTER else ()
    loaded = load(
        files=[path for path in facts.config_paths if path.name not in temporary],
        fragments=list(missing_settings(request, facts, source, is_server=is_server).values()),
        flags={**request.settings, "data_dir": str(facts.data_dir)},
        read=Path.read_bytes,
        names=os.listdir,
        hostname=facts.hostname,
        rng=SystemRandom(),
        interfaces=lambda: facts.addresses,
        defaults=lambda given: enrolled_defaults(
            held, given, lambda: facts.addresses, source_address
        ),
        # The files of a folder are not in their place yet.
        read_secret=stand_in if facts.folder_files else read_secret_outside_unit,
    )
    check_settings(loaded.config)
    if source is Source.EXISTING and not facts.is_enrolled:  # else a start writes the TLS files
        check_host(loaded.config)
    return loaded


def _expected(request: Request, facts: Facts, source: Source) -> Credentials:
    """Credentials without any secret, which give the default settings of the real ones."""
    given = {**facts.given, **request.settings}
    if request.invitation is None:
        server = first_server(request, facts)
        name, address = server.name, server.address
    else:
        routes = filter(None, map(source_address, request.invitation.servers))
        name, address = given.get("node_name", facts.hostname), next(routes, LOOPBACK)
    datacenter = given.get("datacenter", "dc1")
    place = Placement(
        name=name,
        datacenter=datacenter,
        primary_datacenter=datacenter,
        server=given.get("server", source is Source.NEW_CLUSTER),
    )
    grant = Grant(placement=place, generation=0, issued_at=0.0, roots=(), signing_key_id="")
    return Credentials(
        key="", key_root_id="", grant=grant, enrollment=Enrollment(address=address, caches_dns=True)
    )


def port_problems(config: AgentConfig, *, as_server: bool) -> list[str]:
    """A line for each address on which the agent could not listen."""
    reasons: dict[int | None, str] = {
        errno.EADDRINUSE: "the port is in use",
        errno.EADDRNOTAVAIL: "this host does not have that address",
    }
    return [
        f"  {address.text} ({protocol}): {reasons.get(error.errno, error.strerror)}"
        for address, protocol, error in bind_errors(config, as_server=as_server)
    ]


def bind_errors(config: AgentConfig, *, as_server: bool) -> Iterator[tuple[Listen, str, OSError]]:
    """Each of the agent's addresses that this process cannot bind, with the protocol."""
    at = config.listeners
    both = [*at.dns, at.serf_lan]
    streams = [*at.http, *at.https, *at.grpc, *at.grpc_tls]
    if as_server:
        streams.append(at.rpc)
        both.append(at.serf_wan or Listen(at.rpc.host, config.ports.serf_wan))
    yield from _unavailable([*streams, *both], socket.SOCK_STREAM, "TCP")
    yield from _unavailable(both, socket.SOCK_DGRAM, "UDP")


def _unavailable(
    addresses: Iterable[Listen], kind: int, protocol: str
) -> Iterator[tuple[Listen, str, OSError]]:
    for address in (each for each in addresses if each.port > 0):
        family = socket.AF_INET6 if ip_address(address.host).version == 6 else socket.AF_INET
        try:
            with socket.socket(family, kind) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                probe.bind(address)
        except OSError as error:
            yield address, protocol, error
