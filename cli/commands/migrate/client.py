"""What the steps of ``lictor migrate`` share: the flags for Consul, and the requests to Lictor."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypedDict

from msgspec.structs import replace

from lictor.cli.commands.operator.deadline import Deadline
from lictor.cli.console.flags import DURATION, TEXT, flag
from lictor.cli.console.formats import read_text_file
from lictor.client.core.response import Response
from lictor.client.errors import PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.model.migration.api import MigrationStatus
from lictor.registry.model.migration.record import ConsulAccess

MIGRATION: Final = "/v1/lictor/migration"
REQUEST_TIMEOUT: Final = 600.0
"""Seconds; the leader may fetch and import a snapshot."""


class ConsulFlags(TypedDict):
    """The values of :func:`consul_flags`."""

    consul_addr: tuple[str, ...]
    consul_token_file: str | None
    consul_ca_file: str | None
    consul_client_cert: str | None
    consul_client_key: str | None
    consul_tls_server_name: str | None


def consul_flags[F: Callable[..., Any]](function: F) -> F:
    """Add the flags that say how Lictor's servers reach Consul."""
    for add in (
        flag("-consul-addr", TEXT, "The URL of a server of Consul; one for each.", multiple=True),
        flag("-consul-token-file", TEXT, "A file with a management token of Consul."),
        flag("-consul-ca-file", TEXT, "The CA certificate that verifies Consul's servers."),
        flag("-consul-client-cert", TEXT, "A client certificate for Consul's servers."),
        flag("-consul-client-key", TEXT, "The private key of that certificate."),
        flag("-consul-tls-server-name", TEXT, "The name in the certificates of Consul's servers."),
    ):
        function = add(function)
    return function


def timeout_flag[F: Callable[..., Any]](function: F) -> F:
    """Add ``-timeout``."""
    text = "How long to wait. The servers go on after that."
    return flag("-timeout", DURATION, text, default=600.0)(function)


def access_of(flags: ConsulFlags) -> ConsulAccess:
    """The flags, with the content of each file. Raises Failure."""

    def read(path: str | None, name: str) -> str:
        return read_text_file(path, failing=f"Error reading -consul-{name}") if path else ""

    return ConsulAccess(
        addresses=tuple(flags["consul_addr"]),
        token=read(flags["consul_token_file"], "token-file").strip(),
        ca_pem=read(flags["consul_ca_file"], "ca-file"),
        cert_pem=read(flags["consul_client_cert"], "client-cert"),
        key_pem=read(flags["consul_client_key"], "client-key"),
        server_name=flags["consul_tls_server_name"] or "",
    )


class MigrationClient:
    """Sends the requests of one command, all of which are safe to repeat.

    The import replaces Lictor's tokens with Consul's. So a denied request is sent once more, with
    the token for Consul.
    """

    def __init__(self, agent: HTTPClient, access: ConsulAccess, *, timeout: float) -> None:
        self._agent = agent
        self._token = access.token
        self.deadline = Deadline(timeout)
        self.has_changed_token = False

    def request(
        self,
        method: str,
        path: str,
        *flags: str,
        body: object = b"",
        values: dict[str, str] | None = None,
    ) -> Response:
        """Send a request below :data:`MIGRATION`, also across an election. Raises AgentError."""
        query = dict.fromkeys(filter(None, flags), "true") | (values or {})
        return self.deadline.retry(partial(self._send, method, path, query, body))

    def status(self) -> MigrationStatus:
        """The status, without a comparison."""
        return self.request("GET", "").decode(MigrationStatus)

    def reach(self) -> MigrationStatus:
        """:meth:`status`, tried once: an agent that was never there is not awaited."""
        return self._send("GET", "", {}, b"").decode(MigrationStatus)

    def wait_while(self, phase: str) -> MigrationStatus:
        """Show the problems until ``phase`` is over. Raises Failure if the time is up."""
        shown: set[str] = set()
        while (status := self.status()).phase == phase:
            if status.halted and phase != "aborting":
                raise Failure(f"Error: the migration is halted: {status.halted}")
            for problem in (each for part in status.parts for each in part.problems):
                if problem not in shown:
                    shown.add(problem)
                    echo(f"Warning: {problem}", err=True)
            if not self.deadline.pause():
                raise Failure(
                    f"Error: the migration is still {phase}.",
                    "The servers go on; see `lictor migrate status`.",
                )
        return status

    def _send(self, method: str, path: str, query: dict[str, str], body: object) -> Response:
        def send(agent: HTTPClient) -> Response:
            return agent.request(
                method, MIGRATION + path, query, body=body, timeout=REQUEST_TIMEOUT
            )

        try:
            return send(self._agent)
        except PermissionDenied as denial:
            if not self._token or self.has_changed_token:
                raise
            other = HTTPClient(replace(self._agent.settings, token=self._token, token_file=""))
            try:
                response = send(other)
            except PermissionDenied:
                raise denial from None
        self._agent, self.has_changed_token = other, True
        return response
