"""The default settings of an enrolled host. They equal those that ``lictor init`` writes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from lictor.registry.hosts.credentials import CA_FILE, IDENTITY_FILE, Credentials, require_same_host

from .addresses import is_any, one_ip
from .templates import Interfaces, InvalidAddress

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
    held: Credentials | None, given: Mapping[str, Any], interfaces: Interfaces
) -> dict[str, object]:
    """The settings below the ``given`` ones, by path; none unless the host has enrolled.

    Raises:
        InvalidConfig: ``given`` has another name, datacenter or role than the host's record.
    """
    if held is None or held.enrollment is None:
        return {}
    place, directory = held.grant.placement, Path(given["data_dir"]).absolute()
    require_same_host(place, given["data_dir"], given)
    bind = _address(given, "bind_addr", interfaces) or _present(held.enrollment.address, interfaces)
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
    return found


def given_addresses(given: Mapping[str, Any], interfaces: Interfaces) -> tuple[str, ...]:
    """The host's LAN addresses according to the ``given`` settings, the advertised one first."""
    found = (_address(given, path, interfaces) for path in ("advertise_addr", "bind_addr"))
    return tuple(each for each in found if each and not is_any(each))


def _address(given: Mapping[str, Any], path: str, interfaces: Interfaces) -> str:
    with suppress(InvalidAddress):  # building the configuration reports it
        return one_ip(given.get(path, ""), interfaces)
    return ""


def _present(address: str, interfaces: Interfaces) -> str:
    """``address`` if the host still has it, or else the wildcard."""
    if ip_address(address).is_loopback or any(each.address == address for each in interfaces()):
        return address
    return "::" if ":" in address else "0.0.0.0"  # noqa: S104 - the default of bind_addr
