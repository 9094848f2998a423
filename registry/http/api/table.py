"""The list of all API groups, from which the router is built."""

from __future__ import annotations

from typing import Final

from lictor.registry.http.routing.routes import RouteTable

from . import (
    agent,
    catalog,
    config,
    connect,
    coordinate,
    debug,
    dns_explain,
    doctor,
    event,
    exposed_checks,
    federation,
    flows,
    health,
    history,
    host,
    internal_ui,
    keyring,
    kv,
    mesh_services,
    metrics,
    monitor,
    openapi,
    operator,
    query,
    session,
    snapshot,
    status,
    stream,
    traffic,
    txn,
    version,
    xds,
)
from .acl import explain as acl_explain
from .acl import general as acl
from .intentions import crud as intentions
from .intentions import explain as intentions_explain
from .intentions import plan as intentions_plan

GROUPS: Final[tuple[RouteTable, ...]] = (
    version.route,
    kv.route,
    catalog.route,
    health.route,
    coordinate.route,
    event.route,
    keyring.route,
    agent.route,
    status.route,
    session.route,
    intentions.route,
    intentions_explain.route,
    dns_explain.route,
    intentions_plan.route,
    flows.route,
    xds.route,
    exposed_checks.route,
    traffic.route,
    doctor.route,
    history.route,
    stream.route,
    connect.route,
    connect.local,
    config.route,
    mesh_services.exported,
    config.chains,
    txn.route,
    query.route,
    query.one,
    monitor.route,
    host.route,
    internal_ui.route,
    mesh_services.internal,
    federation.route,
    debug.route,
    acl.route,
    acl_explain.route,
    openapi.route,
    operator.route,
    snapshot.route,
    metrics.route,
)
"""Every API group; the API reference is generated from their routes."""
