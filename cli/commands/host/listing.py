"""``lictor host list`` and ``lictor host ca``."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model.host_api import AgentCA, HostInfo, Releases

HOSTS: Final = "/v1/lictor/hosts"
AGENT_CA: Final = f"{HOSTS}/ca"
REMOTE_TIMEOUT: Final = 10.0
_PEM: Final = re.compile(
    r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\n]+-----END CERTIFICATE-----\n?"
)


@command("list", http=Http.SERVER, summary="List the hosts of all datacenters")
@format_flag
def list_hosts(agent: HTTPClient, format: str) -> None:
    """Lists the hosts that the cluster admits, whether they run or not.

    A host is absent if it has left or never joined. Its credentials are behind
    until it has fetched the latest change, such as a step of a rotation.
    A host of another datacenter has a release only while it is alive.

    $ lictor host list
    """
    as_json = wants_json(format)
    with error_prefix("Error listing the hosts"):
        generation = agent.get(AGENT_CA).decode(AgentCA).generation
        hosts = _with_remote_statuses(agent, agent.get(HOSTS).decode(list[HostInfo]))
        releases = _releases(agent)
        asked = {datacenter for datacenter, _ in releases}
        for name in {it.datacenter for it in hosts if it.status == "alive"} - asked:
            try:
                releases |= _releases(agent, name)
            except AgentError as error:
                echo(f"Warning: the releases in {name} are not known: {error}", err=True)
    rows = [(host, releases.get((host.datacenter, host.name.lower()), "")) for host in hosts]
    if as_json:
        echo_data(to_json([msgspec.to_builtins(host) | {"Release": it} for host, it in rows]))
        return
    head = ("Name", "Datacenter", "Role", "Status", "Credentials", "Expires", "Invitation")
    lines = ((*_row(host, generation), release or "-") for host, release in rows)
    echo_block(columns([(*head, "Release"), *lines]))


def _releases(agent: HTTPClient, datacenter: str = "") -> dict[tuple[str, str], str]:
    """By datacenter, and name in lower case."""
    query = {"dc": datacenter} if datacenter else {}
    found = agent.get("/v1/lictor/releases", query, timeout=REMOTE_TIMEOUT).decode(Releases)
    return {(found.datacenter, name.lower()): it for name, it in found.nodes.items()}


def _with_remote_statuses(agent: HTTPClient, hosts: list[HostInfo]) -> list[HostInfo]:
    """Each datacenter knows only the status of its own hosts."""
    found: dict[tuple[str, str], HostInfo] = {}
    for name in sorted({host.datacenter for host in hosts if host.status == "unknown"}):
        try:
            theirs = agent.get(HOSTS, {"dc": name}, timeout=REMOTE_TIMEOUT).decode(list[HostInfo])
        except AgentError as error:
            echo(f"Warning: {name} does not answer: {error}", err=True)
        else:
            found |= {(name, host.name): host for host in theirs if host.datacenter == name}
    return [found.get((host.datacenter, host.name), host) for host in hosts]


def _row(host: HostInfo, generation: int) -> tuple[str, ...]:
    credentials = "current" if host.generation >= generation else "behind"
    return (
        host.name,
        host.datacenter,
        "server" if host.server else "client",
        host.status,
        credentials if host.generation else "-",
        rfc3339(host.certificate_expires_at) if host.certificate_expires_at else "-",
        host.invitation_id or "(adopted)",
    )


@command("ca", http=Http.SERVER, summary="Print the agent CA's certificates")
@format_flag
def show_ca(agent: HTTPClient, format: str) -> None:
    """Prints the roots of the agent CA as PEM, for HTTPS clients of the agents.

    The JSON form adds their expiry, and any rotation in progress.

    $ lictor host ca > new-ca.pem
    """
    as_json = wants_json(format)
    with error_prefix("Error reading the agent CA"):
        answer = agent.get(AGENT_CA)
        roots = answer.decode(AgentCA).roots
    if as_json:
        echo_data(to_json(answer.value()))
    elif not all(_PEM.fullmatch(root.certificate) for root in roots):
        raise Failure("Error reading the agent CA: a root is not a certificate as PEM")
    else:
        echo_block("\n".join(root.certificate.strip() for root in roots))
