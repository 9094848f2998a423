"""``lictor example``: a small HTTP service to try registration and discovery with."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, INT, TEXT, flag
from lictor.cli.demo.cluster import wait_until
from lictor.cli.demo.example_service import ExampleService, Sidecar
from lictor.cli.demo.topology import LOOPBACK
from lictor.client.errors import AgentError, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.endpoint import endpoint_from
from lictor.process.errors import Failure
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo
from lictor.runtime.os_text import os_reason

from .base import command

AGENT_TIMEOUT: Final = 60.0
"""Seconds to wait for the agent to become reachable."""


@command("example", http=Http.CLIENT)
@flag("-name", TEXT, "The service's name.", default="example")
@flag("-id", TEXT, "The ID of this instance; by default the name.", default="")
@flag("-port", INT, "The port to listen on.", default=8080)
@flag("-sidecar-port", INT, "Also register a sidecar proxy that listens on this port.", default=0)
@flag("-upstream", TEXT, "A service to call on each request, as name:local-port.", default="")
@flag(
    "-register",
    BOOL,
    "Register with the agent. With false, only serve on loopback, as under lictor run.",
    default=True,
)
def example(
    agent: HTTPClient,
    name: str,
    id: str,
    port: int,
    sidecar_port: int,
    upstream: str,
    register: bool,
) -> None:
    """Runs an HTTP service that registers itself with the agent, with a health check.

    It responds with its ID, can be made unhealthy or slow, and deregisters on
    exit.

    $ lictor example -name=web &
    $ curl localhost:8080/
    $ curl -X POST localhost:8080/break    # and /fail, /mend, /slow, /fast

    With a sidecar, it calls an upstream service through the mesh:

    $ lictor example -name=web -sidecar-port=21000 -upstream=api:9191 &
    $ lictor connect proxy -sidecar-for=web
    """
    upstream_name, colon, upstream_port = upstream.partition(":")
    if upstream and (not colon or not upstream_port.isdecimal() or (register and not sidecar_port)):
        needs = " and requires -sidecar-port" if register else ""
        raise Failure(f"-upstream must be name:port{needs}; got {upstream!r}")
    if sidecar_port and not register:
        raise Failure("-sidecar-port cannot be used with -register=false")
    sidecar = (
        Sidecar(sidecar_port, upstream_name, int(upstream_port or 0)) if sidecar_port else None
    )
    url = f"http://{LOOPBACK}:{upstream_port}/" if upstream else ""
    address = address_towards(agent) if register else LOOPBACK
    try:
        service = ExampleService(name, id or name, host=address, port=port, upstream=url)
    except OverflowError as error:
        raise Failure(f"Error listening on {address}:{port}: invalid port") from error
    except OSError as error:
        raise Failure(f"Error listening on {address}:{port}: {os_reason(error)}") from error
    with until_interrupted(), service:
        if not register:
            echo(f"{service.identity} on {address}:{service.port}")
            service.serve_forever()
            return
        _register(agent, service.definition(address, sidecar))
        echo(f"{service.identity} on {address}:{service.port}, registered")
        try:
            service.serve_forever()
        finally:
            # The agent may be gone too.
            with suppress(AgentError):
                agent.put(f"/v1/agent/service/deregister/{service.identity}")


def address_towards(agent: HTTPClient) -> str:
    """This host's source address towards the agent. Raises Failure if there is no route."""
    endpoint = endpoint_from(agent.settings)
    with socket.socket(type=socket.SOCK_DGRAM) as one:
        try:
            # Connecting a UDP socket only selects a route; nothing is sent.
            one.connect((endpoint.host, endpoint.port))
        except OSError as error:
            raise Failure(
                f"Error finding a route to {endpoint.host}: {os_reason(error)}"
            ) from error
        return str(one.getsockname()[0])


def _register(agent: HTTPClient, definition: dict[str, object]) -> None:
    """Register a service once the agent is reachable. Raises Failure on a timeout."""

    def registered() -> bool:
        try:
            agent.put("/v1/agent/service/register", body=definition)
        except Unreachable:
            return False
        return True

    if not wait_until(registered, timeout=AGENT_TIMEOUT, tick=lambda: None):
        raise Failure(f"No agent at {agent.settings.address} within {AGENT_TIMEOUT:.0f} s.")
