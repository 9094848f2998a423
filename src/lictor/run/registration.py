"""Reserves the ports of an instance, and keeps it registered."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from copy import deepcopy
from random import Random
from typing import Any, Final

import structlog

from lictor.client.core.registration import ORIGIN, REGISTER, KeptRegistration, is_unknown
from lictor.client.errors import PermissionDenied, Refused, Unreachable
from lictor.connect.proxycfg.registrations import OWN_PROXY
from lictor.connect.proxycfg.snapshot import Address
from lictor.error_codes import DENIALS, ErrorCode
from lictor.runtime.interfaces import Clock
from lictor.shell import command_line

from .agent import AgentLink
from .cleanup import cleaned_up_if_killed
from .definition import Definition, upstreams_of
from .health import Result
from .options import RunFailed, RunPlan
from .ports import choose_ports
from .processes import inherited_descriptors
from .sockets import Reservations, address_towards, has_sockets, listeners_among, listening_hosts
from .waiting import Deadline

TTL: Final = 15.0
"""Seconds without a heartbeat after which the instance is critical."""
MAX_SHOWN_PATH: Final = 512
"""Characters. The agent refuses an origin of more than 1024."""
RELEASE_TIMEOUT: Final = 10.0
"""Seconds for the node proxy to close the listener of an instance that has just ended."""

log = structlog.get_logger("run")


async def wait_for_agent(agent: AgentLink, deadline: Deadline) -> list[dict[str, Any]]:
    """The agent's services, once it responds. Raises RunFailed, or AgentError for a bad token."""
    services: list[dict[str, Any]] = []

    async def responds() -> str:
        try:
            services.extend((await agent.get("/v1/agent/services")).values())
        except Unreachable as error:
            return f"the agent at {agent.address.settings.address}: {error}"
        except PermissionDenied as error:
            if error.code not in DENIALS:
                raise
            # the list needs no permission, so this is the agent's down policy
            return f"the agent to reach a server, which must check the token: {error.body}"
        return ""

    await deadline.wait(responds)
    return services


async def define(
    agent: AgentLink, plan: RunPlan, rng: Random, ports: Reservations, others: list[dict[str, Any]]
) -> Definition:
    """The definition of a new instance. If the agent is elsewhere, it has our own address."""
    at, address = agent.address, ""
    if at.host and not plan.service.get("Address"):
        host, port = at.http_proxy[:2] if at.http_proxy else (at.host, at.port)
        try:
            address = await asyncio.to_thread(address_towards, host, port)
        except OSError as error:
            raise RunFailed(f"found no address to advertise; pass -address: {error}") from error

    def take(free: Address) -> bool:
        # outside the mesh, the last port is worth having although its connections linger
        return not (plan.data_plane and has_sockets(free.port)) and ports.choose(free)

    service = deepcopy(plan.service)
    if plan.is_port_auto:
        service["Port"] = next((each.port for each in _passed_listeners() if each.port), 0)
    variables = choose_ports(service, others, take, is_auto=plan.is_port_auto)
    if variables:
        log.info("ports chosen", **variables)
    definition = Definition(
        service,
        plan.data_plane,
        suffix=rng.randbytes(5).hex(),
        address=address,
        origin=_origin(plan),
    )
    definition.variables |= variables
    return definition


def _origin(plan: RunPlan) -> str:
    """Where the tags and the metadata of this run are written."""
    where = f"in /etc/lictor-run/{plan.unit}.env" if plan.unit else f"process {os.getpid()}"
    flags = f"the flags -tag and -meta of `lictor run` ({where})"
    if not plan.definition_file:
        return flags
    return f"{plan.definition_file[-MAX_SHOWN_PATH:]}, and {flags}"


async def send_definition(agent: AgentLink, definition: Definition) -> None:
    """Register ``definition`` as it is now, without the heartbeat's check. Raises AgentError."""
    await agent.request("PUT", REGISTER, {ORIGIN: definition.origin}, body=definition.body())


@asynccontextmanager
async def registered(
    agent: AgentLink,
    clock: Clock,
    plan: RunPlan,
    definition: Definition,
    deadline: Deadline,
    *,
    ports: Reservations,
) -> AsyncIterator[KeptRegistration | None]:
    """Hold the ports and the registration of ``definition``. Raises RunFailed or AgentError."""
    if (body := definition.body()) is None:
        with (
            cleaned_up_if_killed(agent.address, "", has_login=True) if plan.login else nullcontext()
        ):
            yield None
        return
    kept = KeptRegistration(
        body,
        ttl=TTL,
        sidecar_id=definition.proxy_id if definition.program else "",
        origin=definition.origin,
    )
    async with AsyncExitStack() as held:
        _reserve(ports, plan, definition)
        if plan.data_plane == "node-proxy":
            await _wait_for_shared_ports(agent, clock, ports, definition)
        held.enter_context(
            cleaned_up_if_killed(agent.address, body["ID"], has_login=bool(plan.login))
        )

        async def register() -> str:
            try:
                await held.enter_async_context(agent.driver.hold(kept))
            except PermissionDenied as error:
                advice = f'use a token with the service identity "{plan.name}"'
                if not agent.http.credential().token:
                    flag = command_line("-service={}", plan.name)
                    advice += f", or lictor-run@ on a host that was invited with {flag}"
                reason = error.body.removesuffix(".")
                raise RunFailed(f"the token may not register: {reason}; {advice}") from error
            except Refused as error:
                if error.is_transient and error.code is not ErrorCode.FAILED:
                    raise
                raise RunFailed(f"the agent refused the registration: {error.body}") from error
            return ""

        await deadline.wait(register)
        if definition.proxy_id and definition.program and not definition.public:
            await deadline.wait(lambda: _pin_sidecar_port(agent, ports, definition))
        log.info("registered", service=body["ID"])
        yield kept


async def register_again(agent: AgentLink, kept: KeptRegistration | None) -> None:
    """Give the service, its sidecar and their checks the current token. Raises AgentError."""
    if kept is not None:
        await agent.driver.run(kept.register())


async def report_health(
    agent: AgentLink, definition: Definition, kept: KeptRegistration | None, result: Result
) -> None:
    """Update the program's check. Raises AgentError."""
    check = definition.ready_check
    check["Status"] = result.status
    body = {"Status": result.status, "Output": result.output}
    try:
        await agent.request("PUT", f"/v1/agent/check/update/{check['CheckID']}", body=body)
    except Refused as error:
        if kept is not None and is_unknown(error):
            kept.mark_incomplete()
        raise


def _passed_listeners() -> list[Address]:
    """The sockets that the program inherits, as under socket activation."""
    return listeners_among(inherited_descriptors(withheld=()))


def other_listeners(plan: RunPlan, address: Address) -> list[str]:
    """The hosts at which other programs use the port of ``address``, before ours has started."""
    return listening_hosts(address.port) if _is_opened_by_program(plan, address) else []


def _is_opened_by_program(plan: RunPlan, own: Address) -> bool:
    passed = {(each.port, each.path) for each in _passed_listeners()}
    return bool(plan.command) and (own.port, own.path) not in passed


def _reserve(ports: Reservations, plan: RunPlan, definition: Definition) -> None:
    needed: list[tuple[Address | None, str]] = []
    if (own := definition.program) and _is_opened_by_program(plan, own):
        needed.append((own, "the program"))
        if plan.must_close_port and (hosts := other_listeners(plan, own)):
            raise RunFailed(f"port {own.port}, which would be closed, is in use at {hosts[0]}")
    if plan.data_plane != "node-proxy":
        needed.append((definition.public, "the sidecar"))
        needed += [(at, f"the upstream {name}") for at, name in definition.upstreams.items()]
    for address, user in needed:
        if address is not None and not ports.take(address):
            raise RunFailed(f"{address}, the address of {user}, is already in use")


async def _wait_for_shared_ports(
    agent: AgentLink, clock: Clock, ports: Reservations, definition: Definition
) -> None:
    """Wait until each listener is free, or is the same upstream of another of our instances."""
    busy = {*filter(None, [definition.public]), *definition.upstreams}

    async def taken() -> str:
        busy.difference_update([each for each in busy if ports.take(each)])
        for other in (await agent.get("/v1/agent/services")).values():
            if _shares_listeners(other, definition.name):
                same = upstreams_of(other["Proxy"]).items() & definition.upstreams.items()
                busy.difference_update(address for address, _ in same)
        return "; ".join(sorted(f"{each}, which is already in use" for each in busy))

    await Deadline(clock, RELEASE_TIMEOUT).wait(taken)


def _shares_listeners(other: dict[str, Any], service: str) -> bool:
    destination = (other.get("Proxy") or {}).get("DestinationServiceName")
    return destination == service and OWN_PROXY not in (other.get("Meta") or {})


async def _pin_sidecar_port(agent: AgentLink, ports: Reservations, definition: Definition) -> str:
    """Keep the port that the agent chose, also if it forgets; or the next that is free here."""
    services = await agent.get("/v1/agent/services")
    if (own := services.pop(definition.proxy_id, None)) is None:
        return "the agent to list the sidecar"
    others = {each["Port"] for each in services.values()}
    for port in range(own["Port"], 65536):
        definition.sidecar["Port"] = port
        if port not in others and definition.public and ports.take(definition.public):
            if port != own["Port"]:
                await send_definition(agent, definition)
            return ""
    return "a free port for the sidecar"
