"""A cluster of real servers inside a test, which the test can crash, freeze and partition."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, cast

from .agent import TestAgent
from .settings import HOST, cluster_settings

if TYPE_CHECKING:
    from .control import Control
    from .host import Host, Run

MAX_SERVERS: Final = 9


@dataclass(frozen=True, slots=True)
class TestServer(TestAgent):
    """The addresses of one server of a cluster. They stay the same when it restarts."""

    name: str
    """Its node name."""


class TestCluster:
    """A running cluster, made by :func:`cluster`.

    Its methods block until they have taken effect. The servers have threads of their own, so a
    coroutine may call them too. Each raises ValueError for a server of another cluster, and
    RuntimeError after the cluster's block has ended.
    """

    __test__ = False

    def __init__(self, control: Control) -> None:
        self._open_control: Control | None = control
        self._hosts = {
            TestServer(HOST, host.config.ports.http, HOST, host.config.ports.dns, host.name): host
            for host in control.hosts
        }
        acl = control.hosts[0].config.acl
        self.token: str | None = acl.tokens.initial_management if acl.enabled else None
        """A management token; ``None`` without ACLs."""

    @property
    def servers(self) -> list[TestServer]:
        """All servers, also the killed ones."""
        return list(self._hosts)

    @property
    def leader(self) -> TestServer:
        """Waits for the leader of the servers that have a quorum; never a deposed one.

        Raises:
            TimeoutError: too many servers are killed, frozen or cut off.
        """
        leader = self._control.leader()
        return next(server for server, host in self._hosts.items() if host is leader)

    def kill(self, server: TestServer) -> None:
        """Crash ``server``, if it runs: its connections break, and its ports refuse new ones."""
        self._control.kill(self._host(server))

    def restart(self, server: TestServer) -> None:
        """Start ``server`` on its ports and its data, after a crash if it still runs.

        When this returns it listens, and if it reaches a quorum, it has caught up with a leader.
        """
        host = self._host(server)
        self._control.kill(host)
        host.start().serve()
        self._control.settle()

    def partition(self, servers: TestServer | Iterable[TestServer]) -> None:
        """Cut ``servers`` from the others, in addition to earlier partitions.

        Raft, RPC and gossip are cut. The test still reaches every HTTP and DNS port.

        Raises:
            ValueError: one of the two sides would be empty.
        """
        is_many = isinstance(servers, Iterable) and not isinstance(servers, str)
        given = cast("Iterable[TestServer]", servers if is_many else [servers])
        hosts = {self._host(server) for server in given}
        if not 0 < len(hosts) < len(self._hosts):
            raise ValueError(
                f"a partition needs servers on both sides; got {len(hosts)} of {len(self._hosts)}"
            )
        self._control.partition(hosts)

    def heal(self) -> None:
        """End all partitions, and wait until the running servers have caught up."""
        self._control.heal()
        self._control.settle()

    def freeze(self, server: TestServer) -> None:
        """Stop ``server`` as SIGSTOP would: it accepts connections, and answers nothing.

        Raises:
            ValueError: it is not running.
        """
        self._run(server).freeze()

    def thaw(self, server: TestServer) -> None:
        """Let a frozen ``server`` continue, and wait until it has caught up.

        Raises:
            ValueError: it is not running.
        """
        self._run(server).thaw()
        self._control.settle()

    @property
    def _control(self) -> Control:
        if self._open_control is None:
            raise RuntimeError("the cluster has been shut down")
        return self._open_control

    def _host(self, server: object) -> Host:
        if not isinstance(server, TestAgent):
            raise TypeError(f"expected one of the cluster's `servers`, got {server!r}")
        for own, host in zip(self._hosts, self._control.hosts, strict=True):
            if own == server:
                return host
        raise ValueError(f"the server at {server.address} does not belong to this cluster")

    def _run(self, server: TestServer) -> Run:
        run = self._host(server).run
        if run is None or not run.is_running:
            raise ValueError(f"{server.name} is not running; restart it first")
        return run


def cluster(
    servers: int = 3, *, acls: bool = False, settings: Mapping[str, object] | None = None
) -> AbstractContextManager[TestCluster]:
    """A cluster on free loopback ports, until the block ends. All servers vote and serve.

    Args:
        servers: How many, from 1 to 9.
        acls: Whether to deny by default; :attr:`TestCluster.token` is then a management token.
        settings: Those of a configuration file, by path (``dns_config.only_passing``).

    Raises:
        InvalidConfig: a setting is unknown or has a value that it cannot have.
        TypeError, ValueError: an argument is invalid, or a setting is one that the cluster chooses.
    """
    if type(servers) is not int:
        raise TypeError(f"servers must be a number of servers, got {servers!r}")
    if not 1 <= servers <= MAX_SERVERS:
        raise ValueError(f"servers must be from 1 to {MAX_SERVERS}, got {servers}")
    if type(acls) is not bool:
        raise TypeError(f"acls must be True or False, got {type(acls).__name__}")
    if not isinstance(settings, Mapping | None):
        raise TypeError(f"settings must be a mapping, got {type(settings).__name__}")
    return _running(servers, cluster_settings(settings or {}, acls=acls))


@contextmanager
def _running(size: int, settings: Mapping[str, object]) -> Iterator[TestCluster]:
    from .control import running_cluster

    with running_cluster(size, settings) as control:
        started = TestCluster(control)
        try:
            yield started
        finally:
            started._open_control = None  # noqa: SLF001 - only its block ends a cluster
