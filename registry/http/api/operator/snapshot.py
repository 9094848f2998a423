"""``/v1/snapshot``: save and restore the cluster state."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated, Final

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Empty, Reply, Stream
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import index_headers
from lictor.registry.http.routing.route_options import AUDIT_DENIED, NOT_AUDITED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.cluster import CheckRestore
from lictor.registry.model.questions.acl import ListTokens
from lictor.registry.model.questions.cluster import ReadAgentCA
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.restore_consent import Consent
from lictor.registry.snapshots.archive import Meta
from lictor.registry.snapshots.losses import (
    ACCEPT_LOSS,
    OTHER_CLUSTER,
    OTHER_DATACENTER,
    REVIVE_TOKENS,
    ForeignSnapshot,
    LossNotAccepted,
    Report,
    listed,
)
from lictor.registry.snapshots.restore_request import Restore

LEFT_OUT: Final = "X-Lictor-Left-Out"
"""The header that counts the losses of a Consul snapshot by kind. The body names them."""

ARCHIVE: Final = "application/x-gzip"

DRY_RUN: Final = "/v1/lictor/snapshot/dry-run"

route = RouteTable(
    "snapshot",
    {
        ACCEPT_LOSS: ("boolean", "Import a Consul snapshot even if losses could widen access."),
        OTHER_CLUSTER: ("boolean", "Replace this cluster's own data with another cluster's."),
        OTHER_DATACENTER: ("boolean", "Restore a snapshot that another datacenter saved."),
        REVIVE_TOKENS: ("boolean", "Bring back the tokens that were deleted since the snapshot."),
    },
    namespaced=False,
    forward="all",
)


@route("GET", "/v1/snapshot", acl="acl:write", query=("stale",))
async def save(request: Request) -> Stream[Annotated[bytes, ARCHIVE]]:
    """Save a snapshot archive; with ``?stale``, of this server's own state."""
    check_datacenter(request.query, request.config.datacenter)
    chunks = await request.server.open_snapshot(stale="stale" in request.query)
    headers = index_headers(
        chunks.index, known_leader=chunks.known_leader, last_contact=chunks.last_contact
    )
    return Stream(chunks, ARCHIVE, headers)


@route(
    "PUT",
    "/v1/snapshot",
    acl="acl:write",
    streams_body=True,
    audit=AUDIT_DENIED,
    query=(ACCEPT_LOSS, OTHER_CLUSTER, OTHER_DATACENTER, REVIVE_TOKENS),
    body=bytes,
)
async def restore(request: Request) -> Reply[Report | Empty]:
    """Restore a snapshot archive, replacing the state on every server."""
    if "dry-run" in request.query:  # to ignore it would restore
        raise bad_request(f"Nothing was restored: a dry run is PUT {DRY_RUN}")
    try:
        report, headers = await _restore(request, dry_run=False)
    except (LossNotAccepted, ForeignSnapshot) as error:
        raise StatusError(409, str(error)) from error
    return Reply.of(report, headers=headers) if report.losses else Reply(200, headers=headers)


@route(
    "PUT",
    DRY_RUN,
    acl="acl:write",
    streams_body=True,
    since="lictor",
    audit=NOT_AUDITED,
    query=(ACCEPT_LOSS, OTHER_CLUSTER, OTHER_DATACENTER, REVIVE_TOKENS),
    body=bytes,
)
async def dry_run(request: Request) -> Reply[Report]:
    """Verify a snapshot archive and report what a restore would lose or revive; change nothing."""
    report, headers = await _restore(request, dry_run=True)
    return Reply.of(report, headers=headers)


def _is_set(request: Request, name: str) -> bool:
    if not request.query.get(name):
        return name in request.query
    if (given := request.flag(name)) is None:
        raise bad_request(f"?{name} is neither true nor false")
    return given


async def _restore(request: Request, *, dry_run: bool) -> tuple[Report, dict[str, str]]:
    check_datacenter(request.query, request.config.datacenter)
    data_dir = request.config.data_dir
    consent = Consent(_is_set(request, OTHER_CLUSTER), _is_set(request, REVIVE_TOKENS))
    operation = Restore(
        request.context.runtime,
        directory=Path(data_dir) if data_dir else None,
        accept_loss=_is_set(request, ACCEPT_LOSS),
        datacenter=None if _is_set(request, OTHER_DATACENTER) else request.config.datacenter,
        dry_run=dry_run,
        ask_leader=None if consent.other_cluster else partial(_leader_refusal, request),
    )
    assert request.chunks is not None
    left_out = await operation.run(
        request.chunks,
        lambda chunks: request.server.restore_snapshot(chunks, request.origin, consent=consent),
    )
    report = operation.report
    for setting in operation.required_settings:
        if not await _is_enabled(request, setting.name, dry_run=dry_run):
            report = replace(report, differences=(*report.differences, setting))
    if dry_run and request.context.acl_cache is not None:
        present = (await request.server.read(ListTokens())).value
        revived = await request.offload(operation.revived_tokens, present)
        if operation.host_accessors and await _manages_hosts(request):  # those stay deleted
            revived = tuple(it for it in revived if it.accessor_id not in operation.host_accessors)
        report = replace(report, revived_tokens=revived)
    return report, {LEFT_OUT: listed(left_out)} if left_out else {}


async def _leader_refusal(request: Request, meta: Meta) -> str:
    servers = tuple(peer.id for peer in meta.configuration.servers) if meta.configuration else ()
    try:
        reason: str = await request.server.operate(
            CheckRestore(meta.id, meta.datacenter, meta.cluster_id, servers)
        )
    except RegistryError as error:
        if error.code is not ErrorCode.OLDER_SERVER:
            raise
        return ""
    return reason


async def _is_enabled(request: Request, setting: str, *, dry_run: bool) -> bool:
    if setting == "acl.enabled":
        return request.context.acl_cache is not None
    if request.config.server:
        return request.config.connect
    # A client agent can tell only by the servers' CA, which a restore has replaced.
    return not dry_run or bool((await request.server.read(ReadCARoots())).value.roots)


async def _manages_hosts(request: Request) -> bool:
    try:
        return (await request.server.read(ReadAgentCA())).value is not None
    except Refused:  # no operator:read; the report then warns of too much
        return False
