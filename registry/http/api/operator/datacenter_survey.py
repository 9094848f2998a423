"""Asks every datacenter about its place in the federation, with the caller's token."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any, Final, Literal

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.backend.interface import Backend
from lictor.registry.doctor.facts import Datacenter, Unknown, is_healthy
from lictor.registry.doctor.paths import unjoined_wan_addresses
from lictor.registry.errors import RegistryError, Unavailable
from lictor.registry.http.routing.request import ServerContext
from lictor.registry.model.federation import FederationStatus, StreamReport
from lictor.registry.model.operator.federation import ReadFederation, ReadReplication, Replication
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.questions.catalog import DumpServices, KindInstances
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.rpc.timeouts import within

TIMEOUT: Final = 5.0
"""Seconds that a datacenter has to answer."""


async def survey(
    context: ServerContext, authorizer: Authorizer, remote_authorizer: Authorizer | None = None
) -> dict[str, Datacenter]:
    """The datacenters by name. Raises ``RegistryError`` if no server lists them.

    ``remote_authorizer`` has the caller's permissions in the other datacenters, if they differ.
    """
    own = context.config.datacenter
    names = sorted({own, *(area.datacenter for area in await context.server.areas())})
    remote = remote_authorizer or authorizer
    found = await asyncio.gather(
        *(_visit(context, name, authorizer if name == own else remote) for name in names)
    )
    datacenters = dict(zip(names, found, strict=True))
    primary = datacenters[own].primary
    if isinstance(primary, str) and primary not in datacenters:
        datacenters[primary] = _silent(primary, "missing", _wan_failures(context))
    return datacenters


def _wan_failures(context: ServerContext) -> str:
    """What this server has seen itself. It is public: without the primary, no token is valid."""
    agent = None if context.is_remote else context.agent
    measured = agent.reporter.health().measured if agent else None
    return unjoined_wan_addresses([(context.config.node_name, measured)] if measured else [])


async def instances_of(context: ServerContext, name: str) -> Sequence[CheckServiceNode] | Unknown:
    """The instances of another datacenter, unless one of them is hidden there."""
    there = context.server.for_datacenter(name)
    if there is None:
        return Unknown(phrases.NO_PATH)
    if context.tokens is not None:
        access = await _in_time(context, there.read(ReadRights()))
        if isinstance(access, RegistryError) or not reads_catalog(access.value.authorizer):
            return Unknown(f"the token cannot read all services and nodes in {name}")
    answer = await _in_time(context, there.read(DumpServices()))
    if isinstance(answer, RegistryError):
        return Unknown(f"{name}: {answer}")
    instances: Sequence[CheckServiceNode] = answer.value
    return instances


async def _visit(context: ServerContext, name: str, authorizer: Authorizer) -> Datacenter:
    is_own = name == context.config.datacenter
    there = context.server if is_own else context.server.for_datacenter(name)
    if there is None:
        return _silent(name, "failed", phrases.NO_PATH)
    anybody = there.with_token("")  # it may not know the caller's token
    answers: list[Any] = await asyncio.gather(
        _in_time(context, anybody.read(ReadCARoots())),
        _in_time(context, anybody.operate(ReadReplication())),
        _in_time(context, there.operate(ReadFederation())),
        _in_time(context, _has_gateway(there)),
        _in_time(context, anybody.read(ReadRights())),
    )
    roots, acls, status, has_gateway, access = answers
    if isinstance(acls, RegistryError):
        has_failed = acls.code is ErrorCode.DATACENTER_UNREACHABLE
        return _silent(name, "failed" if has_failed else "unreachable", str(acls))
    if has_gateway is None or (has_gateway is False and not reads_catalog(authorizer)):
        has_gateway = Unavailable("the token cannot read all services and nodes")

    def fact(answer: Any) -> Any:
        return Unknown(f"{name}: {answer}") if isinstance(answer, RegistryError) else answer

    found = Datacenter(
        name=name,
        status="alive",
        primary=fact(status),
        streams=fact(status),
        roots=fact(roots) if isinstance(roots, RegistryError) else roots.value,
        has_gateway=fact(has_gateway),
        default_policy=fact(access) if isinstance(access, RegistryError) else access.value.default,
    )
    if isinstance(status, FederationStatus):
        return replace(found, primary=status.primary_datacenter, streams=status.streams)
    return _from_public_status(found, acls)


def _from_public_status(found: Datacenter, acls: Replication) -> Datacenter:
    """``found``, with what the status of ACL replication tells in place of the full status."""
    stream = StreamReport(
        name="acl",
        state=acls.state,
        index=0,
        lag_seconds=0.0,
        last_success=acls.last_success,
        last_error=acls.last_error,
        last_error_message=acls.last_error_message,
        last_error_code=acls.last_error_code,
    )
    return replace(
        found,
        primary=acls.primary_datacenter or acls.source or found.primary,
        stopped_acls=None if stream.state in {"starting", "replicating"} else stream,
    )


async def _has_gateway(there: Backend) -> bool | None:
    """Whether a mesh gateway is healthy; ``None`` if only a hidden one can be."""
    answer = await there.read(KindInstances("mesh-gateway"))
    if any(map(is_healthy, answer.value)):
        return True
    return None if answer.filtered else False


def _silent(
    name: str, status: Literal["unreachable", "failed", "missing"], error: str
) -> Datacenter:
    unknown = Unknown(f"{name} does not answer")
    return Datacenter(
        name=name,
        status=status,
        error=error,
        primary=unknown,
        streams=unknown,
        roots=unknown,
        has_gateway=unknown,
        default_policy=unknown,
    )


async def _in_time[T](context: ServerContext, call: Coroutine[Any, Any, T]) -> T | RegistryError:
    """The result of ``call``, or its error."""
    try:
        return await within(context.runtime.clock, TIMEOUT, call, peer="it")
    except RegistryError as error:
        return error
