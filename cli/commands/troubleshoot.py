"""``lictor troubleshoot``: checks an agent's ports, and an Envoy's path to an upstream."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final

from lictor.cli.api.envoy_admin import EnvoyAdmin, Upstream, values_of
from lictor.cli.console.flags import TEXT, flag
from lictor.plurals import counted
from lictor.process.errors import Failure
from lictor.process.terminal import echo

from .base import Group

DEFAULT_PORTS: Final = "8600,8500,8501,8502,8503,8301,8302,8300"
CONNECT_TIMEOUT: Final = 3.0
"""Seconds."""

VIRTUAL_FROM: Final = ip_address("240.0.0.0")

troubleshoot = Group(
    "troubleshoot",
    help="""
    Checks an agent's ports, and an Envoy sidecar's path to an upstream.
    For the cluster as a whole, see lictor doctor.

    $ lictor troubleshoot ports -host=10.0.0.1
    $ lictor troubleshoot upstreams
    $ lictor troubleshoot proxy -upstream-envoy-id=db
    """,
)

admin_flag = flag(
    "-envoy-admin-endpoint", TEXT, "The address of Envoy's admin API.", default="127.0.0.1:19000"
)


@troubleshoot.command("ports", summary="Show which TCP ports of a host are open")
@flag("-host", TEXT, "The host.", default="127.0.0.1")
@flag("-ports", TEXT, "The ports, separated by commas; by default an agent's.", default="")
def check_ports(host: str, ports: str) -> int:
    """Connects to TCP ports of a host. UDP, which gossip and DNS also use, is not tested.

    The exit code is 1 if a port of -ports is closed or, without that flag, if all are.

    $ lictor troubleshoot ports -host=10.0.0.1 -ports=8300,8301
    """
    words = [word.strip() for word in (ports or DEFAULT_PORTS).split(",")]
    for word in words:
        if not (word.isascii() and word.isdigit() and len(word) < 6 and 0 < int(word) < 65536):
            raise Failure(f'Invalid port "{word}" in -ports')
    with ThreadPoolExecutor(16) as threads:
        faults = list(threads.map(lambda word: _connect(host.strip("[]"), int(word)), words))
    for word, fault in zip(words, faults, strict=True):
        state = f"closed or unreachable: {fault}" if fault else "open"
        echo(f"TCP: Port {word} on {host} is {state}.")
    return int(any(faults) if ports else all(faults))


def _connect(host: str, port: int) -> str:
    """Why no connection can be made; empty if one can."""
    try:
        socket.create_connection((host, port), CONNECT_TIMEOUT).close()
    except (OSError, UnicodeError) as error:
        return str(getattr(error, "strerror", None) or error).lower()
    return ""


@troubleshoot.command("upstreams", summary="List the upstreams of an Envoy sidecar")
@admin_flag
def upstreams(envoy_admin_endpoint: str) -> None:
    """Lists the upstream identifiers and addresses that troubleshoot proxy takes.

    $ lictor troubleshoot upstreams -envoy-admin-endpoint=127.0.0.1:19000
    """
    found = EnvoyAdmin(envoy_admin_endpoint).upstreams()
    explicit = list(dict.fromkeys(each.envoy_id for each in found if each.envoy_id))
    transparent = [each for each in found if not each.envoy_id]
    echo(f"==> Upstreams (explicit upstreams only) ({len(explicit)})", *explicit, "")
    echo(f"==> Upstream IPs (transparent proxy only) ({len(transparent)})")
    for each in transparent:
        addresses = map(ip_address, each.addresses)
        is_virtual = any(it.version == 4 and int(it) >= int(VIRTUAL_FROM) for it in addresses)
        ips, clusters = " ".join(each.addresses), " ".join(each.clusters)
        echo(f"[{ips}]   {str(is_virtual).lower()}   [{clusters}]")


@troubleshoot.command("proxy", summary="Check an Envoy sidecar's path to an upstream")
@admin_flag
@flag("-upstream-envoy-id", TEXT, "The identifier of an explicit upstream.", default="")
@flag("-upstream-ip", TEXT, "The address of a transparent upstream.", default="")
def proxy(envoy_admin_endpoint: str, upstream_envoy_id: str, upstream_ip: str) -> int:
    """Checks an Envoy's certificates, and the listener, clusters and endpoints of an upstream.

    The exit code is 1 if a check fails. Intentions are enforced by the other
    sidecar: see lictor intention check.

    $ lictor troubleshoot proxy -upstream-envoy-id=db
    """
    if bool(upstream_envoy_id) == bool(upstream_ip):
        raise Failure("Error: select one upstream, by -upstream-envoy-id or by -upstream-ip")
    admin = EnvoyAdmin(envoy_admin_endpoint)
    found = [
        each
        for each in admin.upstreams()
        if (
            each.envoy_id == upstream_envoy_id
            if upstream_envoy_id
            else upstream_ip in each.addresses
        )
    ]
    checks = [
        *_envoy_checks(admin),
        *_upstream_checks(admin, upstream_envoy_id or upstream_ip, found),
    ]
    echo("==> Validation")
    for passed, finding, hint in checks:
        echo(*([f" ✓ {finding}"] if passed else [f" ! {finding}", f"  -> {hint}"]))
    return int(not all(passed for passed, _, _ in checks))


def _envoy_checks(admin: EnvoyAdmin) -> Iterator[tuple[bool, str, str]]:
    """Each check: whether it passed, what was found, and what to do if it failed."""
    certificates = admin.get("/certs")
    ends = list(values_of(certificates, "expiration_time"))
    expired = sum(datetime.fromisoformat(end) <= datetime.now(UTC) for end in ends)
    finding = "Certificates are valid"
    if expired:
        finding = counted(expired, "certificate has expired", "certificates have expired")
    starts = values_of(certificates, "valid_from")
    if early := sum(datetime.fromisoformat(start) > datetime.now(UTC) for start in starts):
        subject = counted(early, "certificate is", "certificates are")
        finding = f"{subject} not valid yet: compare the hosts' clocks"
    yield (
        bool(ends) and not expired and not early,
        finding if ends else "Envoy has no certificates",
        "Check the agent's log, and that the proxy's token has service:write",
    )
    rejected = admin.counter("update_rejected")
    yield (
        not rejected,
        f"Envoy has {counted(rejected, 'rejected configuration')}",
        "Run lictor connect proxy-status",
    )
    is_connected = bool(admin.counter("control_plane.connected_state"))
    yield (
        is_connected,
        f"Envoy is {'' if is_connected else 'not '}connected to its agent",
        "Check that the agent runs and has ports.grpc set",
    )


def _upstream_checks(
    admin: EnvoyAdmin, name: str, found: list[Upstream]
) -> Iterator[tuple[bool, str, str]]:
    yield (
        bool(found),
        f'{"A" if found else "No"} listener for upstream "{name}" was found',
        "Compare with lictor troubleshoot upstreams, and check the proxy's registration",
    )
    clusters = dict.fromkeys(cluster for each in found for cluster in each.clusters)
    if found and not clusters:
        yield False, f'No route for upstream "{name}" was found', "Run lictor connect proxy-status"
    endpoints = admin.endpoints() if clusters else {}
    for cluster in clusters:
        healthy, total = endpoints.get(cluster, (0, 0))
        yield (
            healthy > 0,
            f'Cluster "{cluster}" has {counted(healthy, "healthy endpoint")} of {total}',
            "Check that the upstream and its sidecar are registered, and that their checks pass",
        )
