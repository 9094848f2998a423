"""``lictor connect envoy``: runs Envoy as a sidecar or gateway, or prints its bootstrap."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from lictor.cli.api.grpc_address import GRPCAddress, grpc_address, grpc_flags
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.console.flags import BOOL, DURATION, INT, MANY, PAIR, TEXT, Flag
from lictor.cli.console.formats import read_file
from lictor.cli.console.program_name import is_called_as_consul
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.connect.envoy.application import runtime_layer
from lictor.connect.envoy.launch import exec_envoy, find_binary, has_ipv6, unnamed_file, version_of
from lictor.connect.envoy.monitor import Settings
from lictor.connect.proxycfg.agent_api import ALLOW_LAST_KNOWN
from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.bootstrap import (
    AgentTLS,
    Options,
    bind_address,
    bootstrap,
    parse_address,
    token_secret,
)
from lictor.connect.xds.bootstrap_tls import PEMFile, Store, TLSFiles, can_poll
from lictor.connect.xds.client import MIN_LEASE
from lictor.connect.xds.resources.base import BadSetting
from lictor.connect.xds.status import TESTED_ENVOY_VERSIONS
from lictor.connect.xds.versions import OLDEST_SUPPORTED, dotted, parse_version
from lictor.process.errors import BadFlag, Failure, error_prefix
from lictor.process.terminal import echo, echo_data

from .proxy import HIDDEN_BY_ACLS, registered_proxy_id, start_timeout_flag, wait_for_registration

GATEWAYS: Final = ("api", "ingress", "mesh", "terminating")
READY_KINDS: Final = ("api-gateway", "ingress-gateway")
"""Their listeners come from config entries, so ``-address`` serves only ``/ready``."""
GATEWAY_PORT: Final = 8443
"""Source: Consul's default."""
NOT_FOUND: Final = 404


def _run(agent: HTTPClient, args: tuple[str, ...], **values: Any) -> None:
    """Runs Envoy as the sidecar of a service or as a gateway.

    It builds a bootstrap that points Envoy at the agent's gRPC port, and runs
    Envoy. Arguments after -- go to Envoy. On SIGTERM or SIGINT it stops accepting
    connections and lets open requests finish; a second signal ends it at once.
    It follows -token-file and the TLS files when they are replaced.

    $ lictor connect envoy -sidecar-for web -- -l debug

    With -bootstrap it prints the bootstrap instead. That contains the ACL token.

    $ lictor connect envoy -sidecar-for web -bootstrap > envoy.json
    """
    _check_envoy_arguments(args, runs_envoy=not values["bootstrap"])
    kind = _gateway_kind(values)
    for name in ("drain_timeout", "credential_grace"):
        if values[name] < 0:
            raise Failure(f"==> -{name.replace('_', '-')} must not be negative")
    if values["fail_closed_after"] and values["fail_closed_after"] < MIN_LEASE:
        raise Failure(f"==> -fail-closed-after must be 0, or at least {MIN_LEASE:g}s")
    binary = "" if values["bootstrap"] else find_binary(values["envoy_binary"])
    version = ""
    if not values["ignore_envoy_compatibility"]:
        version = version_of(binary) if binary else values["envoy_version"]
    try:
        options = _options(agent, kind, values)
        options, monitor = _with_followed_files(options, binary, agent.settings.token_file)
        if binary and not kind and sys.platform == "linux" and can_poll(version):
            path = unnamed_file("envoy-runtime", runtime_layer(is_down=False))
            options = replace(options, parent_layer_path=path)
            monitor = monitor._replace(parent_layer_path=path)
        document = bootstrap(options)
    except BadSetting as error:
        raise Failure(f"==> Error preparing the bootstrap: {error}") from error
    text = json.dumps(document, indent=2) + "\n"
    _warn_if_untested(version)
    if values["bootstrap"]:
        echo_data(text)
    else:
        timeout = values["drain_timeout"]
        exec_envoy(binary, text.encode(), args, monitor, drain_timeout=timeout, gateway_kind=kind)


def _check_envoy_arguments(args: tuple[str, ...], *, runs_envoy: bool) -> None:
    if args and not args[0].startswith("-"):
        raise BadFlag("Error: this command takes no arguments, except Envoy's own flags after --")
    if args and not runs_envoy:  # scripts add -bootstrap to a line that otherwise runs Envoy
        echo("Warning: -bootstrap runs no Envoy, so the flags after -- have no effect", err=True)


def _with_followed_files(
    options: Options, binary: str, token_file: str
) -> tuple[Options, Settings]:
    """``options`` for an Envoy that follows its credentials, and the settings of its parent."""
    place, tls = options.agent, options.agent_tls
    monitor = Settings(
        options.credential_grace, place.path or place.host, place.port, bool(tls), {}, {}
    )
    has_file = Path(token_file).is_file()  # not a pipe, which can be read only once
    if not binary and has_file:
        echo("==> A printed bootstrap has a copy of the token, and follows no file", err=True)
    has_credential = has_file or options.token or tls or options.prometheus_tls
    store = _store(binary) if binary and has_credential else None
    if store is None:
        return options, monitor
    if has_file or options.token:  # the admin API shows the bootstrap to every local user
        options = replace(options, token_path=store(token_secret(options.token)))
    if has_file:
        monitor.token_files[str(Path(token_file).absolute())] = options.token_path
    if tls and tls.ca_directory:
        joined = store("\n".join(each.content or "" for each in tls.files.cas).encode())
        monitor.ca_directories[tls.ca_directory] = joined
        tls = replace(tls, files=replace(tls.files, cas=(PEMFile(joined),)))
    return replace(options, store=store, agent_tls=tls), monitor


def _store(binary: str) -> Store | None:
    """Where to put the files through which ``binary`` follows credentials, if it can."""
    if sys.platform == "linux" and can_poll(version_of(binary)):
        return partial(unnamed_file, "envoy-secret")
    echo("==> This Envoy cannot poll files: restart it when a credential changes", err=True)
    echo("    Its admin API shows the token to every user of this host", err=True)
    return None


def _warn_if_untested(version: str) -> None:
    newest = parse_version(TESTED_ENVOY_VERSIONS[0])
    if version and not OLDEST_SUPPORTED <= parse_version(version) <= newest:
        supported = f"{dotted(OLDEST_SUPPORTED)} to {dotted(newest)}"
        echo(f"==> Envoy {version} was not tested with Lictor; supported: {supported}", err=True)


def _admin_address(text: str) -> Address:
    if text.startswith("unix:"):
        path = text.removeprefix("unix:").removeprefix("//")
        if not path.startswith("/"):
            raise BadSetting(f"-admin-bind needs an absolute path after unix://, not {path!r}")
        return Address(host="", port=0, path=path, mode="600")
    admin = bind_address("-admin-bind", text)
    if admin.host != "localhost" and not ip_address(admin.host).is_loopback:
        echo(f"==> Warning: any host that reaches -admin-bind {admin} controls Envoy", err=True)
    return admin


def _options(agent: HTTPClient, kind: str, values: Mapping[str, Any]) -> Options:
    admin = _admin_address(values["admin_bind"])
    wait_for_registration(agent, values)
    grpc = grpc_address(agent, values)
    proxy_id = registered_proxy_id(agent, values)
    if values["register"]:
        proxy_id = _register_gateway(agent, kind, proxy_id, values)
    elif kind and not proxy_id:
        proxy_id = _registered_gateway(agent, kind, values["service"])
    if not proxy_id:
        raise Failure(
            "==> Select the proxy with -sidecar-for=SERVICE, -proxy-id=ID or -gateway=KIND"
        )
    found, config = ({}, {}) if values["no_central_config"] else _registration(agent, proxy_id)
    destination = (found.get("Proxy") or {}).get("DestinationServiceName")
    return Options(
        proxy_id=proxy_id,
        service=destination or found.get("Service") or values["service"] or proxy_id,
        datacenter=found.get("Datacenter", ""),
        node_name=values["node_name"],
        has_ipv6=not values["bootstrap"] and has_ipv6(),
        is_standalone=values["bootstrap"],
        is_scheduled=values["bootstrap"] and is_called_as_consul(),  # as Nomad calls it
        token=agent.credentials.token(),
        credential_grace=values["credential_grace"],
        fail_closed_after=values["fail_closed_after"],
        agent=grpc.place,
        agent_tls=_agent_tls(agent, grpc),
        admin=admin,
        admin_access_log=values["admin_access_log_path"],
        ready=_ready_address(kind, values),
        prometheus_path=values["prometheus_scrape_path"],
        prometheus_backend_port=_port("-prometheus-backend-port", values),
        prometheus_tls=_prometheus_tls(values),
        config=config,
        environment=os.environ,
    )


def _registration(agent: HTTPClient, proxy_id: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """The proxy's registration, and its ``Config`` merged over that of ``proxy-defaults``."""
    with error_prefix("==> Error reading the proxy's registration"):
        found = agent.get(f"/v1/agent/service/{proxy_id}", {"as-registered": ""}).decode(
            dict[str, Any]
        )
        if not found.get("Kind"):
            raise Failure(
                f"==> {proxy_id} is a plain service; to run its sidecar, use -sidecar-for"
            )
    with error_prefix("==> Error reading proxy-defaults"):
        try:
            path = "/v1/config/proxy-defaults/global"
            defaults = agent.get(path, ALLOW_LAST_KNOWN).decode(dict[str, Any])
        except Refused as refusal:
            if refusal.status != NOT_FOUND:
                raise
            defaults = {}
    return found, (defaults.get("Config") or {}) | ((found.get("Proxy") or {}).get("Config") or {})


def _agent_tls(agent: HTTPClient, grpc: GRPCAddress) -> AgentTLS | None:
    if not grpc.ca_files:
        return None
    settings = agent.settings
    own = [each for each in (settings.client_cert, settings.client_key) if each]
    files = TLSFiles(
        cas=tuple(_pem(each, "TLS files") for each in grpc.ca_files),
        pair=tuple(_pem(each, "TLS files") for each in own),
    )
    https_name = agent.endpoint.server_name if agent.endpoint.scheme == "https" else ""
    return AgentTLS(
        files=files,
        server_name=settings.server_name,
        https_name=https_name,
        ca_directory=grpc.ca_directory,
    )


def _pem(path: Path | str, what: str) -> PEMFile:
    content = read_file(str(path), failing=f"==> Error loading {what}")
    return PEMFile(str(Path(path).absolute()), content.decode(errors="replace"))


def _port(name: str, values: Mapping[str, Any]) -> int:
    port: int = values[name[1:].replace("-", "_")]
    if not 0 <= port < 65536:
        raise BadSetting(f"{name} must be a port, not {port}")
    return port


def _ready_address(kind: str, values: Mapping[str, Any]) -> Address | None:
    host, port = values["envoy_ready_bind_address"], _port("-envoy-ready-bind-port", values)
    if bool(host) != bool(port):
        raise BadSetting("-envoy-ready-bind-address and -envoy-ready-bind-port need each other")
    if host:
        return bind_address("-envoy-ready-bind-address", f"{host}:{port}")
    if kind in READY_KINDS and (values["address"] or values["register"]):
        lan = _address("-address", values["address"])  # where its health check connects
        return Address(host=lan.host or "127.0.0.1", port=lan.port)
    return None


def _prometheus_tls(values: Mapping[str, Any]) -> TLSFiles | None:
    ca = values["prometheus_ca_file"] or values["prometheus_ca_path"]
    chain, key = values["prometheus_cert_file"], values["prometheus_key_file"]
    if not (ca or chain or key):
        return None
    if not (ca and chain and key):
        raise BadSetting(
            "TLS for Prometheus needs -prometheus-cert-file, -prometheus-key-file, and"
            " -prometheus-ca-file or -prometheus-ca-path"
        )
    files = sorted(Path(ca).glob("*")) if Path(ca).is_dir() else [Path(ca)]
    cas = tuple(_pem(each, "the Prometheus CA") for each in files)
    return TLSFiles(cas=cas, pair=(PEMFile(chain), PEMFile(key)))


# -- gateways --------------------------------------------------------------------------------------


def _gateway_kind(values: Mapping[str, Any]) -> str:
    """The ``Kind`` that the flags name; empty for a sidecar."""
    gateway = values["gateway"] or ("mesh" if values["mesh_gateway"] else "")
    if gateway and gateway not in GATEWAYS:
        raise Failure(f"==> -gateway takes one of {', '.join(GATEWAYS)}")
    if values["register"] and not gateway:
        raise Failure("==> -register needs -gateway; a sidecar is registered with its service")
    if values["expose_servers"] and not (gateway == "mesh" and values["register"]):
        raise Failure("==> -expose-servers is for a mesh gateway: add -gateway=mesh and -register")
    if values["sidecar_for"] and gateway:
        raise Failure("==> -sidecar-for and -gateway exclude each other")
    return f"{gateway}-gateway" if gateway else ""


def _expanded(what: str, template: str) -> str:
    # imported here: the agent's configuration would double the start-up time of every Envoy
    from lictor.daemon.host_env import interface_addresses
    from lictor.registry.config.templates import InvalidAddress, fill

    try:
        return fill(template, interface_addresses)
    except InvalidAddress as error:
        raise BadSetting(f"{what}: {error}") from error


def _address(what: str, text: str) -> Address:
    """Parse ``[host][:port]``, where the host may be a go-sockaddr template."""
    if "{{" in text:
        text = _expanded(what, text)
    if ":" not in text or text.endswith("]"):
        return Address(host=text.strip("[]"), port=GATEWAY_PORT)
    found = parse_address(what, text, host="-")
    return Address(host="" if text.startswith(":") else found.host, port=found.port)


def _register_gateway(
    agent: HTTPClient, kind: str, proxy_id: str, values: Mapping[str, Any]
) -> str:
    """Register the gateway with the agent; return its ID."""
    name, lan = values["service"] or kind, _address("-address", values["address"])
    tagged = {"lan": lan} if lan.host else {}
    if values["wan_address"]:
        tagged["wan"] = _address("-wan-address", values["wan_address"])
    binds = {label: _address("-bind-address", text) for label, text in values["bind_address"]}
    config: dict[str, Any] = {}
    if binds:
        config = {
            "envoy_gateway_no_default_bind": True,
            "envoy_gateway_bind_addresses": _shown(binds),
        }
    checked = lan if kind in READY_KINDS else next(iter(binds.values()), lan)
    wildcard = checked.host in {"", "0.0.0.0", "::"}  # noqa: S104 - compared, not bound
    body = {
        "Kind": kind,
        "Name": name,
        "ID": proxy_id or name,
        "Address": lan.host,
        "Port": lan.port,
        "Meta": {"consul-wan-federation": "1"} if values["expose_servers"] else {},
        "TaggedAddresses": _shown(tagged),
        "Proxy": {"Config": config},
        "Check": {
            "Name": f"{kind} listening",
            "TCP": str(Address(host="127.0.0.1" if wildcard else checked.host, port=checked.port)),
            "Interval": "10s",
            "DeregisterCriticalServiceAfter": values["deregister_after_critical"],
        },
    }
    with error_prefix(f'==> Error registering service "{name}"'):
        agent.put("/v1/agent/service/register", body=body)
    echo(f"==> Registered service: {name}", err=True)
    return str(body["ID"])


def _shown(addresses: Mapping[str, Address]) -> dict[str, Any]:
    return {name: {"Address": each.host, "Port": each.port} for name, each in addresses.items()}


def _registered_gateway(agent: HTTPClient, kind: str, name: str) -> str:
    """The ID of the agent's only gateway of ``kind``, or of the one called ``name``."""
    with error_prefix("==> Error looking up the gateway"):
        services = agent.get("/v1/agent/services").decode(dict[str, dict[str, Any]])
    found = sorted(
        service_id
        for service_id, each in services.items()
        if each.get("Kind") == kind and name in {"", each.get("Service")}
    )
    if not found:
        raise Failure(f"==> This agent has no {kind}; add -register to create one", HIDDEN_BY_ACLS)
    if len(found) > 1:
        raise Failure(
            f"==> This agent has several services of the kind {kind}.",
            f"    Pass -proxy-id with one of: {', '.join(found)}",
        )
    return found[0]


envoy: Final = Command(
    "envoy",
    usage="[options] [-- ENVOY ARGUMENTS]",
    max_args=MANY,
    summary="Run Envoy as a sidecar or gateway",
    http=Http.SERVER,
    callback=_run,
    params=[
        Flag(
            "-sidecar-for",
            TEXT,
            "Run as the sidecar of this local service ID. Environment: CONNECT_SIDECAR_FOR.",
            default="",
        ),
        Flag(
            "-proxy-id",
            TEXT,
            "The ID of the proxy's registration with the agent. Environment: CONNECT_PROXY_ID.",
            default="",
        ),
        Flag("-bootstrap", BOOL, "Print the bootstrap instead of running Envoy."),
        Flag(
            "-envoy-binary",
            TEXT,
            "The Envoy to run; by default the one on PATH, or else the one of the extra `envoy`.",
            default="",
        ),
        Flag(
            "-envoy-version",
            TEXT,
            "With -bootstrap, the version of the Envoy that will run.",
            default="",
        ),
        Flag("-ignore-envoy-compatibility", BOOL, "Do not warn about an untested Envoy version."),
        Flag(
            "-admin-bind",
            TEXT,
            "The address of Envoy's admin API, as host:port or unix:///PATH.",
            default="localhost:19000",
        ),
        Flag("-admin-access-log-path", TEXT, "The admin API's access log.", default="/dev/null"),
        Flag("-drain-timeout", DURATION, "The time to drain connections at exit.", default=10.0),
        Flag(
            "-credential-grace",
            DURATION,
            "Close all listeners and connections once the agent"
            " has rejected the token or certificate for this long.",
            default=CREDENTIAL_GRACE,
        ),
        Flag(
            "-fail-closed-after",
            DURATION,
            "Fail closed once the agent has been unreachable for this long; 0 disables this."
            " By default, envoy_fail_closed_after in the proxy's Config, or else 1h.",
        ),
        Flag(
            "-no-central-config",
            BOOL,
            "Ignore the bootstrap settings in the registration and in proxy-defaults.",
        ),
        Flag("-node-name", TEXT, "The node name, for Envoy's node metadata.", default=""),
        Flag("-envoy-ready-bind-address", TEXT, "Serve /ready on this IP address.", default=""),
        Flag("-envoy-ready-bind-port", INT, "The port for -envoy-ready-bind-address.", default=0),
        Flag(
            "-prometheus-scrape-path",
            TEXT,
            "The path at which envoy_prometheus_bind_addr serves metrics.",
            default="/metrics",
        ),
        Flag(
            "-prometheus-backend-port",
            INT,
            "Forward scrapes to this local port instead of the admin API.",
            default=0,
        ),
        Flag("-prometheus-ca-file", TEXT, "The CA for TLS on the Prometheus listener.", default=""),
        Flag("-prometheus-ca-path", TEXT, "A directory of such CAs.", default=""),
        Flag("-prometheus-cert-file", TEXT, "The Prometheus listener's certificate.", default=""),
        Flag("-prometheus-key-file", TEXT, "The key of -prometheus-cert-file.", default=""),
        Flag("-omit-deprecated-tags", BOOL, "Accepted for compatibility: there are no such tags."),
        Flag("-enable-config-gen-logging", BOOL, "Accepted for compatibility, and ignored."),
        Flag("-gateway", TEXT, "Run as a gateway: api, ingress, mesh or terminating.", default=""),
        Flag("-mesh-gateway", BOOL, "The old form of -gateway=mesh."),
        Flag("-register", BOOL, "Register the gateway with the agent first."),
        Flag("-service", TEXT, "The gateway's service name; by default its kind.", default=""),
        Flag("-address", TEXT, "The gateway's LAN address, as host:port.", default=""),
        Flag("-wan-address", TEXT, "The gateway's WAN address, as host:port.", default=""),
        Flag(
            "-bind-address",
            PAIR,
            "An address for the gateway to listen on instead, as name=ip:port. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-deregister-after-critical",
            TEXT,
            "Deregister the gateway after it has been critical for this long.",
            default="6h",
        ),
        Flag("-expose-servers", BOOL, "Mark the mesh gateway for WAN federation."),
        start_timeout_flag(),
        *grpc_flags(),
    ],
)
