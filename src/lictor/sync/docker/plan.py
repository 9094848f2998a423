"""The writes that make the agent's services equal to the engine's containers. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple, TypeAlias, get_args

from msgspec import Struct

from lictor.sync.errors import Problem

from .containers import Listing
from .instances import CONTAINER_ID, ENGINE, SYNC, Desired, Instance, Service
from .options import Options

Verb: TypeAlias = Literal["remove", "fail", "update", "add", "pass", "renew"]
ORDER: Final = get_args(Verb)
"""Traffic is taken away first: a new container may have the address of an old one."""

CHECK_INTERVAL: Final = "5s"
START_INTERVAL: Final = "1s"
"""The default until a check first passes: the agent delays its first run by up to an interval."""


class Check(Struct, frozen=True, rename="pascal"):
    """A check, as the agent lists it."""

    status: str
    output: str = ""
    interval: str = ""


class AgentState(NamedTuple):
    """The agent's services and checks by ID, and its advertised address if that is needed."""

    services: Mapping[str, Service]
    checks: Mapping[str, Check]
    address: str


class Step(NamedTuple):
    """What one instance needs. ``renew`` changes nothing, and only restarts its TTL."""

    verb: Verb
    instance: Instance


def plan(
    listing: Listing, agent: AgentState, options: Options, reported: Iterable[Problem] = ()
) -> tuple[list[Step], list[Problem]]:
    """A step for each instance, the most urgent first. The last plan had ``reported``."""
    sync_id = options.sync_id
    synced = {id_ for id_, service in agent.services.items() if service.meta.get(SYNC) == sync_id}
    registered = {each.meta.get(CONTAINER_ID, "") for each in agent.services.values()}
    desired = Desired(listing, options, agent.address, registered, set(reported))
    obsolete = _obsolete(listing, agent, desired, options)
    steps = [Step("remove", Instance(service)) for service in obsolete]
    for id_, instance in desired.instances.items():
        if id_ in synced:
            steps.append(Step(_verb(instance, agent), instance))
        elif id_ in agent.services or _has_any_check(instance, agent):
            reason = f"another program has registered the ID {id_}"
            desired.problems.append(Problem(instance.service.container, reason))
        else:
            steps.append(Step("add", instance))
    return sorted(steps, key=lambda step: ORDER.index(step.verb)), desired.problems


def _has_any_check(instance: Instance, agent: AgentState) -> bool:
    return any(check["CheckID"] in agent.checks for check in instance.checks)


def _verb(instance: Instance, agent: AgentState) -> Verb:
    service = instance.service
    has_checks = all(each["CheckID"] in agent.checks for each in instance.checks)
    if agent.services[service.id] != service or not has_checks:
        return "update"
    for each in instance.checks:
        check = agent.checks[each["CheckID"]]
        is_starting = "Interval" not in each and check.interval == START_INTERVAL
        if is_starting and check.status != "critical":
            return "update"
    status = agent.checks[service.ttl_check_id].status
    if instance.failure:
        return "renew" if status == "critical" else "fail"
    return "renew" if status == "passing" else "pass"


def _obsolete(
    listing: Listing, agent: AgentState, desired: Desired, options: Options
) -> Iterator[Service]:
    running, sync_id = {each.id for each in listing.containers}, options.sync_id
    for service in agent.services.values():
        container, owner = service.meta.get(CONTAINER_ID), service.meta.get(SYNC)
        # The ID counts too, because a sidecar inherits the metadata of its service.
        if service.meta.get(ENGINE) != options.engine_id or not service.id.endswith(f"-{owner}"):
            continue
        if owner == sync_id:
            if service.id not in desired.instances and container not in listing.errors:
                yield service
        else:  # a sync with other flags, which may still run
            check = agent.checks.get(service.ttl_check_id)
            if container not in running or (check and check.output.startswith("TTL expired")):
                yield service
