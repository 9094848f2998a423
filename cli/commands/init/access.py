"""Reaches the agents of an inventory, and finds a server that takes a management token."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread
from time import monotonic  # noqa: TID251 - a command has no Runtime
from typing import Final

import msgspec

from lictor.client.errors import AgentError, BadConnectionSettings, PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings, with_environment
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from .directory import Directory
from .inventory import Host, Inventory, Token
from .names import substitute_name
from .plan import CA
from .problems import Cause, Problem, explain

RETRY_INTERVAL: Final = 0.25
REQUEST_TIMEOUT: Final = 10.0
"""Above an agent's 7 s wait for a leader, so that its own error is reported."""
MIN_TIMEOUT: Final = 2.0
MAX_PARALLEL: Final = 32
ALIVE: Final = 1
FAILED: Final = 4
AGAIN: Final = "Then run this command again."


class NodeIdentity(msgspec.Struct, frozen=True, rename="pascal"):
    """The node that a token is for."""

    node_name: str
    datacenter: str


class TokenInfo(msgspec.Struct, frozen=True, rename="pascal"):
    """A token, as the cluster lists it."""

    create_time: str
    accessor: str = msgspec.field(name="AccessorID")
    description: str = ""
    node_identities: list[NodeIdentity] | None = None


class Member(msgspec.Struct, frozen=True, rename="pascal"):
    """A member of a gossip pool."""

    name: str
    status: int
    tags: dict[str, str]


class _Role(msgspec.Struct, frozen=True, rename="pascal"):
    server: bool
    datacenter: str
    primary_datacenter: str = ""


class _Self(msgspec.Struct, frozen=True, rename="pascal"):
    config: _Role


def is_primary_server(agent: HTTPClient, timeout: float = REQUEST_TIMEOUT) -> bool:
    """Whether ``agent`` is a server of the primary datacenter. Raises AgentError."""
    role = agent.get("/v1/agent/self", timeout=timeout).decode(_Self).config
    return role.server and role.primary_datacenter == role.datacenter


def retry[T](attempt: Callable[[float], T], deadline: float, stop: Event | None = None) -> T:
    """Call ``attempt`` with a request timeout until it works. Raises its last AgentError."""
    stop = stop or Event()
    while True:
        try:
            return attempt(min(REQUEST_TIMEOUT, max(deadline - monotonic(), MIN_TIMEOUT)))
        except AgentError:
            if monotonic() >= deadline or stop.wait(RETRY_INTERVAL):
                raise


def management_secrets(inventory: Inventory, token_file: str) -> list[str]:
    """The secrets to try, in order. After a restore, only a former one may be valid."""
    with error_prefix("Error"):
        if token_file:
            if not (secret := ConnectionSettings(token_file=token_file).read_token()):
                raise Failure(f"Error: {token_file} has no token")
            return [secret]
    try:
        ambient = with_environment({}).read_token()
    except BadConnectionSettings as error:
        echo(f"Warning: the environment's token is not used: {error}", err=True)
        ambient = ""
    own = (it.secret for it in (inventory.management, inventory.next_management) if it)
    secrets = (*own, ambient, *(it.secret for it in inventory.retired))
    return list(dict.fromkeys(filter(None, secrets)))


class Access:
    """The agents of ``inventory``, verified with the CA in ``directory``."""

    def __init__(self, directory: Directory, inventory: Inventory) -> None:
        self._ca_file = str(directory.path / CA)
        self._authority = directory.read(CA)
        self._inventory = inventory

    def client(self, host: Host, token: Token) -> HTTPClient:
        """The API of ``host``."""
        return HTTPClient(
            ConnectionSettings(
                address=host.url,
                ca_file=self._ca_file,
                server_name=substitute_name(host, self._authority),
                token=token.secret,
            )
        )

    def await_leader(self, secrets: Sequence[str], timeout: float) -> tuple[Host, Token]:
        """The first server of the primary that has a leader, and the first secret that it accepts.

        After a promotion, that is not the primary of the inventory.

        Raises:
            Failure: there was none within ``timeout`` seconds.
        """
        servers, deadline = self._inventory.contacts(), monotonic() + timeout
        outcomes: SimpleQueue[tuple[Host, Token | Exception]] = SimpleQueue()
        stop = Event()

        def ask(server: Host) -> None:
            try:
                token = retry(partial(self._accepted_token, server, secrets), deadline, stop)
            except Exception as error:  # noqa: BLE001 - the waiting thread reports it
                outcomes.put((server, error))
            else:
                outcomes.put((server, token))

        for server in servers:  # daemons, so that a silent server does not delay the exit
            Thread(target=ask, args=(server,), daemon=True).start()
        errors: dict[Host, AgentError] = {}
        try:
            for _ in servers:
                server, outcome = outcomes.get()
                if isinstance(outcome, Token):
                    return server, outcome
                if not isinstance(outcome, AgentError):
                    raise outcome
                errors[server] = outcome
        finally:
            stop.set()
        primary = self._inventory.primary
        raise Failure(
            f"Error: no server of {primary} was ready in {timeout:g} s",
            *explain(self._inventory, {it: errors[it] for it in self._inventory.servers(primary)}),
            AGAIN,
        )

    def accessor(self, server: Host, token: Token, timeout: float) -> str | None:
        """The cluster's accessor for the secret of ``token``; ``None`` if it has none."""
        try:
            response = self.client(server, token).get("/v1/acl/token/self", timeout=timeout)
        except PermissionDenied:
            return None
        return response.decode(TokenInfo).accessor

    def require_joined(self, host: Host, timeout: float) -> None:
        """Raise AgentError if ``host`` is alone. The recovery token works without servers."""
        response = self.client(host, host.recovery).get("/v1/agent/members", timeout=timeout)
        alive = {each.name for each in response.decode(list[Member]) if each.status == ALIVE}
        others = {server.name for server in self._inventory.servers(host.datacenter)} - {host.name}
        if others and alive <= {host.name}:
            raise Problem(Cause.NOT_JOINED, "it runs, and has joined no other agent")

    def _accepted_token(self, server: Host, secrets: Sequence[str], timeout: float) -> Token:
        client = self.client(server, server.recovery)
        if not client.get("/v1/status/leader", timeout=timeout).decode(str):
            self.require_joined(server, timeout)
            raise Problem(Cause.NO_LEADER, "it runs, and has no leader")
        hosts = (*self._inventory.hosts, *self._inventory.leaving)
        is_federated = any(each.datacenter != server.datacenter for each in hosts)
        if is_federated and not is_primary_server(client, timeout):
            raise Problem(Cause.NOT_PRIMARY, f"{server.datacenter} is a secondary datacenter")
        for secret in secrets:
            if accessor := self.accessor(server, Token("", secret), timeout):
                return Token(accessor, secret)
        raise Problem(Cause.DENIED, "it does not know the management token")
