"""One unit's network, which the parent has taken over: its rules, and the proxy's sockets in it.

Invariants
    U1  The ports are closed even if the proxy's sockets or the redirection cannot be set up.
    U2  No port leads to a listener that is not the proxy's.
    U3  An earlier connection goes on only if its caller is in the mesh, and is not denied.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Container, Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final

import msgspec

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.firewall import connections, netlink
from lictor.connect.firewall.connections import InetSocket
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.sources import FIXED_SOURCES
from lictor.connect.proxy.io import sockets
from lictor.connect.proxycfg.snapshot import Address

from . import rules
from .control import PlacedUnit
from .model import (
    DNS_PORT,
    OTHER_PORTS,
    OUTBOUND_PORT,
    PATH_PROBE_PORT,
    PROXY_PORTS,
    SIDECAR_PORT,
    Unit,
)
from .namespace import Namespace, entered
from .rules import GUARD, LASTING, Earlier, Redirected, UnitRules

DOCKER_NAME_SERVER: Final = "127.0.0.11"
DECISION_TIME: Final = 3.0
"""Seconds in which the sync lists a caller that started just before the callee's ports closed."""
CLAIMED: Final = "another Lictor on this host has it in its mesh"


def name_server_in(resolv_conf: str) -> str:
    """The first name server, of IPv4 if any, in a file that the unit's programs can write."""
    listed = re.findall(r"^nameserver\s+([0-9A-Fa-f:.]+)\s*$", resolv_conf, re.MULTILINE)
    return min(filter(is_ip, listed), key=lambda host: ":" in host, default=DOCKER_NAME_SERVER)


def add_source_routes(unit: Unit) -> None:
    """Route the program's answers to the fixed sources. An internal network has no other route."""
    netlink.route_locally(FIXED_SOURCES[0])
    if any(":" in address for address in unit.addresses):
        netlink.route_locally(FIXED_SOURCES[1])


def is_closed_by_any_lictor(namespace: Namespace) -> bool:
    """Whether a network has a Lictor's rules. Raises FirewallError or OSError."""
    with entered(namespace.descriptor):
        firewall = Nftables()
    try:
        return not _tables(firewall).isdisjoint({LASTING, *rules.SIDECAR_TABLES})
    finally:
        firewall.close()


def _tables(firewall: Nftables) -> set[str]:
    return set(re.findall(r"^table inet (\S+)", firewall.run("list tables"), re.MULTILINE))


class UnitNetwork:
    """The network of ``placed``. Raises as :class:`Namespace`; methods also raise FirewallError.

    A proxy's socket is *inherited* if a former proxy still serves it, so that it cannot be bound.
    """

    def __init__(self, placed: PlacedUnit) -> None:
        self.unit = placed.unit
        self.is_closed = False
        self.obstacle = ""
        """Why the proxy cannot serve the unit, although its ports are closed."""
        self.dns: socket.socket | None = None
        """Set while the proxy can serve the unit, with the sockets below."""
        self.listeners: list[socket.socket] = []
        self.dropped_udp: socket.socket | None = None
        self.earlier: list[InetSocket] = []
        """The connections from before the ports closed, which may go on: U3."""
        self._unknown: list[InetSocket] = []
        """The earlier connections whose callers are not in the mesh, so far."""
        self._decide_at = 0.0
        self._has_guard = False
        self._is_released = False
        self.bound: dict[str, socket.socket] = {}
        """The proxy's sockets, each by a name that later releases must keep."""
        self.inherited: dict[str, socket.socket] = {}
        """The sockets to use in place of new ones, by the same names."""
        self.inherited_redirection: Redirected | None = None
        with ExitStack() as stack:
            self.namespace = namespace = Namespace(placed.process)
            stack.callback(namespace.close)
            self.user = namespace.proxy_user()
            self.name_server = DOCKER_NAME_SERVER
            with suppress(OSError):  # an image may have no such file
                self.name_server = name_server_in(namespace.read("root/etc/resolv.conf"))
            with entered(namespace.descriptor):
                self._firewall = Nftables()
                stack.callback(self._firewall.close)
                self._diagnostics = stack.enter_context(connections.diagnostics_socket())
                self.changes = stack.enter_context(netlink.ruleset_changes())
                """Readable after a change of the rules; then call :meth:`repair`."""
            self._resources = stack.pop_all()
        self._rules = UnitRules(unit=self._without_identity(), name_server=self.name_server)

    @property
    def is_settled(self) -> bool:
        """Whether :meth:`advance` has nothing left to do."""
        return self.is_closed and not (self.obstacle or self._unknown)

    @property
    def marks_calls(self) -> bool:
        """Whether the rules mark the proxy's calls. If not, each socket must mark its own."""
        return self._rules.marks_calls

    @property
    def redirected(self) -> Redirected:
        """The calls that the rules lead to the proxy."""
        return self._rules.redirected

    def admit_unmarked(self, callers: tuple[str, ...]) -> None:
        """Lead the calls from these addresses to the proxy, although they have no mark."""
        if self.dns is not None and callers != self._rules.unmarked_callers:
            self._install(replace(self._rules, unmarked_callers=callers))

    def advance(self, unit: Unit, members: Container[str], *, now: float) -> None:
        """Do what is missing for ``unit``. ``members`` has the addresses of the mesh's units."""
        is_changed, self.unit = unit != self.unit, unit
        if not self._has_guard and self.dns is None and GUARD in _tables(self._firewall):
            self.is_closed, self.obstacle = True, CLAIMED
            return
        is_new = not self.is_closed or self.obstacle == CLAIMED
        if is_changed:
            self.inherited |= {name: each.dup() for name, each in self.bound.items() if unit.pod}
            self._unbind()
        if is_new or is_changed or self.obstacle:
            self._take_over(is_retry=not (is_new or is_changed))
        if is_new and not unit.pod:  # whose programs have waited for its closed ports
            self._find_earlier(now)
        if self._unknown:
            self._decide_earlier(members, now)

    def follow(self, unit: Unit) -> None:
        """Apply the addresses of ``unit``, which is otherwise the same."""
        self.unit = unit
        if self.dns is not None:
            self._install(replace(self._rules, unit=unit))
            with entered(self.namespace.descriptor):
                add_source_routes(unit)

    def redirect(self, redirected: Redirected) -> None:
        """Lead the calls to these destinations to the proxy. Also raises ValueError."""
        if self.dns is None or redirected == self._rules.redirected:
            return
        tables = (LASTING, GUARD) if self._has_guard else (LASTING,)
        changed = replace(self._rules, redirected=redirected)
        commands = "\n".join(rules.redirection(table, changed) for table in tables)
        self._rules = changed
        if self._is_released:
            return
        try:
            self._firewall.run(commands)
        except FirewallError:  # a flush has just removed the lasting table
            self._install(self._rules)
        self._redirect_pending_calls()

    def repair(self) -> None:
        """Install the lasting table again, if a program of the unit has flushed the rules."""
        is_ours = self.is_closed and self.obstacle != CLAIMED and not self._is_released
        is_suspect = netlink.may_have_lost_table(self.changes) and is_ours
        if is_suspect and LASTING not in _tables(self._firewall):
            self._firewall.run(rules.lasting_table(self._rules))

    def cut(self, ids: Container[bytes]) -> None:
        """Reset the earlier connections with these ``ids``, which the intentions deny."""
        denied = [connection for connection in self.earlier if connection.id in ids]
        self.earlier = [connection for connection in self.earlier if connection.id not in ids]
        if not self._reset(denied):  # then only a rule can end them, with all of their callers
            callers = {connection.peer_host for connection in denied}
            self.earlier = [each for each in self.earlier if each.peer_host not in callers]
        self._spare()

    def release(self) -> None:
        """Leave the rules to a successor, and keep the sockets."""
        self._is_released = True
        if self._has_guard:
            self._firewall.run(f"delete table inet {GUARD}")
            self._has_guard = False

    def reclaim(self) -> None:
        """Undo :meth:`release`, after the successor has ended."""
        self._is_released = False
        self._install(self._rules)

    def close(self) -> None:
        """Leave the network. The lasting table stays."""
        self._unbind()
        _close_all(self.inherited)
        self._resources.close()

    # -- rules and sockets -------------------------------------------------------------------------

    def _without_identity(self) -> Unit:
        return msgspec.structs.replace(self.unit, name="")

    def _take_over(self, *, is_retry: bool) -> None:
        self.obstacle = ""
        try:
            if self.unit.name:
                self._bind()
                self._install_with_redirection()
                return
        except (FirewallError, OSError) as error:
            self._unbind()
            self.obstacle = f"the proxy cannot serve it: {error}"
        if not is_retry:  # U1, U2
            self._install(replace(self._rules, unit=self._without_identity(), logs_udp=False))

    def _bind(self) -> None:
        unit = self.unit
        ports = [SIDECAR_PORT] if unit.port else []
        ports += [] if unit.is_job else [OTHER_PORTS]
        with entered(self.namespace.descriptor, user=self.user):
            loopback = "::1" if ":" in self.name_server else "127.0.0.1"
            dns = self._keep("dns", lambda: _bind_udp(loopback))
            has_ipv6 = sockets.has_ipv6()
            everywhere = "::" if has_ipv6 else "0.0.0.0"  # noqa: S104 - the rules guard it
            addresses = [Address(host=everywhere, port=port) for port in ports]
            addresses += [Address(host="127.0.0.1", port=OUTBOUND_PORT)]
            addresses += [Address(host="::1", port=OUTBOUND_PORT)] if has_ipv6 else []
            if not unit.needs_envoy:  # which listens by itself
                self.listeners = [self._listen(address) for address in addresses]
            if unit.takes_local_calls:
                self._listen(Address(host=everywhere, port=PATH_PROBE_PORT))
            with suppress(OSError):  # then the doctor cannot name a port with dropped UDP
                self.dropped_udp = self._keep(
                    "packet log", lambda: netlink.packet_log(rules.UDP_LOG_GROUP)
                )
            add_source_routes(unit)
        _close_all(self.inherited)
        self.dns = dns

    def _listen(self, address: Address) -> socket.socket:
        listen = partial(sockets.listen, address, shared=False)
        return self._keep(str(address), lambda: name_port(address.port, listen))

    def _keep(self, name: str, make: Callable[[], socket.socket]) -> socket.socket:
        self.bound[name] = self.inherited.pop(name) if name in self.inherited else make()
        return self.bound[name]

    def _unbind(self) -> None:
        _close_all(self.bound)
        self.dns, self.listeners, self.dropped_udp = None, [], None

    def _install_with_redirection(self) -> None:
        """Some kernels lack zones or a packet log, and in a user namespace no rule may mark."""
        redirected = self.inherited_redirection or Redirected.at_first(self.unit)
        whole = replace(self._rules, unit=self.unit, redirected=redirected)
        *preferred, plainest = (
            replace(whole, marks_calls=marks_calls, has_zones=has_zones, logs_udp=logs_udp)
            for has_zones, marks_calls, logs_udp in product((True, False), repeat=3)
        )
        for candidate in preferred:
            with suppress(FirewallError):  # the last attempt reports the cause
                self._install(candidate)
                break
        else:
            self._install(plainest)
        self.inherited_redirection = None
        self._redirect_pending_calls()

    def _install(self, new: UnitRules) -> None:
        lasting = rules.lasting_table(new)
        if self._has_guard:
            self._firewall.run(f"{lasting}\n{rules.guard_table(new, exists=True)}")
        else:
            self._firewall.run(lasting)
            with suppress(FirewallError):  # before Linux 5.13, only `repair` undoes a flush
                self._firewall.run(rules.guard_table(new, exists=False))
                self._has_guard = True
        self._rules, self.is_closed = new, True

    def _redirect_pending_calls(self) -> None:
        """A call to a closed port is being retried, and its next attempt must meet these rules."""
        if pending := connections.tcp_sockets(self._diagnostics, connections.CONNECTING):
            with entered(self.namespace.descriptor):
                for call in pending:
                    if call.user != self.user:
                        connections.forget(call)

    # -- earlier connections -----------------------------------------------------------------------

    def _find_earlier(self, now: float) -> None:
        unit = self.unit
        listening = connections.tcp_sockets(self._diagnostics, connections.LISTENING)
        public = {port for port, protocol in unit.public if protocol == "tcp"}
        own_ports = PROXY_PORTS if unit.name else frozenset()
        ports = {listener.port for listener in listening} - public - own_ports
        if not ports:
            return
        self._unknown = [
            connection
            for connection in connections.tcp_sockets(self._diagnostics, connections.CONNECTED)
            if connection.port in ports and not connection.is_local
            if not (connection.port in unit.for_host and connection.peer_host in unit.gateways)
        ]
        self._decide_at = now + DECISION_TIME
        self._rules = replace(self._rules, earlier=Earlier(tuple(sorted(ports))))
        if not self._unknown:
            self._install(self._rules)

    def _decide_earlier(self, members: Container[str], now: float) -> None:
        """Spare the callers in the mesh, until the proxy has applied the intentions to them."""
        unit, refused, unknown = self.unit, [], []
        for connection in self._unknown:
            is_closed = not unit.name or unit.is_job or connection.port in unit.closed
            if not is_closed and connection.peer_host in members:
                self.earlier.append(connection)
            elif is_closed or now >= self._decide_at or connection.peer_host in unit.gateways:
                refused.append(connection)
            else:
                unknown.append(connection)
        self._unknown = unknown
        self._spare()
        self._reset(refused)

    def _spare(self) -> None:
        spared = tuple(sorted({connection.peer_host for connection in self.earlier}))
        earlier = Earlier(self._rules.earlier.ports, spared, is_deciding=bool(self._unknown))
        self._install(replace(self._rules, earlier=earlier))

    def _reset(self, ending: Iterable[InetSocket]) -> bool:
        """Return whether the kernel could. If not, the rules end each at its next packet."""
        with entered(self.namespace.descriptor):
            return all([connections.reset(connection) for connection in ending])  # noqa: C419


def _close_all(named: dict[str, socket.socket]) -> None:
    while named:
        named.popitem()[1].close()


def _bind_udp(host: str) -> socket.socket:
    with ExitStack() as on_error:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        bound = on_error.enter_context(socket.socket(family, socket.SOCK_DGRAM))
        name_port(DNS_PORT, lambda: bound.bind((host, DNS_PORT)))
        on_error.pop_all()
    return bound


def name_port[T](port: int, bind: Callable[[], T]) -> T:
    """Call ``bind``, and let its OSError name ``port``."""
    try:
        return bind()
    except OSError as error:
        raise OSError(f"its port {port}, which the proxy needs: {error.strerror}") from error
