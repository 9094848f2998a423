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
        bind = _likely_address(held.enrollment.address, list(map(route, servers)), interfaces)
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


def may_move(enrolled_at: str, address: str) -> bool:
    """Whether a host may take ``address`` by itself. It never leaves private for public ones."""
    new = ip_address(address)
    return not new.is_loopback and (ip_address(enrolled_at).is_global or not new.is_global)


def missing_address(address: str) -> MissingAddress:
    """The error of a host that has lost ``address``, and has no other to take."""
    kind = "address" if ip_address(address).is_global else "private address"
    return MissingAddress(
        f"this host no longer has the address {address}, and the servers reach it at no other "
        f"{kind}. Bring up the network, name a present server in retry_join, or set bind_addr."
    )


def _likely_address(enrolled_at: str, sources: list[str], interfaces: Interfaces) -> str:
    """An address for checking the settings, given the host's ``sources`` for each server.

    An agent that starts asks the servers instead, and passes the result as ``bind_addr``.
    """
    if ip_address(enrolled_at).is_loopback or enrolled_at in sources:
        return enrolled_at
    present = [each.address for each in interfaces() if each.is_forwardable]
    ranked = [*sources, *sorted(present, key=lambda each: each != enrolled_at)]
    return next((each for each in ranked if each and may_move(enrolled_at, each)), enrolled_at)
