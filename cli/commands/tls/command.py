"""``lictor tls``: certificates for the TLS between agents."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

from lictor.cli.commands.base import Group
from lictor.cli.console.flags import BOOL, INT, TEXT, VALUE, flag
from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.process.errors import Failure
from lictor.process.files import saving
from lictor.process.terminal import echo, echo_block
from lictor.runtime.os_text import open_error, os_reason

if TYPE_CHECKING:
    from lictor.registry.hosts.certificates import Address, Pair

MAX_COMMON_NAME = 64
"""Source: RFC 5280, ub-common-name."""
LOCALHOST = "localhost"
LOOPBACK = ipaddress.ip_address("127.0.0.1")

tls = Group(
    "tls",
    help="""
    Creates a certificate authority (CA) and certificates for agent TLS, as files
    in the current directory. No agent is needed.

    $ lictor tls ca create
    $ lictor tls cert create -server
    $ lictor tls cert create -client
    """,
)

ca = Group(
    "ca",
    parent=tls,
    summary="Create a certificate authority",
    help="""
    Creates the CA that agents trust. Distribute its certificate to every agent,
    and keep its key secret.

    $ lictor tls ca create
    """,
)

cert = Group(
    "cert",
    parent=tls,
    summary="Create certificates",
    help="""
    Creates certificates for servers, client agents and command-line tools.

    $ lictor tls cert create -server -dc=dc1
    """,
)


@ca.command("create", summary="Create a CA")
@flag("-domain", TEXT, "The cluster's domain, used in the file names.", default="consul")
@flag("-days", INT, "The validity period, in days.", default=1825)
@flag("-name-constraint", BOOL, "Constrain the CA to the domain, localhost and additional names.")
@flag(
    "-additional-name-constraint", VALUE, "Also permit this name. May be repeated.", multiple=True
)
@flag("-common-name", TEXT, "The CA's common name; by default one with its serial.", default="")
@flag("-cluster-id", TEXT, "Add the URI spiffe://<cluster-id>.<domain> to the CA.", default="")
def create_ca(
    domain: str,
    days: int,
    name_constraint: bool,
    additional_name_constraint: tuple[str, ...],
    common_name: str,
    cluster_id: str,
) -> None:
    """Creates a certificate authority: <domain>-agent-ca.pem and <domain>-agent-ca-key.pem.

    $ lictor tls ca create -domain=consul
    """
    from lictor.registry.hosts.certificates import make_authority

    _check_days(days)
    certificate, key = Path(f"{domain}-agent-ca.pem"), Path(f"{domain}-agent-ca-key.pem")
    for path in (certificate, key):
        if path.exists():
            raise Failure(f"Error: {path} already exists; move it away to create a new CA")
    constraints = (*additional_name_constraint, domain, LOCALHOST) if name_constraint else ()
    _check_names(constraints)
    if len(common_name.encode(errors="replace")) > MAX_COMMON_NAME or not common_name.isprintable():
        raise Failure(f"-common-name must be at most {MAX_COMMON_NAME} bytes of printable text")
    uri = f"spiffe://{cluster_id}.{domain}" if cluster_id else ""
    if uri and not re.fullmatch(r"spiffe://[A-Za-z0-9._-]+", uri):
        raise Failure(f"{uri} is not a valid SPIFFE ID")
    now = datetime.now(UTC)
    made = make_authority(
        days=days,
        now=now,
        constraints=constraints,
        common_name=common_name,
        uri=uri,
        early=CLOCK_SKEW,
    )
    _save(made, certificate, key)


@cert.command("create", summary="Create a certificate")
@flag("-server", BOOL, "Create a server certificate.")
@flag("-client", BOOL, "Create a client agent certificate.")
@flag("-cli", BOOL, "Create a certificate for a command-line tool.")
@flag("-dc", TEXT, "The datacenter.", default="dc1")
@flag("-domain", TEXT, "The domain of the cluster.", default="consul")
@flag("-node", TEXT, "With -server, add the name <node>.server.<dc>.<domain>.", default="")
@flag("-days", INT, "The validity period, in days.", default=365)
@flag("-ca", TEXT, "The CA certificate; by default <domain>-agent-ca.pem.", default="")
@flag("-key", TEXT, "The CA key; by default <domain>-agent-ca-key.pem.", default="")
@flag("-additional-dnsname", VALUE, "An additional DNS name. May be repeated.", multiple=True)
@flag("-additional-ipaddress", VALUE, "An additional IP address. May be repeated.", multiple=True)
def create_cert(
    server: bool,
    client: bool,
    cli: bool,
    dc: str,
    domain: str,
    node: str,
    days: int,
    ca: str,
    key: str,
    additional_dnsname: tuple[str, ...],
    additional_ipaddress: tuple[str, ...],
) -> None:
    """Creates a certificate and its key. The files are numbered, so none is overwritten.

    $ lictor tls cert create -server -node=server-1 -additional-dnsname=consul.example.com
    $ lictor tls cert create -client
    """
    from lictor.registry.hosts.certificates import (
        CLIENT_AUTH,
        SERVER_AUTH,
        CannotIssue,
        CertificateSpec,
        Pair,
        issue,
    )

    if sum((server, client, cli)) != 1:
        raise Failure("Error: choose exactly one kind of certificate: -server, -client or -cli")
    if node and not server:
        raise Failure("Error: -node is for a -server certificate only")
    _check_days(days)
    kind = "server" if server else "client" if client else "cli"
    certificate, private = _free_names(f"{dc}-{kind}-{domain}")
    authority, authority_key = ca or f"{domain}-agent-ca.pem", key or f"{domain}-agent-ca-key.pem"
    signer = Pair(_read(authority, "CA"), _read(authority_key, "CA key"))
    own = [f"{kind}.{dc}.{domain}"]
    if server:
        _warn()
    echo(f"==> Using {authority} and {authority_key}")
    usages = {"server": [SERVER_AUTH, CLIENT_AUTH], "client": [CLIENT_AUTH, SERVER_AUTH], "cli": []}
    spec = CertificateSpec(
        names=[*own, *([f"{node}.{own[0]}"] if node else ()), *additional_dnsname, LOCALHOST],
        addresses=[*map(_address, additional_ipaddress), *(() if cli else (LOOPBACK,))],
        usages=usages[kind],
    )
    _check_names(spec.names)
    if len(spec.names[0]) > MAX_COMMON_NAME:
        raise Failure(f"{spec.names[0]} is longer than {MAX_COMMON_NAME} characters")
    try:
        pair = issue(signer, spec, days=days, now=datetime.now(UTC), early=CLOCK_SKEW)
    except CannotIssue as error:
        raise Failure(str(error)) from error
    _save(pair, certificate, private)


def _warn() -> None:
    echo_block(
        "==> WARNING: With this certificate and its key, any host can join as a server\nand "
        "read every secret of the cluster. Copy them to that server only."
    )


def _check_days(days: int) -> None:
    if days <= 0:
        raise Failure("-days must be positive")
    if days >= (datetime.max.replace(tzinfo=UTC) - datetime.now(UTC)).days:
        raise Failure("-days reaches beyond the year 9999")


def _check_names(names: Iterable[str]) -> None:
    for name in names:
        if not (name.isascii() and name.isprintable()):
            raise Failure(f"{name} is not a DNS name; write an international one as xn--...")


def _free_names(start: str) -> tuple[Path, Path]:
    """The first numbered certificate and key paths that are both unused."""
    for number in count():
        certificate, key = Path(f"{start}-{number}.pem"), Path(f"{start}-{number}-key.pem")
        if not certificate.exists() and not key.exists():
            return certificate, key
    raise AssertionError("unreachable: numbers do not end")


def _address(text: str) -> Address:
    try:
        return ipaddress.ip_address(text)
    except ValueError as error:
        raise Failure(f"{text} is not an IP address") from error


def _read(path: str, what: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise Failure(f"Error reading {what}: {open_error(error, path)}") from error


def _save(pair: Pair, certificate: Path, key: Path) -> None:
    """Save both files, or neither."""
    _save_file(key, pair.key, mode=0o600)
    try:
        _save_file(certificate, pair.certificate, mode=0o644)
    except Failure:
        key.unlink(missing_ok=True)
        raise
    echo(f"==> Saved {certificate}", f"==> Saved {key}")


def _save_file(path: Path, content: bytes, *, mode: int) -> None:
    try:
        with saving(path, mode=mode, replace=False) as file:
            file.write(content)
    except OSError as error:
        raise Failure(f"Error writing {path}: {os_reason(error)}") from error
