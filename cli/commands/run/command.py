"""``lictor run``: runs a program as a service instance, with its registration and sidecar."""

from __future__ import annotations

import os
import re
import shutil
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, override

import click

from lictor.cli.api.grpc_address import grpc_flags
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.commands.connect.proxy import (
    UPSTREAM,
    check_log_level,
    log_flags,
    plan_for,
    process_flags,
)
from lictor.cli.console.flags import BOOL, DURATION, MANY, PAIR, TEXT, UINT, Flag, Kind, parse
from lictor.cli.console.platforms import require_linux
from lictor.client.http.blocking import HTTPClient
from lictor.connect.proxycfg.spec import UpstreamSpec
from lictor.connect.sidecar import launch
from lictor.process import exit_codes
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.run.credentials import SECRET_VARIABLES
from lictor.run.definition import program_address, sidecar_of, upstreams_of
from lictor.run.options import NOT_EXECUTABLE, NOT_FOUND, DataPlane, RunPlan
from lictor.run.ports import address_variable, upstreams_without_port

from .flags import keys_flags, keys_plan, login_flags, login_plan
from .inbound import (
    AUTO,
    CLOSES_VARIABLE,
    NEED_ENVOY,
    UNIT_VARIABLE,
    check_inbound,
    closes_port,
    has_old_unit,
    inbound_flags,
    is_in_mesh,
    settle_firewall,
)

NO_COMMAND: Final = (
    "Warning: the unit's environment file sets no COMMAND, so no program is started. The file is "
    "no shell script: systemd ignores a line that begins with `export` or a byte order mark."
)
MAX_PORT: Final = 65535
MIN_CHECK_INTERVAL: Final = 0.1
CHECK: Final = re.compile(r"tcp|none|grpc(:[!-~]+)?|/[^\x00-\x1f\x7f\ud800-\udfff]*")
ENVOY_FLAGS: Final = ("envoy_binary", "grpc_addr", "grpc_ca_file", "grpc_ca_path")
SIDECAR_FLAGS: Final[dict[str, tuple[DataPlane, ...]]] = {
    **dict.fromkeys(ENVOY_FLAGS, ("envoy",)),
    **dict.fromkeys(
        ("admin_addr", "workers", "fail_closed_after", "credential_grace"), ("builtin", "envoy")
    ),
    "close_port": ("builtin", "envoy", "node-proxy"),
    "access_log": ("builtin",),
    "sidecar_port": ("builtin", "envoy", "node-proxy"),
}
"""The flags that only some sidecars have."""


class _RunCommand(Command):
    """Deals with the firewall before it reads a token or a certificate."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        values, words = self.parse(args)
        require_linux("lictor run")
        if values["rules_only"]:
            # the unit also starts this for a service that has no port, or no firewall to close it
            is_optional = UNIT_VARIABLE in os.environ and not values["close_port"]
            _settle(words, values, is_required=not is_optional)
            ctx.exit()
        with _closed_on_failure(words, values):
            return super().parse_args(ctx, args)


@contextmanager
def _closed_on_failure(args: Sequence[str], values: Mapping[str, Any]) -> Iterator[None]:
    """The program of another unit or container answers, although this run cannot start."""
    try:
        yield
    except Exception:
        if not args:
            with suppress(Failure):  # an invalid definition names no port; report the first error
                _close(values)
        raise


def _close(values: Mapping[str, Any]) -> None:
    values = _with_one_port(values)
    if closes_port(service := _service(values), values):
        settle_firewall(service, (), values, is_required=False)


def _settle(args: Sequence[str], values: Mapping[str, Any], *, is_required: bool) -> None:
    values = _with_one_port(values)
    settle_firewall(_service(values), args, values, is_required=is_required)


def _with_one_port(values: Mapping[str, Any]) -> dict[str, Any]:
    ports = values["port"]
    return {**values, "port": (ports[-1] if ports else 0) if isinstance(ports, tuple) else ports}


def _run(agent: HTTPClient, args: tuple[str, ...], **values: Any) -> None:
    """Runs a program as an instance of a service.

    It registers the instance, starts a sidecar if asked, and starts the program
    once its upstreams work. On SIGTERM it leaves discovery, lets open requests
    finish, and stops the program. It exits with the program's status.

    $ lictor run -name=web -port=8080 -check=/health -upstream=db:5432 -- ./web

    It can choose the ports, and then passes them as PORT and DB_ADDR:

    $ lictor run -name=web -port=auto -upstream=db -- ./web

    In the mesh it closes the program's port, so the sidecar is the only way
    in. -public keeps the port open to direct callers:

    $ lictor run -name=shop -port=8080 -protocol=http -public -- ./shop

    Without -port the program is a job, which calls others and cannot be called:

    $ lictor run -name=report -upstream=db:5432 -- ./report

    Without a program it stands beside one that something else starts:

    $ lictor run -name=db -port=5432 -mesh
    """
    plan = plan_of(args, values)
    if plan.login and (agent.settings.token or agent.settings.token_file):
        raise Failure("Error: -login-method excludes a token, in a flag or in the environment")
    if not plan.closes_port:
        settle_firewall(plan.service, args, values, is_required=False)
    if not args and "LICTOR_DROP_NET_ADMIN" in os.environ and "COMMAND" not in os.environ:
        echo(NO_COMMAND, err=True)
    with _closed_on_failure(args, values):
        options = (launch.agent_address(agent), plan)
    shown = ["lictor", "run", f"-name={plan.name}"]  # not -token, which the program could read
    # process 1 would lose a signal that arrives before the new process has its handlers
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT, signal.SIGHUP})
    try:
        without = {*SECRET_VARIABLES, exit_codes.VARIABLE, UNIT_VARIABLE, CLOSES_VARIABLE}
        launch.exec_module("lictor.run.main", options, shown, without=without)
    except UnicodeEncodeError as error:
        raise Failure("Error: the values of flags must be valid UTF-8") from error
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@exit_codes.permanent_failures()
def plan_of(args: tuple[str, ...], values: Mapping[str, Any]) -> RunPlan:
    """The options for the program ``args`` and the flag ``values``. Raises Failure."""
    check_log_level(values)
    values = {**values, "port": _last_port(values["port"])}
    service = _service(values)
    data_plane = _data_plane(service, values)
    if data_plane:
        _add_sidecar(service, values)
    _check_chosen_ports(service, values, has_program=bool(args))
    _check_probe(service, values)
    _check_ports(service, values, has_program=bool(args))
    check_inbound(service, values, is_auto=values["port"] == AUTO)
    _check_times(values)
    if args:
        _find_program(args[0])
    with _closed_on_failure(args, values):
        envoy_flags = _envoy_flags(values) if data_plane == "envoy" else ()
    return RunPlan(
        service=service,
        definition_file=_shown_path(values["definition"]),
        is_port_auto=values["port"] == AUTO,
        command=tuple(map(os.fsencode, args)),
        check=values["check"] or "tcp",
        check_command=values["check_command"],
        check_interval=values["check_interval"],
        data_plane=data_plane,
        protocol=values["protocol"] or "",
        closes_port=closes_port(service, values),
        must_close_port=values["close_port"],
        is_public=values["public"],
        has_old_unit=has_old_unit(),
        permanent_code=exit_codes.permanent(),
        unit=os.environ.get(UNIT_VARIABLE, ""),
        proxy=plan_for("", values),
        envoy_flags=envoy_flags,
        wait_for_upstreams=values["wait_for_upstreams"],
        start_timeout=values["start_timeout"],
        drain_delay=values["drain_delay"],
        stop_signal=values["stop_signal"] or int(signal.SIGTERM),
        stop_timeout=values["stop_timeout"],
        pass_token=values["pass_token"],
        keys=keys_plan(values, service["Name"], has_program=bool(args)),
        login=login_plan(values),
    )


def _shown_path(path: str) -> str:
    """``path`` for a message that is read elsewhere: absolute, and valid UTF-8."""
    return path and bytes(Path(path).absolute()).decode(errors="replace")


def _last_port(ports: tuple[int | str, ...]) -> int | str:
    if len(set(ports)) > 1:
        echo(f"Warning: an instance has one port, so only -port={ports[-1]} counts", err=True)
    return ports[-1] if ports else 0


def _service(values: Mapping[str, Any]) -> dict[str, Any]:
    service = _read_definition(values["definition"]) if values["definition"] else {}
    given = {"Name": values["name"], "Port": values["port"], "Address": values["address"]}
    service |= {key: value for key, value in given.items() if value}
    if values["port"] == AUTO:
        del service["Port"]
    service["Tags"] = [*service.get("Tags", ()), *values["tag"]]
    service["Meta"] = service.get("Meta", {}) | dict(values["meta"])
    if not service.get("Name"):
        raise Failure("Error: name the service with -name or in -definition")
    return service


def _read_definition(path: str) -> dict[str, Any]:
    from lictor.cli.api.service_files import read_definitions  # loads the agent's parser
    from lictor.registry.config.sources import path_format

    if path_format(path) is None and os.access(path, os.F_OK) and not Path(path).is_dir():
        raise Failure(f"Error: -definition needs a file named *.hcl or *.json, not {path}")
    service, *others = read_definitions([path])
    if others:
        raise Failure(f"Error: {path} defines {len(others) + 1} services; -definition takes one")
    if service.get("Kind"):
        raise Failure(f"Error: {path} defines a {service['Kind']}; run that with lictor connect")
    if service.get("Token") or service.get("Connect", {}).get("SidecarService", {}).get("Token"):
        raise Failure(f"Error: {path} has a token; pass that with -token-file")
    return service


def _data_plane(service: Mapping[str, Any], values: Mapping[str, Any]) -> DataPlane:
    if values["envoy"] and values["node_proxy"]:
        raise Failure("Error: -envoy and -node-proxy exclude each other")
    if values["protocol"] in NEED_ENVOY and values["node_proxy"]:
        raise Failure(f"Error: -protocol={values['protocol']} needs Envoy; leave out -node-proxy")
    chosen: DataPlane = ""
    if values["envoy"] or values["protocol"] in NEED_ENVOY:
        chosen = "envoy"
    elif values["node_proxy"]:
        chosen = "node-proxy"
    elif is_in_mesh(service, values):
        chosen = "builtin"
    defaults, _ = parse(run.flags, [])
    for name, planes in SIDECAR_FLAGS.items():
        if chosen not in planes and values[name] != defaults[name]:
            raise Failure(f"Error: {_flag(name)} needs a sidecar of the kind {' or '.join(planes)}")
    return chosen


def _add_sidecar(service: dict[str, Any], values: Mapping[str, Any]) -> None:
    sidecar = sidecar_of(service)
    if values["sidecar_port"]:
        sidecar["Port"] = values["sidecar_port"]
    sidecar.setdefault("Proxy", {}).setdefault("Upstreams", []).extend(
        {
            "DestinationType": each.kind,
            "DestinationName": each.name,
            "LocalBindAddress": each.bind.host,
            "LocalBindPort": each.bind.port,
        }
        for each in values["upstream"]
    )


def _check_chosen_ports(
    service: dict[str, Any], values: Mapping[str, Any], *, has_program: bool
) -> None:
    is_auto, upstreams = values["port"] == AUTO, upstreams_without_port(service)
    if (is_auto or upstreams) and not has_program:
        raise Failure("Error: -port=auto and an upstream without a port need a program after --")
    if is_auto and (own := program_address(service)):
        raise Failure(f"Error: -port=auto conflicts with {own}, the address in the definition")
    variables = [address_variable(each.get("DestinationName", "")) for each in upstreams]
    for each in variables:
        if variables.count(each) > 1:
            raise Failure(f"Error: two upstreams would set {each}; give one of them a port")


def _check_probe(service: dict[str, Any], values: Mapping[str, Any]) -> None:
    check, own = values["check"] or "", program_address(service)
    if check and values["check_command"]:
        raise Failure("Error: -check and -check-command exclude each other")
    if check.startswith("grpc") and own and own.path:
        raise Failure("Error: -check=grpc needs a port; use -check-command for a Unix socket")


def _check_ports(service: dict[str, Any], values: Mapping[str, Any], *, has_program: bool) -> None:
    sidecar = service.get("Connect", {}).get("SidecarService", {})
    own, upstreams = program_address(service), upstreams_of(sidecar.get("Proxy", {}))
    for port in (sidecar.get("Port", 0), *(each.port for each in (own, *upstreams) if each)):
        if not 0 <= port <= MAX_PORT:
            raise Failure(f"Error: {port} is not a port; ports go up to {MAX_PORT}")
    checks = (values["check"], values["check_command"], service.get("Check"), service.get("Checks"))
    if own is not None or values["port"] == AUTO:
        if own is not None and own in upstreams:
            raise Failure(f"Error: the program and the upstream {upstreams[own]} both use {own}")
    elif any(checks) or sidecar.get("Port"):
        raise Failure("Error: a job has no checks and no sidecar port; add -port for a service")
    elif not has_program and not upstreams:
        raise Failure("Error: there is nothing to run; give a program after --, -port or -upstream")


def _check_times(values: Mapping[str, Any]) -> None:
    for name in ("start_timeout", "drain_delay", "drain_timeout", "stop_timeout"):
        if values[name] < 0:
            raise Failure(f"Error: {_flag(name)} must not be negative")
    if values["check_interval"] < MIN_CHECK_INTERVAL:
        raise Failure(f"Error: -check-interval must be at least {MIN_CHECK_INTERVAL:g}s")


def _find_program(name: str) -> None:
    if shutil.which(name) is None:
        if os.sep in name and os.access(name, os.F_OK):
            raise Failure(f"Error: the program {name} is not executable", code=NOT_EXECUTABLE)
        raise Failure(f"Error: the program {name} was not found", code=NOT_FOUND)


def _envoy_flags(values: Mapping[str, Any]) -> tuple[str, ...]:
    from lictor.connect.envoy.launch import find_binary

    find_binary(values["envoy_binary"])
    times = ("drain_timeout", "credential_grace", "fail_closed_after")
    is_verbose = values["log_level"].upper() in {"TRACE", "DEBUG"}
    return (
        *(f"{_flag(name)}={values[name]}" for name in ENVOY_FLAGS if values[name]),
        *(f"{_flag(name)}={values[name]:f}s" for name in times if values[name] is not None),
        "--",
        *("--concurrency", str(values["workers"] or 1)),
        *("--log-level", "info" if is_verbose else "error"),
    )


def _flag(variable: str) -> str:
    return "-" + variable.replace("_", "-")


def _port(text: str) -> int | str:
    try:
        return AUTO if text == AUTO else UINT.read(text)
    except ValueError:
        raise ValueError("expected a port number, or auto") from None


def _upstream(text: str) -> UpstreamSpec:
    upstream = UPSTREAM.read(re.sub(f":{AUTO}$", ":0", text) if ":" in text else f"{text}:0")
    if not upstream.name:
        raise ValueError("expected NAME, NAME:PORT or NAME:HOST:PORT")
    return upstream


def _check(text: str) -> str:
    if not CHECK.fullmatch(text):
        raise ValueError("expected tcp, grpc, grpc:SERVICE, none, or an HTTP path such as /health")
    return text


def _signal(text: str) -> int:
    try:
        return int(signal.Signals["SIG" + text.upper().removeprefix("SIG")])
    except KeyError:
        raise ValueError("expected the name of a signal, such as TERM or QUIT") from None


def _service_flags() -> list[Flag]:
    return [
        Flag("-name", TEXT, "The name of the service.", default=""),
        Flag(
            "-port",
            Kind("port", _port),
            "The port on which the program listens. With auto, it gets a free one in PORT.",
            multiple=True,
        ),
        Flag(
            "-address",
            TEXT,
            "The address to advertise. By default it is the node's, or this host's if the agent"
            " is on another.",
            default="",
        ),
        Flag("-tag", TEXT, "A tag of the instance. May be repeated.", multiple=True),
        Flag("-meta", PAIR, "Metadata, as key=value. May be repeated.", multiple=True),
        Flag("-definition", TEXT, "A file that defines the service; flags add to it.", default=""),
        Flag(
            "-check",
            Kind("value", _check),
            "An HTTP path to check, grpc, grpc:SERVICE, none, or by default tcp.",
        ),
        Flag(
            "-check-command",
            TEXT,
            "A shell command to run as the check; it passes with status 0.",
            default="",
        ),
        Flag("-check-interval", DURATION, "The time between checks that pass.", default=5.0),
    ]


def _sidecar_flags() -> list[Flag]:
    return [
        Flag("-mesh", BOOL, "Join the service mesh, with the built-in sidecar."),
        Flag("-envoy", BOOL, "Join the mesh with Envoy as the sidecar."),
        Flag("-node-proxy", BOOL, "Join the mesh through this host's node proxy."),
        Flag(
            "-upstream",
            Kind("value", _upstream),
            "A service to call, as name, name:port or name:host:port. Without a port, the program"
            " gets the address in NAME_ADDR. Implies -mesh. May be repeated.",
            multiple=True,
        ),
        Flag(
            "-sidecar-port", UINT, "The sidecar's port; by default the agent's choice.", default=0
        ),
        Flag("-envoy-binary", TEXT, "The Envoy to run, as for connect envoy.", default=""),
        Flag("-access-log", TEXT, "The built-in sidecar's access log; - for stderr.", default=""),
        *(each for each in process_flags() if each.variable in SIDECAR_FLAGS),
        *grpc_flags(),
    ]


def _program_flags() -> list[Flag]:
    return [
        Flag("-pass-token", BOOL, "Give the program the ACL token and the agent's address."),
        Flag(
            "-wait-for-upstreams",
            BOOL,
            "Start the program only when it may call a healthy instance of each upstream.",
            default=True,
        ),
        Flag(
            "-start-timeout",
            DURATION,
            "The time to wait for the agent, the sidecar and the upstreams; 0 is unlimited.",
            default=120.0,
        ),
        Flag(
            "-drain-delay",
            DURATION,
            "The time for callers to learn that the instance has left discovery.",
            default=1.0,
        ),
        Flag("-drain-timeout", DURATION, "The time for inbound connections to end.", default=5.0),
        Flag("-stop-signal", Kind("name", _signal), "What stops the program; by default TERM."),
        Flag(
            "-stop-timeout",
            DURATION,
            "The time from -stop-signal to SIGKILL. It starts again if the program's children or"
            " connections can be ended first.",
            default=10.0,
        ),
    ]


run: Final[Command] = _RunCommand(
    "run",
    usage="[options] [-- PROGRAM [ARGUMENT ...]]",
    max_args=MANY,
    unit_defaults=("name",),
    http=Http.CLIENT,
    callback=_run,
    params=[
        *_service_flags(),
        *_sidecar_flags(),
        *inbound_flags(),
        *_program_flags(),
        *keys_flags(),
        *login_flags(),
        *log_flags(),
    ],
)
