"""``lictor connect node-proxy``: one proxy for the sidecars of an agent."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.console.flags import TEXT, UINT, Flag
from lictor.cli.console.platforms import require_linux
from lictor.client.http.blocking import HTTPClient
from lictor.connect.proxycfg.registrations import PATH
from lictor.connect.proxycfg.shared_agent import MIN_CONNECTIONS
from lictor.connect.sidecar import launch as proxy_launch
from lictor.connect.sidecar.options import NodePlan
from lictor.process.errors import Failure, error_prefix
from lictor.process.exit_codes import permanent
from lictor.process.terminal import echo

from .proxy import (
    check_log_level,
    handover_flags,
    log_flags,
    plan_for,
    process_flags,
    with_handover,
)


def _run(agent: HTTPClient, **values: Any) -> int:
    """Runs the sidecars of all services of an agent in one process group.

    It follows the sidecar registrations as they come, change and go. Each service
    keeps its own certificate, intentions, ports, limits and metrics. The token
    needs service:write on these services, unless -token-dir has one for each.

    $ lictor connect node-proxy -admin-addr 127.0.0.1:19001

    This one leaves the sidecars with the tag envoy to other proxies:

    $ lictor connect node-proxy -filter '"envoy" not in Tags'
    """
    check_log_level(values)
    require_linux("The node proxy")
    if values["agent_connections"] < MIN_CONNECTIONS:
        raise Failure(
            f"==> -agent-connections must be at least {MIN_CONNECTIONS}.", code=permanent()
        )
    directory = values["token_dir"]
    if directory and not (Path(directory).is_dir() and os.access(directory, os.X_OK)):
        raise Failure(f"==> -token-dir: {directory} is not a directory that can be read.")
    plan = NodePlan(
        each=with_handover(plan_for("", values), values),
        filter=values["filter"],
        token_dir=directory,
        agent_connections=values["agent_connections"],
    )
    with error_prefix("==> Error listing the agent's services"):
        agent.get(PATH, {"filter": plan.filter} if plan.filter else {})
    echo("==> Lictor Connect node proxy starting...")
    return proxy_launch.exec_proxy(agent, plan)


node_proxy: Final = Command(
    "node-proxy",
    summary="Run one proxy for all sidecars of an agent",
    http=Http.CLIENT,
    callback=_run,
    params=[
        Flag(
            "-filter",
            TEXT,
            "Serve only the sidecar registrations that match this filter expression.",
            default="",
        ),
        Flag(
            "-token-dir",
            TEXT,
            "A directory of files SERVICE.token. A service without one uses the proxy's own token.",
            default="",
        ),
        Flag(
            "-agent-connections",
            UINT,
            "The maximum number of connections to the agent; further watches poll.",
            default=128,
        ),
        *log_flags(),
        *process_flags(),
        *handover_flags(),
        Flag(
            "-access-log",
            TEXT,
            "Append a JSON line per connection and request to this file;"
            " - for stdout. A directory gets a file for each proxy ID.",
            default="",
        ),
    ],
)
