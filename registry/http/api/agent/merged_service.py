"""A local proxy with its central defaults, from which Consul's commands build Envoy's bootstrap."""

from __future__ import annotations

from typing import Final

import structlog
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import GLOBAL, KIND_OF, ProxyDefaults, ServiceDefaults
from lictor.registry.agent.content_hash import fingerprint
from lictor.registry.agent.responses import AgentService
from lictor.registry.doctor.calls import ListedEntries
from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.options import bounded_wait, waiting
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.mesh import ReadConfigEntry
from lictor.registry.model.records import AnyConfigEntry
from lictor.registry.queries.handlers.central_config import merged
from lictor.registry.rpc.timeouts import within

from . import acl as agent_acl

log = structlog.get_logger("http")

READ_TIMEOUT: Final = 2.0
"""Seconds to wait for a server. The route also answers without one."""
REFRESH_INTERVAL: Final = 10.0
"""Seconds between two reads of the defaults during a blocking query."""


async def read_merged_service(request: Request) -> Reply[AgentService]:
    """The proxy that the path names; ``?hash`` blocks until the merged content changes."""
    clock, agent = request.context.runtime.clock, request.agent
    until = clock.now() + bounded_wait(waiting(request.query)[0], request.config)
    request.refuse_namespace()
    entries: dict[str, AnyConfigEntry | None] = {}
    while True:
        agent_acl.require_known(request, request.rest)
        registered = await agent.service(request.rest)
        shown = await _with_defaults(request, registered, entries)
        wait = min(REFRESH_INTERVAL, until - clock.now())
        if shown.content_hash != request.query.get("hash") or wait <= 0:
            return Reply.of(shown, headers={"X-Consul-Contenthash": shown.content_hash})
        await agent.service(request.rest, hash_=registered.content_hash, wait=wait)
        await request.resolve_token(request.secret)


async def _with_defaults(
    request: Request, service: AgentService, entries: dict[str, AnyConfigEntry | None]
) -> AgentService:
    """Updates ``entries``, by kind. One that cannot be read stays as it is."""
    if service.proxy is None:
        return service
    clock, record = request.context.runtime.clock, request.agent.local.services[service.id].record
    destination = record.proxy.destination_service_name or record.name
    names = {KIND_OF[ProxyDefaults]: GLOBAL, KIND_OF[ServiceDefaults]: destination}
    try:
        for kind, name in names.items():
            reading = request.server.read(ReadConfigEntry(kind, name, as_stored=True), mode="stale")
            entries[kind] = (await within(clock, READ_TIMEOUT, reading, peer="a server")).value
    except RegistryError as error:
        log.warning("central defaults not read", service=service.id, error=str(error))
    central = merged(ListedEntries(filter(None, entries.values())), record).proxy
    proxy = replace(
        service.proxy,
        config=central.config or service.proxy.config,
        mode=central.mode,
        transparent_proxy=central.transparent_proxy or service.proxy.transparent_proxy,
        mesh_gateway=central.mesh_gateway,
    )
    content = replace(service, proxy=proxy, content_hash="", node_locality=None)
    return replace(service, proxy=proxy, content_hash=fingerprint(content))
