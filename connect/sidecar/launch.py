"""Replaces the command-line process by the proxy, so that it does not keep the CLI's modules."""

from __future__ import annotations

import os
import sys
from collections.abc import Container, Sequence
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from lictor.client.http.blocking import HTTPClient
from lictor.client.http.credentials import TOKEN_HEADER
from lictor.process.interpreter import python_command
from lictor.process.terminal import finish_streams
from lictor.runtime.linux.memfd import memory_file

from .options import AgentAddress, NodePlan, Plan

SECRETS: Final = frozenset({"CONSUL_HTTP_TOKEN", "CONSUL_HTTP_AUTH"})


def agent_address(client: HTTPClient) -> AgentAddress:
    """How ``client`` reaches its agent. Raises BadConnectionSettings."""
    endpoint, settings = client.endpoint, client.settings
    common = {"dc": settings.datacenter, "ns": settings.namespace, "partition": settings.partition}
    headers = client.headers | endpoint.proxy_headers
    token = headers.pop(TOKEN_HEADER, "")
    # a pipe cannot be read again
    token_file = settings.token_file if Path(settings.token_file).is_file() else ""
    return AgentAddress(
        host=endpoint.host,
        port=endpoint.port,
        path=endpoint.path,
        target_prefix=endpoint.request_target(""),
        headers=headers,
        query={name: value for name, value in common.items() if value},
        stale=settings.stale,
        http_proxy=endpoint.proxy,
        server_name=endpoint.server_name if endpoint.tls else None,
        settings=msgspec.structs.replace(settings, token=token, token_file=token_file),
    )


def exec_proxy(client: HTTPClient, plan: Plan | NodePlan) -> NoReturn:
    """Become the proxy."""
    module = "sidecar" if isinstance(plan, Plan) else "node_proxy"
    exec_module(f"{__package__}.{module}", (agent_address(client), plan), sys.argv, without=SECRETS)


def exec_module(
    module: str, options: object, shown: Sequence[str], *, without: Container[str]
) -> NoReturn:
    """Become ``module``. Its options, which include the token, go through an in-memory file.

    ``shown`` is only for process lists. ``without`` names the variables to remove.
    """
    fd = memory_file("options")
    os.write(fd, msgspec.json.encode(options))
    os.lseek(fd, 0, os.SEEK_SET)
    os.set_inheritable(fd, True)  # noqa: FBT003
    environment = {name: value for name, value in os.environ.items() if name not in without}
    finish_streams()
    command = [*python_command(), "-m", module, str(fd), *shown]
    os.execve(sys.executable, command, environment)  # noqa: S606 - our interpreter
