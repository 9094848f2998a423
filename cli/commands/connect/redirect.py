"""``lictor connect redirect-traffic``: installs the iptables rules of a transparent proxy."""

from __future__ import annotations

import re
from ipaddress import ip_address, ip_network
from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.console.flags import TEXT, Flag, Kind
from lictor.cli.console.platforms import require_linux
from lictor.client.http.blocking import HTTPClient
from lictor.connect.firewall.kernel import FirewallError, redirect
from lictor.connect.firewall.rules import Redirection
from lictor.connect.proxycfg import agent_responses as api
from lictor.connect.proxycfg.settings import merged, number, of_proxy, text
from lictor.connect.proxycfg.snapshot import OUTBOUND_PORT
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

MAX_PORT: Final = 65535
ENVOY_LISTENERS: Final = (
    "envoy_prometheus_bind_addr", "envoy_stats_bind_addr", "envoy_ready_bind_addr",
)  # fmt: skip
"""Settings with the address of a listener that is not in the mesh."""


def _port(value: str) -> int:
    if not re.fullmatch("[0-9]{1,5}", value) or int(value) > MAX_PORT:
        raise ValueError("not a port")
    return int(value)


def _ports(value: str) -> str:
    ends = [_port(each) for each in value.split(":", 1)]
    if ends != sorted(ends):
        raise ValueError("the range ends before it begins")
    return ":".join(map(str, ends))


def _user(value: str) -> str:
    if not re.fullmatch(r"\w[\w.-]*", value, re.ASCII):
        raise ValueError("not a user ID or name")
    return value


def _unscoped(value: str) -> str:
    if "%" in value:  # a zone may hold any text
        raise ValueError("an address with a zone is not supported")
    return value


PORT: Final = Kind("int", _port)
PORTS: Final = Kind("value", _ports)
USER: Final = Kind("string", _user)
ADDRESS: Final = Kind("string", lambda value: ip_address(_unscoped(value)))
NETWORK: Final = Kind("value", lambda value: ip_network(_unscoped(value), strict=False))


def _run(agent: HTTPClient, **values: Any) -> int:
    """Redirects all TCP traffic of a network namespace through its transparent proxy.

    It needs Linux, iptables and CAP_NET_ADMIN. Without -netns it changes the
    namespace that it runs in. The proxy must run as its own user, whose traffic
    is not redirected. Running it again replaces the rules.

    $ lictor connect redirect-traffic -proxy-uid 1234 -proxy-id web-sidecar-proxy
    $ lictor connect redirect-traffic -proxy-uid 1234 -proxy-inbound-port 20000
    """
    if not values["proxy_uid"]:
        raise Failure(
            "Error: give the proxy's user with -proxy-uid, so that its own traffic is not "
            "redirected"
        )
    inbound, outbound = values["proxy_inbound_port"], values["proxy_outbound_port"]
    excluded: list[int] = []
    if values["proxy_id"]:
        if inbound or outbound not in {0, OUTBOUND_PORT}:
            raise Failure(
                "Error: with -proxy-id the ports come from the registration, so leave out "
                "-proxy-inbound-port and -proxy-outbound-port"
            )
        with error_prefix("Error reading the proxy's configuration"):
            inbound, outbound, excluded = _ports_of(agent, values["proxy_id"], values["node_name"])
    elif not inbound:
        raise Failure(
            "Error: select a registered proxy with -proxy-id, or give -proxy-inbound-port"
        )
    require_linux("Traffic redirection")
    redirection = Redirection(
        proxy_uid=values["proxy_uid"],
        inbound_port=inbound,
        outbound_port=outbound or OUTBOUND_PORT,
        dns_ip=values["consul_dns_ip"],
        dns_port=values["consul_dns_port"],
        exclude_inbound_ports=(*values["exclude_inbound_port"], *map(str, excluded)),
        exclude_outbound_ports=tuple(values["exclude_outbound_port"]),
        exclude_outbound_cidrs=tuple(values["exclude_outbound_cidr"]),
        exclude_uids=tuple(values["exclude_uid"]),
    )
    try:
        why = redirect(redirection, namespace=values["netns"])
    except FirewallError as error:
        raise Failure(f"Error {error}") from error
    if why:
        echo(f"Warning: IPv6 is not redirected; no interface uses it now: {why}", err=True)
    echo("Successfully applied traffic redirection rules")
    return 0


def _ports_of(agent: HTTPClient, proxy_id: str, node: str) -> tuple[int, int, list[int]]:
    """The inbound port, the outbound port and the ports outside the mesh of a registration."""
    registration = _registration(agent, proxy_id, node)
    proxy = registration.proxy
    if proxy is None or registration.kind != "connect-proxy":
        raise Failure(
            f"Error: -proxy-id names {proxy_id}, which is no proxy; give the ID of its sidecar"
        )
    service = _entry(agent, "service-defaults", proxy.destination_service_name)
    of_service = msgspec.convert(service, api.ServiceDefaultsEntry)
    of_all = msgspec.convert(_entry(agent, "proxy-defaults", "global"), api.ProxyDefaultsEntry)
    settings = merged(proxy, of_service, of_all)
    config = of_proxy(proxy.config or {}, of_service, of_all)
    paths = settings.expose.paths
    if settings.expose.checks and not node:
        paths += agent.get(f"/v1/lictor/exposed-checks/{proxy_id}").decode(api.ExposedChecks).paths
    listeners = (text(config, key, "").rpartition(":")[2] for key in ENVOY_LISTENERS)
    return (
        int(number(config, "bind_port", registration.port)),
        settings.transparent_proxy.outbound_listener_port if settings.transparent_proxy else 0,
        [*(each.listener_port for each in paths), *map(int, filter(str.isdecimal, listeners))],
    )


def _registration(agent: HTTPClient, proxy_id: str, node: str) -> api.AgentService:
    if not node:
        return agent.get(f"/v1/agent/service/{proxy_id}", {"as-registered": ""}).decode(
            api.AgentService
        )
    listed = agent.get(f"/v1/catalog/node-services/{node}").value() or {}
    for each in listed.get("Services") or ():
        if each["ID"] == proxy_id:
            return msgspec.convert(each, api.AgentService)
    raise Failure(f"Error: the node {node} has no proxy {proxy_id}; check -proxy-id and -node-name")


def _entry(agent: HTTPClient, kind: str, name: str) -> dict[str, Any]:
    entries = agent.get(f"/v1/config/{kind}", {"durations": "text"}).decode(list[dict[str, Any]])
    return next((each for each in entries if each["Name"].lower() == name.lower()), {})


redirect_traffic: Final = Command(
    "redirect-traffic",
    summary="Redirect a network namespace's traffic through its proxy",
    http=Http.SERVER,
    callback=_run,
    params=[
        Flag("-proxy-uid", USER, "The user that the proxy runs as; required."),
        Flag(
            "-proxy-id",
            TEXT,
            "The ID of the proxy's registration, which has its ports.",
            default="",
        ),
        Flag("-node-name", TEXT, "Look up -proxy-id in the catalog, on this node.", default=""),
        Flag("-proxy-inbound-port", PORT, "The port of the proxy's public listener.", default=0),
        Flag(
            "-proxy-outbound-port",
            PORT,
            "The port of the proxy's outbound listener.",
            default=OUTBOUND_PORT,
        ),
        Flag("-consul-dns-ip", ADDRESS, "Send DNS queries to this address."),
        Flag(
            "-consul-dns-port",
            PORT,
            "Send DNS queries for -consul-dns-ip (by default 127.0.0.1) to this port.",
            default=0,
        ),
        Flag(
            "-exclude-inbound-port",
            PORTS,
            "An inbound port, or range first:last, that is not redirected. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-exclude-outbound-port",
            PORTS,
            "An outbound port, or range first:last, that is not redirected. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-exclude-outbound-cidr",
            NETWORK,
            "An outbound address or network that is not redirected. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-exclude-uid",
            USER,
            "A user whose outbound traffic is not redirected. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-netns", TEXT, "The path of the network namespace, such as /run/netns/web.", default=""
        ),
    ],
)
