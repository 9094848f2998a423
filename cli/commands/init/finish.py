"""``lictor init -finish``: creates the tokens that the folders have, and checks each agent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event
from time import monotonic  # noqa: TID251 - a command has no Runtime
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from lictor.cli.commands.doctor import DOCTOR, Diagnosis
from lictor.cli.console.errors import Failure
from lictor.cli.console.terminal import echo
from lictor.client.errors import AgentError, NotFound, PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings

from . import grants
from .directory import Directory
from .inventory import Host, Inventory, Progress, Token
from .plan import CA, INVENTORY, SECRET, File, encode

T = TypeVar("T")

RETRY_INTERVAL: Final = 0.25
REQUEST_TIMEOUT: Final = 10.0
"""Above an agent's 7 s wait for a leader, so that its own error is reported."""
MAX_PARALLEL: Final = 32

REPORTED: Final = frozenset({"agent-not-syncing", "dns-not-answering"})
"""The doctor's checks that pass once the agents have reported that their tokens work."""


class _TokenInfo(msgspec.Struct, frozen=True, rename="pascal"):
    create_time: str


def finish(directory: Directory, inventory: Inventory, *, timeout: float) -> None:
    """Wait up to ``timeout`` seconds for a leader, and as long again for the agents.

    Raises:
        Failure: there is no leader, or some agents are not ready. The rest is recorded as done.
    """
    run = _Run(directory, inventory)
    echo(f"Waiting for a leader in {inventory.primary}")
    try:
        run.retry(run.create_tokens, monotonic() + timeout)
    except AgentError as error:
        raise Failure(
            f"Error: no server of {inventory.primary} could create the tokens in {timeout:g} s",
            *str(error).splitlines(),
            "Start the servers, and run this command again.",
        ) from error
    deadline, pending = monotonic() + timeout, run.pending()
    if problems := run.activate_hosts(pending, deadline):
        raise Failure(
            f"Error: not finished: {', '.join(problems)}",
            *(f"  {name}: {problem}" for name, problem in problems.items()),
            "Start these agents, and run this command again. Their folders stay as they are.",
        )
    for datacenter in dict.fromkeys(host.datacenter for host in pending):
        try:
            run.retry(partial(run.require_reports, datacenter), deadline)
        except AgentError as error:  # it may be about an older agent, and the tokens are done
            echo(f"See `lictor doctor -datacenter {datacenter}`: {error}", err=True)


class _Run:
    def __init__(self, directory: Directory, inventory: Inventory) -> None:
        self._directory = directory
        self._inventory = inventory
        self._interrupted = Event()
        self._server: HTTPClient | None = None
        """The one that created the tokens."""

    def retry(self, attempt: Callable[[float], T], deadline: float) -> T:
        """Call ``attempt`` with a request timeout until it works. Raises its last AgentError."""
        while True:
            try:
                return attempt(min(REQUEST_TIMEOUT, max(deadline - monotonic(), 1.0)))
            except AgentError:
                if monotonic() >= deadline or self._interrupted.wait(RETRY_INTERVAL):
                    raise

    def create_tokens(self, timeout: float) -> None:
        """Create the missing tokens through the first server that can. Raises AgentError."""
        problems = []
        for server in self._inventory.servers(self._inventory.primary):
            self._server = self._client(server, self._inventory.management)
            try:
                self._create_tokens_at(self._server, timeout)
            except AgentError as error:
                problems.append(f"  {server.name}: {error}")
            else:
                return
        raise AgentError("\n".join(problems))

    def pending(self) -> list[Host]:
        """The hosts that no run has finished."""
        return [host for host in self._inventory.hosts if host.name not in self._progress.hosts]

    def require_reports(self, datacenter: str, timeout: float) -> None:
        """Raise AgentError until the doctor sees that every agent syncs and resolves names."""
        assert self._server is not None
        response = self._server.get(DOCTOR, {"dc": datacenter}, timeout=timeout)
        for check in response.decode(Diagnosis).checks:
            if check.code in REPORTED and check.status != "ok":
                raise AgentError(f"{check.code} does not pass yet")

    def activate_hosts(self, hosts: Sequence[Host], deadline: float) -> dict[str, str]:
        """Activate ``hosts``; returns the problem of each that failed, by name."""
        problems = {}
        with ThreadPoolExecutor(MAX_PARALLEL) as pool:
            results = [
                pool.submit(self.retry, partial(self._activate, it), deadline) for it in hosts
            ]
            try:
                for host, result in zip(hosts, results, strict=True):
                    try:
                        result.result()
                    except AgentError as error:
                        problems[host.name] = str(error)
                    else:
                        self._record(hosts=(*self._progress.hosts, host.name))
                        echo(f"{host.name} is ready")
            except BaseException:
                self._interrupted.set()
                pool.shutdown(cancel_futures=True)
                raise
        return problems

    def _create_tokens_at(self, server: HTTPClient, timeout: float) -> None:
        own = server.get("/v1/acl/token/self", timeout=timeout).decode(_TokenInfo)
        if own.create_time != self._progress.cluster:
            self._record(cluster=own.create_time, tokens=(), hosts=())
        for body in grants.tokens(self._inventory):
            accessor = body["AccessorID"]
            if accessor in self._progress.tokens:
                continue
            for name in (link["Name"] for link in body.get("Policies", ())):
                if not _exists(server, f"/v1/acl/policy/name/{name}"):
                    server.put(
                        "/v1/acl/policy", body={"Name": name, "Rules": grants.POLICIES[name]}
                    )
            if not _exists(server, f"/v1/acl/token/{accessor}"):
                server.put("/v1/acl/token", body=body)
            self._record(tokens=(*self._progress.tokens, accessor))

    def _activate(self, host: Host, timeout: float) -> None:
        """Set the tokens that the agent already has, which ends its wait for the next retry."""
        recovery = self._client(host, host.recovery)

        def set_token(kind: str, token: Token) -> None:
            body = {"Token": token.secret}
            recovery.request("PUT", f"/v1/agent/token/{kind}", body=body, timeout=timeout)

        if host.is_server and (token := self._inventory.replication.get(host.datacenter)):
            set_token("replication", token)
        for token in (host.agent, host.dns):  # it reaches servers, and they accept these
            self._client(host, token).get("/v1/acl/token/self", timeout=timeout)
        set_token("agent", host.agent)

    def _client(self, host: Host, token: Token) -> HTTPClient:
        ca_file = str(self._directory.path / CA)
        return HTTPClient(ConnectionSettings(address=host.url, ca_file=ca_file, token=token.secret))

    @property
    def _progress(self) -> Progress:
        return self._inventory.finished

    def _record(self, **changes: Any) -> None:
        self._inventory = replace(self._inventory, finished=replace(self._progress, **changes))
        self._directory.write([File(INVENTORY, encode(self._inventory), SECRET, replaces=True)])


def _exists(server: HTTPClient, path: str) -> bool:
    try:
        server.get(path)
    except (NotFound, PermissionDenied):  # 403 is "ACL not found"; the write reports any other
        return False
    return True
