"""``lictor connect proxy``: a sidecar, or an ad-hoc proxy described by flags."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.console.flags import BOOL, DURATION, TEXT, UINT, Flag, Kind
from lictor.cli.console.platforms import require_linux
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ANY_ADDRESS, LOOPBACK, QUERY, ProxySpec, UpstreamSpec
from lictor.connect.sidecar import launch as proxy_launch
from lictor.connect.sidecar.options import LINGER_TIMEOUT, Plan, Registration
from lictor.process.errors import Failure, error_prefix
from lictor.process.exit_codes import permanent_failures
from lictor.process.log_output import LEVELS
from lictor.process.terminal import echo
from lictor.runtime.watchdog import now

SERVICE: Final = "service"
KINDS: Final = {"": SERVICE, SERVICE: SERVICE, "query": QUERY}
"""The upstream types, by the suffix after the dot."""
QUERY_PREFIX: Final = f"{QUERY}/"

START_POLL_INTERVAL: Final = 0.25

HIDDEN_BY_ACLS: Final = (
    "    ACLs may hide it: pass the service's token with -token-file or CONSUL_HTTP_TOKEN."
)


def _upstream(text: str) -> UpstreamSpec:
    """Parse ``name[.query]:[host:]port``. Raises ValueError."""
    name, colon, address = text.partition(":")
    if not colon:
        raise ValueError("expected NAME:PORT or NAME:HOST:PORT")
    host, _, port = address.rpartition(":")
    if not port.isascii() or not port.isdecimal():
        raise ValueError(f'the port "{port}" is not a number')
    bind = Address(host=host.strip("[]") or LOOPBACK, port=int(port))
    if name.startswith(QUERY_PREFIX):
        return UpstreamSpec(name.removeprefix(QUERY_PREFIX), bind, QUERY)
    name, _, kind = name.partition(".")
    if kind not in KINDS:
        raise ValueError(f'the name may end in .service or .query, but not in ".{kind}"')
    return UpstreamSpec(name, bind, KINDS[kind])


UPSTREAM: Final = Kind("value", _upstream)


def _run(agent: HTTPClient, **values: Any) -> int:
    """Runs a mesh proxy, which provides mutual TLS and enforces intentions.

    As a sidecar, it takes its configuration from its service registration and
    follows changes to it.

    $ lictor connect proxy -sidecar-for web

    It can also be configured by flags. This proxy acts as the service frontend
    and makes db reachable on local port 8181:

    $ lictor connect proxy -service frontend -upstream db:8181

    This one accepts mesh connections and forwards them to port 8080:

    $ lictor connect proxy -service frontend -service-addr 127.0.0.1:8080 -listen :8443
    """
    check_log_level(values)
    require_linux("The built-in proxy")
    echo("==> Lictor Connect proxy starting...")
    wait_for_registration(agent, values)
    plan = plan_of(agent, values)
    return proxy_launch.exec_proxy(agent, plan)


@permanent_failures()
def check_log_level(values: Mapping[str, Any]) -> None:
    """Raise Failure for an unknown log level."""
    if values["log_level"].upper() not in LEVELS:
        names = ", ".join(LEVELS)
        message = f'-log-level is "{values["log_level"]}"; use one of {names}'
        raise Failure(f"==> {message}")


def plan_of(agent: HTTPClient, values: Mapping[str, Any]) -> Plan:
    """Build the proxy's options from the flag ``values``, and print them as Consul does.

    Raises:
        Failure: the flags conflict, or the agent has no such sidecar.
    """
    proxy: str | ProxySpec = registered_proxy_id(agent, values)
    registration = None
    if proxy:
        _print_setting("Configuration mode", "Agent API")
        _print_setting("Proxy ID", str(proxy))
    else:
        proxy, registration = _described(values)
    return with_handover(plan_for(proxy, values, registration), values)


@permanent_failures()
def with_handover(plan: Plan, values: Mapping[str, Any]) -> Plan:
    """``plan`` with the values of :func:`handover_flags`. Raises Failure."""
    if values["linger_timeout"] < 0:
        raise Failure("==> -linger-timeout must not be negative.")
    if values["detach"] and not values["replace"]:
        raise Failure("==> -detach needs -replace.")
    return replace(plan, **{each.variable: values[each.variable] for each in handover_flags()})


@permanent_failures()
def plan_for(
    proxy: str | ProxySpec, values: Mapping[str, Any], registration: Registration | None = None
) -> Plan:
    """The options of ``proxy``. Raises Failure for an invalid admin address or time."""
    for name in ("credential_grace", "fail_closed_after"):
        if (values[name] or 0) < 0:
            raise Failure(f"==> -{name.replace('_', '-')} must not be negative.")
    return Plan(
        proxy=proxy,
        registration=registration,
        workers=values["workers"] or 1,
        admin=_address(values["admin_addr"]) if values["admin_addr"] else None,
        fail_closed_after=values["fail_closed_after"],
        credential_grace=values["credential_grace"],
        drain_timeout=values["drain_timeout"],
        access_log=values["access_log"],
        log_level=values["log_level"],
        log_json=values["log_json"],
    )


def registered_proxy_id(agent: HTTPClient, values: Mapping[str, Any]) -> str:
    """The ID of the proxy's registration; empty if flags configure the proxy."""
    if proxy_id := values["proxy_id"] or _variable("PROXY_ID"):
        return str(proxy_id)
    sidecar_for = values["sidecar_for"] or _variable("SIDECAR_FOR")
    return _sidecar_for(agent, sidecar_for) if sidecar_for else ""


def wait_for_registration(agent: HTTPClient, values: Mapping[str, Any]) -> None:
    """Give the agent and the proxy's registration ``-start-timeout`` to appear.

    The lookup that follows reports what is still missing.
    """
    if values["start_timeout"] < 0:
        raise Failure("==> -start-timeout must not be negative")
    until, shown = now() + values["start_timeout"], ""
    while now() < until and (missing := _missing(agent, values)):
        if missing != shown:
            echo(f"==> Waiting: {missing}", err=True)
            shown = missing
        time.sleep(START_POLL_INTERVAL)


def _missing(agent: HTTPClient, values: Mapping[str, Any]) -> str:
    try:
        proxy_id = "" if values["register"] else registered_proxy_id(agent, values)
        agent.get(f"/v1/agent/service/{proxy_id}" if proxy_id else "/v1/agent/services")
    except (Failure, AgentError) as error:
        return str(error).partition("\n")[0].removeprefix("==> ")
    return ""


def start_timeout_flag() -> Flag:
    """The flag that :func:`wait_for_registration` reads."""
    text = "The time to wait for the agent and the proxy's registration."
    return Flag("-start-timeout", DURATION, text, default=0.0)


def _variable(name: str) -> str:
    return os.environ.get(f"CONNECT_{name}", "")


def _sidecar_for(agent: HTTPClient, service_id: str) -> str:
    with error_prefix("==> Error looking up the sidecar"):
        services = agent.get("/v1/agent/services").decode(dict[str, dict[str, Any]])
    served = {
        str(each["ID"]): str((each.get("Proxy") or {}).get("DestinationServiceID", ""))
        for each in services.values()
        if each.get("Kind") == "connect-proxy"
    }
    found = sorted(proxy for proxy, id_ in served.items() if id_ == service_id)
    if not found and service_id not in services:  # IDs that differ in case can both exist
        found = sorted(proxy for proxy, id_ in served.items() if id_.lower() == service_id.lower())
    if not found:
        raise Failure(
            f"==> This agent has no sidecar for {service_id}; add connect.sidecar_service to "
            "that service",
            HIDDEN_BY_ACLS,
        )
    if len(found) > 1:
        raise Failure(
            f"==> This agent has several sidecars for {service_id}.",
            f"    Pass -proxy-id with one of: {', '.join(found)}",
        )
    return found[0]


def _described(values: Mapping[str, Any]) -> tuple[ProxySpec, Registration | None]:
    service, listen = values["service"], values["listen"]
    if not service:
        raise Failure(
            "==> Select the proxy with -sidecar-for=SERVICE or -proxy-id=ID, or define one with "
            "-service"
        )
    _print_setting("Configuration mode", "Flags")
    _print_setting("Service", service)
    for upstream in values["upstream"]:
        _print_setting("Upstream", f"{upstream.name} => {upstream.bind}")
    public = app = None
    if listen:
        public = _address(listen)
        if not values["service_addr"]:
            raise Failure(
                "==> -listen needs -service-addr, where the application accepts the connections"
            )
        app = _address(values["service_addr"])
        _print_setting("Public listener", f"{listen} => {values['service_addr']}")
    else:
        _print_setting("Public listener", "Disabled")
    name = f"{service}-proxy"
    proxy_id = f"{name}-{values['register_id']}" if values["register_id"] else name
    registration = None
    if values["register"]:
        if public is None:
            raise Failure(
                "==> -register needs -listen and -service, which give the address and name to "
                "register"
            )
        registration = Registration(id=proxy_id, name=name, service=service, address=public)
    spec = ProxySpec(proxy_id, service, public, app, values["upstream"])
    return spec, registration


def _address(text: str) -> Address:
    host, colon, port = text.rpartition(":")
    if not colon:
        raise Failure(f'==> The address "{text}" has no port; write HOST:PORT')
    if not port.isascii() or not port.isdecimal() or int(port) > 65535:
        raise Failure(f'==> The address "{text}" needs a port number up to 65535')
    return Address(host=host.strip("[]") or ANY_ADDRESS, port=int(port), dual_stack=not host)


def _print_setting(what: str, value: str) -> None:
    echo(f"{what:>22}: {value}")


def log_flags() -> list[Flag]:
    """The flags for a proxy's log."""
    return [
        Flag("-log-level", TEXT, "The log level: TRACE, DEBUG, INFO, WARN or ERR.", default="INFO"),
        Flag("-log-json", BOOL, "Log one JSON object per line."),
    ]


def process_flags() -> list[Flag]:
    """The flags for a proxy's processes."""
    return [
        Flag("-admin-addr", TEXT, "Serve /ready and /metrics on this address.", default=""),
        Flag("-workers", UINT, "The number of workers; each uses up to one core.", default=1),
        Flag(
            "-fail-closed-after",
            DURATION,
            "Deny inbound traffic once the agent has not confirmed"
            " the intentions for this long; 0 disables this. By default it is an hour, and an"
            " outage of the servers does not count.",
        ),
        Flag(
            "-credential-grace",
            DURATION,
            "End all mesh traffic once the token or a certificate has been rejected for this long.",
            default=CREDENTIAL_GRACE,
        ),
        Flag("-drain-timeout", DURATION, "The time to drain connections at exit.", default=10.0),
    ]


def handover_flags() -> list[Flag]:
    """The flags for replacing a proxy."""
    return [
        Flag("-replace", BOOL, "Take over the listeners of this proxy's running process, if any."),
        Flag(
            "-detach",
            BOOL,
            "With -replace, run in the background; exit with 0 after the takeover, or else with 1.",
        ),
        Flag(
            "-linger-timeout",
            DURATION,
            "The time for which this process keeps its open connections after it was replaced.",
            default=LINGER_TIMEOUT,
        ),
    ]


proxy: Final = Command(
    "proxy",
    summary="Run a sidecar proxy",
    http=Http.SERVER,
    callback=_run,
    unit_defaults=("sidecar-for", "start-timeout"),
    params=[
        Flag("-sidecar-for", TEXT, "Run as the sidecar of this local service ID.", default=""),
        Flag("-proxy-id", TEXT, "The ID of the proxy's registration with the agent.", default=""),
        Flag("-service", TEXT, "The service that the proxy represents.", default=""),
        Flag(
            "-upstream",
            UPSTREAM,
            "An upstream service, as name:port or name:host:port;"
            " prepared_query/name:port for a prepared query. May be repeated.",
            multiple=True,
        ),
        Flag("-service-addr", TEXT, "The application's address; required by -listen.", default=""),
        Flag("-listen", TEXT, "The listen address for inbound mesh connections.", default=""),
        Flag(
            "-register",
            BOOL,
            "Register the proxy as SERVICE-proxy, or if the token may not, as"
            " SERVICE-sidecar-proxy. Requires -listen.",
        ),
        Flag("-register-id", TEXT, "A suffix for the ID that -register uses.", default=""),
        start_timeout_flag(),
        *log_flags(),
        Flag("-pprof-addr", TEXT, "Accepted for compatibility, and ignored.", default=""),
        *process_flags(),
        *handover_flags(),
        Flag(
            "-access-log",
            TEXT,
            "Append a JSON line per connection and request to this file; - for stdout.",
            default="",
        ),
    ],
)
