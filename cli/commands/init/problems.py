"""Why a host is not ready, and what to do about it. Sans-IO."""

from __future__ import annotations

import re
import ssl
from collections.abc import Collection, Iterator, Mapping
from enum import Enum
from typing import Final

from lictor.cli.commands.doctor import Diagnosis
from lictor.client.errors import AgentError, NoLeader, PermissionDenied, Unreachable
from lictor.plurals import counted

from .inventory import Host, Inventory

REPORTED: Final = frozenset({"agent-not-syncing", "dns-not-answering"})
"""The doctor's checks that pass once the agents have reported that their tokens work."""
REACHED: Final = frozenset({"member-failed", "server-unreachable"})
"""Its checks that fail for an agent that advertises a wrong address."""


class Cause(Enum):
    """A kind of problem, and its advice."""

    DOWN = (
        "Start the agent, and open its port 8501 to this machine. If the address is wrong, "
        "see -remove."
    )
    CERTIFICATE = (
        "Its certificate is from another CA than ca.pem, for another address, or expired. "
        "Copy its folder from this directory to the host, and restart the agent."
    )
    DENIED = (
        "It does not accept a token of init.json. Check that it runs the folder from this "
        "directory, and that its data is not from another cluster. If the management token was "
        "deleted, give another with -token-file."
    )
    NOT_JOINED = (
        "Compare `encrypt` in its secrets.hcl with the cluster's gossip key, and open port 8301 "
        "for TCP and UDP between the hosts. A key in data/serf/ overrides the setting. If the key "
        "was rotated, add the host with `lictor host invite` instead."
    )
    NO_LEADER = (
        "An election needs port 8300 open between the servers, and the first one needs as many "
        "servers as bootstrap_expect in the cluster.hcl that they started with."
    )
    NOT_PRIMARY = "If the primary datacenter is lost, run `lictor operator promote` first."
    CA_ROTATED = (
        "The agent CA was rotated, so this directory can no longer change the hosts. Use "
        "`lictor host invite` and `lictor host remove`, and drop a new host here with -remove."
    )
    TAKEN = (
        "Compare with `lictor host list`. Drop the host here with -remove, delete its folder, and "
        "add it under a free name."
    )
    NOT_REMOVED = "It is still a member. See `lictor host remove -h`."
    DOCTOR = "Run `lictor doctor` for the fix."
    OTHER = "Read the agent's log."


class Problem(AgentError):
    """An error whose cause is known."""

    def __init__(self, cause: Cause, message: str) -> None:
        super().__init__(message)
        self.cause = cause


def cause_of(error: AgentError) -> Cause:
    """The kind of ``error``."""
    if isinstance(error, Problem):
        return error.cause
    if isinstance(error, Unreachable):
        return Cause.CERTIFICATE if _is_untrusted(error) else Cause.DOWN
    if isinstance(error, PermissionDenied):
        return Cause.DENIED
    return Cause.NO_LEADER if isinstance(error, NoLeader) else Cause.OTHER


def _is_untrusted(error: BaseException | None) -> bool:
    """Whether ``error`` comes from a certificate that could not be verified."""
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__
    return error is not None


def explain(inventory: Inventory, errors: Mapping[Host, AgentError]) -> Iterator[str]:
    """The lines for the user: each host's error, and then the advice for each cause."""
    causes = {host: cause_of(error) for host, error in errors.items()}
    down = {host for host, cause in causes.items() if cause is Cause.DOWN}
    by_cause: dict[Cause, list[str]] = {}
    incomplete: dict[str, list[Host]] = {}
    for host, cause in causes.items():
        yield f"  {host.name}: {errors[host]}"
        servers = inventory.servers(host.datacenter)
        is_alone = cause is Cause.NOT_JOINED and set(servers) - {host} <= down
        if (is_alone or cause is Cause.NO_LEADER) and down.intersection(servers):
            incomplete[host.datacenter] = servers  # it only waits for the others
        else:
            by_cause.setdefault(cause, []).append(host.name)
    for datacenter, servers in incomplete.items():
        missing = ", ".join(server.name for server in servers if server in down)
        yield (
            f"The first election in {datacenter} needs all {len(servers)} servers, and later "
            f"ones a majority. Missing: {missing}"
        )
    for cause, names in by_cause.items():
        yield f"{', '.join(names)}: {cause.value}"


def faults(diagnosis: Diagnosis, names: Collection[str]) -> Iterator[tuple[set[str], str]]:
    """Each fault of an agent that the doctor sees, after those of ``names`` that it may concern."""
    for check in diagnosis.checks:
        if check.code not in REPORTED | REACHED:
            continue
        for finding in check.findings:
            text = f"{check.code}: {finding.subject}: {finding.cause}"
            yield _among(finding.subject, names), text
        if check.omitted:
            yield set(names), f"{check.code}: {counted(check.omitted, 'more finding')}"
        if check.code in REPORTED and check.status != "ok" and not check.findings:
            subjects = re.findall(r"(?:^|; )([^:;]+):", check.reason)
            concerned = _among(", ".join(subjects), names) if subjects else set(names)
            yield concerned, f"{check.code}: {check.reason}"


def _among(subject: str, names: Collection[str]) -> set[str]:
    """The doctor cuts a long list of names short, and any may be among the rest."""
    is_cut = re.search(r"\d+ more", subject)
    return set(names) if is_cut else set(subject.split(", ")).intersection(names)
