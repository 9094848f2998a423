"""Serves Envoy's readiness and metrics at ``-admin-addr``, without the rest of its admin API."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from http import HTTPStatus
from typing import Final

import structlog

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import LOOPBACK
from lictor.connect.sidecar.admin import MISSING, TEXT, TIMEOUT, AdminServer, Response

METRICS: Final = "/stats/prometheus"
PATHS: Final = {"/ready": "/ready", "/metrics": METRICS, METRICS: METRICS}
"""Maps each served path to a path of Envoy's admin API. Nothing else is passed on to Envoy."""

log = structlog.get_logger("run")


@asynccontextmanager
async def envoy_probes(address: Address | None) -> AsyncIterator[Address]:
    """Reserve a loopback address for Envoy's admin API, and yield that address.

    If ``address`` is given, Envoy's readiness and metrics are served there during the block. Raises
    AdminFailed.
    """
    with socket.socket() as reserved:  # it never listens, so Envoy can bind the port too
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind((LOOPBACK, 0))
        admin = Address(host=LOOPBACK, port=reserved.getsockname()[1])
        log.info("Envoy's admin address chosen", address=str(admin))
        if address is None:
            yield admin
            return
        with closing(AdminServer(address, partial(_ask_envoy, admin))) as server:
            await server.bind([])
            server.start()
            yield admin


async def _ask_envoy(admin: Address, path: str) -> Response:
    if path not in PATHS:
        return MISSING
    from lictor.runtime.http_client import RequestFailed, open_response  # loads aiohttp

    url = f"http://{admin}{PATHS[path]}"
    try:
        async with open_response("GET", url, timeout=TIMEOUT / 2, tls=None) as response:
            return HTTPStatus(response.status), TEXT, await response.read()
    except RequestFailed:
        return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, b"Envoy does not answer\n"
