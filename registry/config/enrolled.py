"""The default settings of an enrolled host. They equal those that ``lictor init`` writes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, TypeAlias

from lictor.registry.hosts.credentials import CA_FILE, IDENTITY_FILE, Credentials, require_same_host

from .addresses import MissingAddress, is_any, one_ip
from .templates import Interfaces, InvalidAddress

Route: TypeAlias = Callable[[str], str]
"""This host's source address for a ``host[:port]``; empty if it has no route there."""

LOOPBACK: Final = "127.0.0.1"

SECURE: Final[Mapping[str, object]] = {
    "acl.enable_token_persistence": True,
    "api_compatibility": "1.22",
    "connect.enabled": True,
    "leave_on_terminate": False,
    "ports.grpc": 8502,
    "ports.grpc_tls": 8503,
    "ports.https": 8501,
    "retry_interval": "3s",
    "retry_interval_wan": "3s",
    "telemetry.disable_hostname": True,
    "telemetry.prometheus_retention_time": "60s",
    "tls.internal_rpc.verify_incoming": True,
    "tls.internal_rpc.verify_outgoing": True,
    "tls.internal_rpc.verify_server_hostname": True,
    "ui_config.enabled": True,
}


def enrolled_defaults(
    held: Credentials | None, given: Mapping[str, Any], interfaces: Interfaces, route: Route
) -> dict[str, object]:
    """The settings below the ``given`` ones, by path; none unless the host has enrolled.

    Raises:
        InvalidConfig: ``given`` has another name, datacenter or role than the host's record, or
            the host has no address to bind.
    """
    if held is None or held.enrollment is None:
        return {}
    place, directory = held.grant.placement, Path(given["data_dir"]).absolute()
    require_same_host(place, given["data_dir"], given)
    if given.get("bind_addr"):
        bind = _address(given, "bind_addr", interfaces) or LOOPBACK
    else:
        servers = [*given.get("retry_join", ()), *place.servers, *place.primary_servers]
        bind = _bind_address(held.enrollment.address, list(map(route, servers)), interfaces)
    local = bind if ip_address(bind).is_loopback else LOOPBACK
    public = bind if is_any(bind) else " ".join(dict.fromkeys([local, bind]))
    found = {
        **SECURE,
        "node_name": place.name,
        "datacenter": place.datacenter,
        "server": place.server,
        "primary_datacenter": place.primary_datacenter,
        "domain": place.domain,
        "bind_addr": bind,
        "client_addr": local,
        "addresses.https": public,
        "addresses.grpc_tls": public,
        "retry_join": list(place.join),
        "acl.enabled": place.acl_enabled,
        "acl.default_policy": place.acl_default_policy,
        "acl.enable_token_replication": place.datacenter != place.primary_datacenter,
    }
    # The server port has its own, so that `tls.defaults` can give HTTPS another certificate.
    for interface in ("defaults", "internal_rpc"):
        found[f"tls.{interface}.ca_file"] = str(directory / CA_FILE)
        found[f"tls.{interface}.cert_file"] = str(directory / IDENTITY_FILE)
        found[f"tls.{interface}.key_file"] = str(directory / IDENTITY_FILE)
    if place.server and place.datacenter != place.primary_datacenter:
        found["retry_join_wan"] = list(place.join_wan)
    if place.server:
        found["bootstrap_expect"] = held.enrollment.bootstrap_expect
    elif held.enrollment.caches_dns and given.get("dns_config", {}).get("allow_stale", True):
        found["dns_config.use_cache"] = True
    return found


def given_addresses(given: Mapping[str, Any], interfaces: Interfaces) -> tuple[str, ...]:
    """The host's LAN addresses according to the ``given`` settings, the advertised one first."""
    found = (_address(given, path, interfaces) for path in ("advertise_addr", "bind_addr"))
    return tuple(each for each in found if each and not is_any(each))


def _address(given: Mapping[str, Any], path: str, interfaces: Interfaces) -> str:
    with suppress(InvalidAddress):  # building the configuration reports it
        return one_ip(given.get(path, ""), interfaces)
    return ""


def _bind_address(enrolled_at: str, sources: list[str], interfaces: Interfaces) -> str:
    """The address from which the host reaches the servers, given its ``sources`` for each.

    A host that has enrolled at a private address never moves to a public one: while its private
    network is down, the default route claims to lead to the servers.
    """
    first = ip_address(enrolled_at)
    if first.is_loopback or enrolled_at in sources:
        return enrolled_at
    for source in map(ip_address, filter(None, sources)):
        if not source.is_loopback and (first.is_global or not source.is_global):
            return str(source)
    if any(each.address == enrolled_at for each in interfaces()):
        return enrolled_at
    kind = "address" if first.is_global else "private address"
    raise MissingAddress(
        f"this host no longer has the address {enrolled_at}, and no other {kind} has a route to "
        "the servers. Bring up the network, or set bind_addr."
    )
