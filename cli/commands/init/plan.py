"""Decides which files ``lictor init`` writes, from the inventory and the files that exist.

Sans-IO.

Invariants
    I1  Only these are replaced: the inventory, a file that matches its checksum, and a host's
        certificate that our CA has signed. A renewed certificate keeps its key.
    I2  A missing file of a host is written only if the host is named, so a folder that was moved
        to its host does not come back.
    I3  The inventory comes before every file with one of its secrets, so the same command
        completes an interrupted run.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec

from lictor import shell
from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.process.errors import Failure
from lictor.process.files import GITIGNORE, IGNORE_ALL
from lictor.registry.hosts import certificates as tls_certs

from . import templates
from .inventory import DOMAIN, LOOPBACK, Host, Inventory
from .names import first_constraints, substitute_name

INVENTORY: Final = "init.json"
CA: Final = "ca.pem"
CA_KEY: Final = "ca-key.pem"
OPERATOR: Final = "operator.env"
METRICS: Final = "metrics.token"
"""A host's name has no dot, so its folder is none of these."""

HOST_FILES: Final = (
    "agent.hcl",
    "cluster.hcl",
    "secrets.hcl",
    "tls/ca.pem",
    "tls/cert.pem",
    "tls/key.pem",
)

SECRET: Final = 0o600
PUBLIC: Final = 0o644

CA_DAYS: Final = 3650
CERTIFICATE_DAYS: Final = 365
RENEW_WITHIN: Final = timedelta(days=90)
BACKDATING: Final = timedelta(seconds=CLOCK_SKEW)

WITHOUT_CA: Final = (
    "A cluster that manages its hosts needs no CA here: see `lictor host invite` and "
    "`lictor host adopt`."
)


@dataclass(frozen=True)
class File:
    """A file to write. ``path`` is relative to the directory."""

    path: str
    content: bytes = field(repr=False)
    mode: int
    replaces: bool


@dataclass
class Plan:
    """The files in the order of writing, and what the user must know about the others."""

    files: list[File] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def encode(inventory: Inventory) -> bytes:
    """The content of ``init.json``."""
    return msgspec.json.format(msgspec.json.encode(inventory)) + b"\n"


def plan(
    inventory: Inventory,
    *,
    directory: Path,
    read: Callable[[str], bytes | None],
    named: Collection[str],
    renew: bool,
    now: datetime,
    days: int = CERTIFICATE_DAYS,
) -> Plan:
    """What to write into ``directory``, which is absolute.

    Args:
        inventory: The cluster, with the new hosts.
        directory: Only ``operator.env`` depends on it.
        read: The content of a file by its relative path; ``None`` if it does not exist.
        named: The hosts on the command line.
        renew: Whether to renew the certificates that are not due, too.
        now: The time, in UTC.
        days: How long a new certificate is valid.

    Raises:
        Failure: a certificate is needed and cannot be issued.
    """
    planner = _Planner(inventory, read, now, days)
    planner.create(GITIGNORE, IGNORE_ALL, PUBLIC)  # before any secret
    if (stored := read(INVENTORY)) is None:
        authority = tls_certs.make_authority(
            days=max(CA_DAYS, days), now=now - BACKDATING, constraints=first_constraints(inventory)
        )
        planner.write(CA_KEY, authority.key, SECRET)
        planner.write(CA, authority.certificate, PUBLIC)
    if stored is None or msgspec.json.decode(stored, type=Inventory) != inventory:
        planner.write(INVENTORY, encode(inventory), SECRET)  # I3
    name = max(substitute_name(each, read(CA)) for each in inventory.servers(inventory.primary))
    environment = templates.operator_environment(inventory, directory / CA, name)
    planner.update(OPERATOR, environment, SECRET)
    planner.create(METRICS, inventory.metrics.secret.encode(), SECRET)
    for host in inventory.hosts:
        if host.name in named:
            planner.complete(host)
        planner.refresh(host, renew=renew)
        planner.inspect(host, renew=renew)
    return planner.plan


class _Planner:
    def __init__(
        self, inventory: Inventory, read: Callable[[str], bytes | None], now: datetime, days: int
    ) -> None:
        self.plan = Plan()
        self._inventory = inventory
        self._read = read
        self._now = now
        self._days = days
        self._planned: dict[str, bytes] = {}

    def write(self, path: str, content: bytes, mode: int) -> None:
        self.plan.files.append(File(path, content, mode, replaces=self._content(path) is not None))
        self._planned[path] = content

    def create(self, path: str, content: bytes, mode: int) -> None:
        if self._content(path) is None:
            self.write(path, content, mode)

    def update(self, path: str, text: str, mode: int) -> None:
        present, content = self._content(path), os.fsencode(text)
        if present is None or (present != content and templates.is_unedited(os.fsdecode(present))):
            self.write(path, content, mode)
        elif present != content:  # I1
            note = f"Kept {path}, which was edited."
            if mode == PUBLIC:
                note += " Without edits it has: " + "; ".join(text.splitlines()[1:])
            self.plan.notes.append(note)

    def complete(self, host: Host) -> None:
        """Plan the missing files of ``host``."""
        for name, render, mode in (
            ("agent.hcl", templates.agent_settings, PUBLIC),
            ("cluster.hcl", templates.cluster_settings, PUBLIC),
            ("secrets.hcl", templates.secret_settings, SECRET),
        ):
            self.create(f"{host.name}/{name}", render(self._inventory, host).encode(), mode)
        tls = f"{host.name}/tls"
        self.create(f"{tls}/ca.pem", self._required(CA), PUBLIC)
        if None in {self._content(f"{tls}/key.pem"), self._content(f"{tls}/cert.pem")}:
            self._issue(host)

    def refresh(self, host: Host, *, renew: bool) -> None:
        """Plan the changes to the files that ``host`` has."""
        settings, path = f"{host.name}/cluster.hcl", f"{host.name}/tls/cert.pem"
        if self._content(settings) is not None:
            self.update(settings, templates.cluster_settings(self._inventory, host), PUBLIC)
        if path in self._planned:
            return
        if (present := self._content(path)) is None:  # I2
            return
        expiry = tls_certs.expiry_under(self._required(CA), present)
        if expiry is None:
            if renew:
                self.plan.notes.append(f"Kept {path}, which {CA} has not signed.")
        elif renew or expiry - self._now < RENEW_WITHIN:
            self._issue(host)

    def inspect(self, host: Host, *, renew: bool) -> None:
        """Note what is wrong with the folder of ``host``. One that is gone was moved (I2)."""
        missing = [name for name in HOST_FILES if self._content(f"{host.name}/{name}") is None]
        flags = shell.join(
            ["-datacenter", host.datacenter, f"-{host.role}", f"{host.name}={host.address}"]
        )
        if missing and (renew or len(missing) < len(HOST_FILES)):
            self.plan.notes.append(
                f"Warning: {host.name} lacks {', '.join(missing)}. To write them, add: {flags}"
            )
        path = f"{host.name}/secrets.hcl"
        secrets = self._content(path)
        if secrets is not None and self._inventory.gossip_key.encode() not in secrets:
            self.plan.notes.append(
                f"Warning: {path} has another gossip key than {INVENTORY}. An agent that starts "
                "without data joins only with the current key: put it into both."
            )

    def _issue(self, host: Host) -> None:
        authority = tls_certs.Pair(self._required(CA), self._required(CA_KEY))
        if substitute := substitute_name(host, authority.certificate):
            self.plan.notes.append(
                f"Warning: {CA} cannot certify the name {host.address}. To reach its HTTPS port, "
                f"use -tls-server-name={shell.quote(substitute)}, or run "
                "`lictor operator rotate agent-ca` after -finish."
            )
        spec = tls_certs.CertificateSpec(
            names=[
                f"{host.role}.{host.datacenter}.{DOMAIN}",
                "localhost",
                *([] if host.ip or substitute else [host.address]),
            ],
            addresses=list(dict.fromkeys(filter(None, (host.ip, ip_address(LOOPBACK))))),
            usages=[tls_certs.SERVER_AUTH, tls_certs.CLIENT_AUTH],
        )
        key_path = f"{host.name}/tls/key.pem"
        try:
            pair = tls_certs.issue(
                authority,
                spec,
                days=self._days,
                now=self._now - BACKDATING,
                key_pem=self._content(key_path),
            )
        except tls_certs.CannotIssue as error:
            message = f"Error issuing the certificate of {host.name}: {error}"
            raise Failure(message, WITHOUT_CA) from error
        self.create(key_path, pair.key, SECRET)
        self.write(f"{host.name}/tls/cert.pem", pair.certificate, PUBLIC)

    def _content(self, path: str) -> bytes | None:
        return self._planned[path] if path in self._planned else self._read(path)

    def _required(self, path: str) -> bytes:
        if (content := self._content(path)) is None:
            raise Failure(
                f"Error: certificates need {path}; put it back beside {INVENTORY}", WITHOUT_CA
            )
        return content
