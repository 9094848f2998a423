"""Adds the warnings about a config entry to the response to its write, and to the log."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog

from lictor.connect.discovery.chain import Chain, Overrides
from lictor.connect.discovery.config_entries import KIND_OF, AnyEntry
from lictor.connect.traffic.telemetry import Edge, ProxyStatus
from lictor.registry.config_entries.warnings import Read, after_write, before_write
from lictor.registry.errors import RegistryError, Unavailable
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.questions.mesh import CompileChain, ListConfigEntries, ReadConfigEntry
from lictor.registry.rpc.timeouts import within

log = structlog.get_logger("http")

HEADER: Final = "X-Lictor-Warnings"
"""A JSON list of sentences. The body must stay the boolean that clients expect."""
MAX_HEADER_BYTES: Final = 3000
"""A reverse proxy may have only 4 KiB for all headers."""
FRESH_TIMEOUT: Final = 2.0
"""Seconds that the response to a committed write waits for reads that include the write."""


async def write_with_warnings(
    request: Request, command: AnyCommand, write: Callable[[], Awaitable[object]]
) -> Reply[bool]:
    """Call ``write``, which proposes ``command``, and reply with its result."""
    if not isinstance(command, SetConfigEntry):
        return Reply.of(bool(await write()))
    entry, before = command.entry, None
    if read := before_write(KIND_OF[type(entry)], entry.name):
        before = await _read(request, read, "stale")
    done = bool(await write())
    found = _bounded(await _warnings(request, entry, before)) if done else []
    for each in found:
        log.warning(
            "config entry has a warning", kind=KIND_OF[type(entry)], name=entry.name, problem=each
        )
    return Reply.of(done, headers={HEADER: json.dumps(found)} if found else None)


async def _warnings(request: Request, entry: AnyEntry, before: object) -> list[str]:
    """A follower may not have applied the write yet, so stale reads are only for an election."""
    fresh = _evaluate(request, entry, before, "default")
    try:
        return await within(request.context.runtime.clock, FRESH_TIMEOUT, fresh, peer="the leader")
    except Unavailable:
        return await _evaluate(request, entry, before, "stale")


async def _evaluate(request: Request, entry: AnyEntry, before: object, mode: Mode) -> list[str]:
    reading, response = after_write(entry, before), None
    while True:
        try:
            read = reading.send(response)
        except StopIteration as stop:
            return list(stop.value)
        response = await _read(request, read, mode)


async def _read(request: Request, read: Read, mode: Mode) -> Any:
    if read.kind in {ProxyStatus, Edge}:
        return None if mode == "stale" else await _read_reports(request, read)
    question: Question
    if read.kind is Chain:
        datacenter = request.config.datacenter
        question = CompileChain(read.name, datacenter, Overrides(), datacenter)
    elif read.name:
        question = ReadConfigEntry(read.kind_name, read.name)
    else:
        question = ListConfigEntries(read.kind_name)
    try:
        return (await request.server.read(question, mode=mode)).value
    except RegistryError as error:
        log.debug("config entry not read for a warning", name=read.name, error=str(error))
        return None


async def _read_reports(request: Request, read: Read) -> Any:
    try:
        if read.kind is Edge:
            return (await request.server.operate(ReadTraffic(service=read.name))).edges
        return (await request.server.operate(ListProxies())).proxies
    except RegistryError as error:
        log.debug("proxy reports not read for a warning", error=str(error))
        return None


def _bounded(warnings: list[str]) -> list[str]:
    size = 0
    for index, each in enumerate(warnings):
        size += len(json.dumps(each)) + 2
        if size > MAX_HEADER_BYTES:
            return [*warnings[:index], f"{len(warnings) - index} further warnings are left out"]
    return warnings
