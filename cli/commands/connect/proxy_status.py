"""``lictor connect proxy-status``: what an agent's proxies accepted or rejected."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.connect.traffic.telemetry import ProxyStatus, StreamStatus
from lictor.connect.xds.resource import SERVICES
from lictor.connect.xds.status import CLOSED, DEREGISTERED, REJECTED, SYNCED
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data

FILTERED = "without agent:read, a token sees only the proxies of the services that it may write"
COLUMNS = sorted(SERVICES.values(), key=lambda name: name == "RTDS")


@command(
    "proxy-status",
    usage="[options] [PROXY ID]",
    max_args=1,
    http=Http.CLIENT,
    summary="Show what each Envoy or node proxy accepted or rejected",
)
@format_flag
def proxy_status(agent: HTTPClient, args: tuple[str, ...], format: str) -> int:
    """Lists the xDS streams of an agent, with the state of each resource type.

    Below the table it says what a proxy rejected, which settings could not be
    applied, and why the agent closed a stream. With a proxy ID or service name it
    also lists the accepted resources. The exit code is 2 if a proxy rejected a
    resource or its stream was closed.

    The services of a node proxy are listed too, as of their last report.

    $ lictor connect proxy-status
    $ lictor connect proxy-status web-sidecar-proxy
    """
    as_json = wants_json(format)
    with error_prefix("Error reading the xDS streams"):
        response = agent.get("/v1/lictor/xds")
        streams = response.decode(list[StreamStatus])
    streams += _node_proxies(agent)
    if response.is_filtered:
        if not streams:
            raise Failure(f"No proxy is visible: {FILTERED}")
        echo(f"Warning: {FILTERED}", err=True)
    if args:
        streams = [each for each in streams if args[0] in {each.proxy_id, each.service}]
        if not streams:
            raise Failure(f"No proxy {args[0]} is connected to this agent")
    if as_json:
        echo_data(to_json(msgspec.to_builtins(streams)) + "\n")
    elif not streams:
        echo("No proxy is connected to this agent's gRPC port")
    else:
        header = ["Proxy", "Service", "Data plane", "State", *COLUMNS]
        echo_block(columns([header, *map(_row, streams)]))
        for each in streams:
            if notes := [f"  {note}" for note in _notes(each, accepted=bool(args))]:
                echo("", f"{each.proxy_id}:", *notes)
    return 2 if any(each.state in {REJECTED, CLOSED} for each in streams) else 0


def _node_proxies(agent: HTTPClient) -> list[StreamStatus]:
    """The services of this agent's node proxies. The leader has their reports."""
    try:
        sidecars = agent.get("/v1/agent/services", {"filter": 'Kind == "connect-proxy"'})
        if not sidecars.decode(dict[str, Any]):
            return []
        reports = agent.get("/v1/lictor/proxies").decode(list[ProxyStatus])
        reports = [each for each in reports if each.is_node_proxy]
        node = _node_name(agent) if reports else ""
    except AgentError as error:
        echo(f"Warning: node proxies are not shown: {error}", err=True)
        return []
    return [
        StreamStatus(
            proxy_id=each.proxy_id,
            service=each.service,
            kind="connect-proxy",
            data_plane=each.data_plane,
            version=each.version,
            protocol="",
            state=REJECTED if each.rejected else SYNCED,
            connected_at="",
            types={},
            unsupported=list(each.unsupported),
            errors=list(each.rejected),
            stale_nonces=0,
            unknown_types=[],
        )
        for each in reports
        if each.node == node
    ]


def _node_name(agent: HTTPClient) -> str:
    """The agent's node. Its checks name it without agent:read."""
    for check in agent.get("/v1/agent/checks").decode(dict[str, dict[str, Any]]).values():
        return str(check["Node"])
    return str(agent.get("/v1/agent/self").decode(dict[str, Any])["Config"]["NodeName"])


def _row(stream: StreamStatus) -> list[str]:
    types = {} if stream.state in {CLOSED, DEREGISTERED} else stream.types
    return [
        stream.proxy_id,
        stream.service or "-",
        f"{stream.data_plane} {stream.version}",
        stream.state,
        *(types[name].state if name in types else "-" for name in COLUMNS),
    ]


def _notes(stream: StreamStatus, *, accepted: bool) -> Iterator[str]:
    for service, state in stream.types.items():
        yield from (f"rejected {service} {each.name}: {each.error}" for each in state.rejected)
    yield from (f"not applied: {text}" for text in stream.unsupported)
    yield from (f"error: {text}" for text in stream.errors)
    yield from (f"asked for the unknown type {name}" for name in stream.unknown_types)
    if stream.stale_nonces:
        yield f"requests with a stale nonce: {stream.stale_nonces}"
    for service, state in stream.types.items() if accepted else ():
        yield from (f"accepted {service} {name} ({at})" for name, at in state.accepted.items())
