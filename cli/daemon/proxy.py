"""The ``lictor connect proxy`` process: config watcher, workers, signals and exit code."""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from random import Random
from typing import Any, BinaryIO, Final

import aiohttp
import msgspec
import structlog
import uvloop
from aiohttp import web

from lictor.cli.api.client import Client
from lictor.cli.console.terminal import as_text, echo, escape_block
from lictor.connect.client.agent import ask
from lictor.connect.proxy.access_log import Access, line
from lictor.connect.proxy.io.epoll import map_shared_memory, shared_memory
from lictor.connect.proxy.parent.flow_reporter import report_flows, report_once
from lictor.connect.proxy.parent.prometheus import render
from lictor.connect.proxy.parent.supervisor import Process, Supervisor
from lictor.connect.proxy.tcp.worker_state import OK, SILENT
from lictor.connect.proxy.tls.tickets import TicketKeys
from lictor.connect.proxycfg.agent_api import (
    Agent,
    AgentFailure,
    AgentRefusal,
    Query,
    Reply,
)
from lictor.connect.proxycfg.snapshot import Bounds, Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.registry.acl.auth.provider_keys import load_key_set
from lictor.runtime.interfaces import Clock
from lictor.runtime.supervision import GRACE, Supervision
from lictor.runtime.system import system_runtime
from lictor.runtime.tls_context import client_context

from .log_throttle import LogThrottle
from .logs import LOGS
from .proxy_options import Plan, Registration

TTL: Final = 30.0
"""The TTL of the proxy's heartbeat check, in seconds."""
NETWORK_CHECK_INTERVAL: Final = 2.0
"""Seconds between checks that the network namespace still has an external interface."""
BUILTIN_INTERFACES: Final = frozenset(
    {
        "lo", "tunl0", "sit0", "gre0", "gretap0", "erspan0", "ip_vti0", "ip6tnl0", "ip6gre0",
        "ip6_vti0",
    }
)  # fmt: skip
"""Interfaces that every network namespace has. Source: Linux, ``fb_tunnels_only_for_init_net``."""
LOOPBACK_PREFIXES: Final = ("127.", "localhost", "::1")
"""Prefixes of loopback agent hosts; the host of a Unix socket is empty."""
KILL_AFTER: Final = 5.0
"""Seconds that workers get to exit after the drain timeout."""
INHERITED_ENV: Final = ("PYTHON", "LD_", "GLIBC_", "OPENSSL_", "LANG", "LC_", "PATH", "TZ")
"""Prefixes of the environment variables that workers inherit; they exclude tokens."""
DEFAULT_ENV: Final = {"GLIBC_TUNABLES": f"glibc.cpu.x86_rep_movsb_threshold={1 << 30}"}
"""Workers' environment defaults: make glibc copy with vector instructions. It otherwise uses ``rep
movsb`` for large copies, which is up to twelve times slower on AMD processors when the target's
page offset is a few bytes above the source's.
"""

log = structlog.get_logger("proxy")


class HttpAgent:
    """An agent client on aiohttp."""

    def __init__(self, session: aiohttp.ClientSession, client: Client) -> None:
        self._session = session
        endpoint = client.endpoint
        self._base = "http://localhost"
        if not endpoint.path:
            self._base = f"{endpoint.scheme}://{_authority(endpoint.host, endpoint.port)}"
        self._client = client
        self._request_options: dict[str, Any] = {}
        """TLS and proxy arguments for aiohttp."""
        if endpoint.context is not None:
            self._request_options = {
                "ssl": endpoint.context,
                "server_hostname": endpoint.server_name,
            }
        if endpoint.proxy is not None:
            host, port, authorization = endpoint.proxy
            self._request_options["proxy"] = f"http://{_authority(host, port)}"
            if endpoint.context is not None and authorization:
                self._request_options["proxy_headers"] = {"Proxy-Authorization": authorization}

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """Send one request."""
        target = self._client.target(method, path, query)
        return await ask(
            self._session,
            method,
            self._base + target,
            headers={**self._client.headers, **self._client.endpoint.proxy_headers},
            body=body,
            timeout=timeout,
            **self._request_options,
        )


def _authority(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host or 'localhost'}:{port}"


class _Child:
    """A worker's process."""

    def __init__(self, process: asyncio.subprocess.Process, ended: Callable[[], None]) -> None:
        self._process = process
        self._ended = ended

    @property
    def pid(self) -> int:
        """The process ID."""
        return self._process.pid

    async def wait(self) -> int:
        """Wait for the process to exit; return its exit code."""
        code = await self._process.wait()
        self._ended()
        return code

    def kill(self) -> None:
        """Kill the process."""
        if self._process.returncode is None:
            self._process.kill()


class Workers:
    """Starts worker processes, with shared memory if there are several."""

    def __init__(self, size: int, *, grace: float = GRACE) -> None:
        """A worker whose parent is gone drains, and is killed after ``grace`` seconds."""
        self._grace = grace
        self._size = size
        self._memory = shared_memory(size) if size > 1 else None
        self._together = (
            map_shared_memory(self._memory, 0, size) if self._memory is not None else None
        )

    async def start(
        self, talk: asyncio.Protocol, *, number: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        """Start a worker that inherits only a socket pair's end and the shared memory."""
        ours, theirs = socket.socketpair()
        with theirs, ExitStack() as failing:
            supervision = failing.enter_context(Supervision(grace=self._grace, sigterm=False))
            ours.setblocking(False)
            left = [theirs.fileno()]
            shared = [] if self._memory is None else [self._memory, number, self._size]
            process = await asyncio.create_subprocess_exec(
                *[sys.executable, "-m", "lictor.connect.proxy.worker"],
                *map(str, left + shared),
                stdin=asyncio.subprocess.DEVNULL,
                pass_fds=left + shared[:1],
                env=supervision.environment(
                    DEFAULT_ENV
                    | {k: value for k, value in os.environ.items() if k.startswith(INHERITED_ENV)}
                ),
            )
            supervision.started(process.pid)
            failing.pop_all()
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_unix_connection(lambda: talk, sock=ours)
        return _Child(process, partial(self._ended, number, supervision)), transport

    def _ended(self, number: int, supervision: Supervision) -> None:
        supervision.release()
        if self._together is not None:
            self._together.forget(number)


def run_proxy(client: Client, plan: Plan) -> int:
    """Run the proxy until a signal ends it; return the exit code."""
    runtime = system_runtime()
    LOGS.configure(plan.log_level, json=plan.log_json, wall=runtime.clock.wall)
    echo("", "==> Log data will now stream in as it occurs:", "")
    try:
        with _access_log(plan.access_log) as lines:
            return uvloop.run(_serve(client, plan, runtime.clock, runtime.rng, lines))
    except AccessLogFailed as failure:
        echo(f"Error with the access log: {failure}", err=True)
        return 1
    except AdminFailed as failure:
        echo(f"Error with the admin address: {failure}", err=True)
        return 1


async def _serve(
    client: Client, plan: Plan, clock: Clock, rng: Random, lines: BinaryIO | None
) -> int:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()

    def stop() -> None:
        if stopping.is_set():
            os._exit(1)  # a second signal exits immediately
        stopping.set()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop)
    path = client.endpoint.path
    tls = client.endpoint.context or client_context()
    connector = aiohttp.UnixConnector(path) if path else aiohttp.TCPConnector(limit=0, ssl=tls)
    async with aiohttp.ClientSession(connector=connector) as session:
        agent = HttpAgent(session, client)
        workers = Workers(plan.workers, grace=plan.drain_timeout + 1.0)
        supervisor = Supervisor(workers.start, clock, plan.workers, _access_logger(clock, lines))
        feed = ConfigWatcher(
            agent,
            clock,
            rng,
            plan.proxy,
            _publisher(supervisor, access_log=lines is not None),
            bounds=Bounds(drain_timeout=plan.drain_timeout),
            fail_closed_after=plan.fail_closed_after,
            said=_log_agent_status,
            load_keys=lambda provider: load_key_set(provider, system_runtime().disk),
        )
        admin = await serve_admin(plan, feed, supervisor)
        running = asyncio.ensure_future(supervisor.run())
        duties = [
            asyncio.ensure_future(feed.run()),
            asyncio.ensure_future(report_flows(agent, clock, supervisor.flows)),
            asyncio.ensure_future(wait_for_network_loss(clock, client.endpoint.host)),
        ]
        registered: list[asyncio.Task[None]] = []
        if plan.registration is not None:
            registered = [asyncio.ensure_future(stay_registered(agent, clock, plan.registration))]
            duties += registered
        ended = asyncio.ensure_future(stopping.wait())
        try:
            await asyncio.wait([ended, running, *duties], return_when=asyncio.FIRST_COMPLETED)
            echo("==> Lictor Connect proxy shutdown")
            for duty in registered:  # deregister first, so no new connections arrive
                duty.cancel()
            await asyncio.gather(*registered, return_exceptions=True)
            supervisor.drain()
            await asyncio.wait([running], timeout=plan.drain_timeout + KILL_AFTER)
            await report_once(agent, supervisor.flows)
        finally:
            for task in (ended, running, *duties):
                task.cancel()
            results = await asyncio.gather(running, *duties, return_exceptions=True)
            if admin is not None:
                await admin.cleanup()
    for result in results:
        if isinstance(result, Exception):
            raise result
    return 0


async def wait_for_network_loss(clock: Clock, agent: str) -> None:
    """Return if our network namespace loses its connectivity while ``agent`` is remote.

    A sidecar container shares its application's network namespace. A restarted application gets a
    new one, which would strand us in the old. After we exit, the container runtime restarts us in
    the new one.
    """
    connected = bool(agent) and not agent.startswith(LOOPBACK_PREFIXES) and _is_connected()
    while not connected or _is_connected():
        await clock.sleep(NETWORK_CHECK_INTERVAL)
    log.error("the shared container network is gone; restart the proxy")


def _is_connected() -> bool:
    """Whether our network namespace has an external interface."""
    return any(name not in BUILTIN_INTERFACES for _, name in socket.if_nameindex())


def _log_agent_status(what: str, failure: AgentFailure | None) -> None:
    if failure is None:
        log.info("agent request recovered", question=what)
    else:
        log.error("agent request failed", question=what, error=str(failure))


class AccessLogFailed(Exception):
    """The configured access log cannot be opened."""


@contextmanager
def _access_log(path: str) -> Iterator[BinaryIO | None]:
    """Open the access log; yield ``None`` if it is disabled."""
    if path in {"", "-"}:
        yield sys.stdout.buffer if path else None
        return
    try:
        fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise AccessLogFailed(str(error)) from error
    opened = os.fdopen(fd, "ab")
    try:
        yield opened
    finally:
        with suppress(OSError):  # the disk may still be full
            opened.close()


def _publisher(supervisor: Supervisor, *, access_log: bool) -> Callable[[Snapshot], None]:
    """A callback that publishes a snapshot to the workers, with the access log setting."""
    keys = TicketKeys(secrets.token_bytes)

    def publish(snapshot: Snapshot) -> None:
        supervisor.publish(msgspec.structs.replace(keys.put_into(snapshot), access_log=access_log))

    return publish


def _access_logger(clock: Clock, lines: BinaryIO | None = None) -> Callable[[Access], None]:
    """A callback that logs failed connections, throttling repeats to one per second.

    Every access is also written to ``lines``, the access log. A write error drops the line, because
    the caller serves other connections and must not fail.
    """
    repeats = LogThrottle()
    at_terminal = lines is not None and lines.isatty()

    def write(access: Access, lines: BinaryIO) -> None:
        try:
            text = line(access)
            lines.write(escape_block(as_text(text)).encode() if at_terminal else text)
            lines.flush()
        except OSError as error:
            if repeats.due(lines, clock.now()):
                log.warning("access log not written", error=str(error))

    def log_access(access: Access) -> None:
        if lines is not None:
            write(access, lines)
        if access.outcome in {OK, SILENT}:
            return
        what = (access.direction, access.outcome, access.source, access.destination, access.reason)
        if not (times := repeats.due(what, clock.now())):
            return
        emit = log.warning if access.outcome == "denied" else log.info
        emit(
            f"{access.direction} {'request' if access.method else 'connection'} ended",
            outcome=access.outcome,
            source=access.source,
            destination=access.destination,
            reason=access.reason,
            endpoint=access.endpoint,
            **({"times": times} if times > 1 else {}),
        )

    return log_access


# -- registration ---------------------------------------------------------------------------------


async def stay_registered(agent: Agent, clock: Clock, registration: Registration) -> None:
    """Register the proxy and heartbeat its TTL check until cancelled, then deregister it.

    It registers again whenever the agent has lost the registration.
    """
    check = f"{registration.id}-ttl"
    try:
        while True:
            try:
                try:
                    await _put(agent, f"/v1/agent/check/pass/{check}")
                except AgentRefusal:
                    await _put(agent, "/v1/agent/service/register", _definition(registration))
                    log.info("registered", service=registration.id)
            except AgentFailure as failure:
                log.warning("not registered", service=registration.id, error=str(failure))
            await clock.sleep(TTL / 3)
    finally:
        await _deregister(agent, registration)


async def _deregister(agent: Agent, registration: Registration) -> None:
    log.info("stop request received, deregistering", service=registration.id)
    try:
        await _put(agent, f"/v1/agent/service/deregister/{registration.id}")
    except AgentFailure as failure:
        log.warning("not deregistered", service=registration.id, error=str(failure))


async def _put(agent: Agent, path: str, body: object = None) -> None:
    content = b"" if body is None else msgspec.json.encode(body)
    await agent.request("PUT", path, {}, body=content, timeout=10.0)


def _definition(registration: Registration) -> dict[str, Any]:
    address = registration.address
    return {
        "Kind": "connect-proxy",
        "ID": registration.id,
        "Name": registration.name,
        "Address": "" if address.host == "0.0.0.0" else address.host,  # noqa: S104 - compared only
        "Port": address.port,
        "Proxy": {"DestinationServiceName": registration.service},
        "Check": {
            "CheckID": f"{registration.id}-ttl",
            "Name": "proxy heartbeat",
            "Notes": "Built-in proxy will heartbeat this check.",
            "TTL": f"{TTL:.0f}s",
            "Status": "passing",
        },
    }


# -- admin endpoint -------------------------------------------------------------------------------


def _certificate(feed: ConfigWatcher) -> dict[str, str] | None:
    if feed.snapshot is None:
        return None
    leaf = feed.snapshot.leaf
    return {"URI": leaf.uri, "Serial": leaf.serial, "ValidBefore": leaf.valid_before}


class AdminFailed(Exception):
    """The configured admin address cannot be bound."""


async def serve_admin(
    plan: Plan, feed: ConfigWatcher, supervisor: Supervisor
) -> web.AppRunner | None:
    """Serve ``/ready`` and ``/metrics``, if enabled. Raises AdminFailed if binding fails."""
    if plan.admin is None:
        return None

    async def ready(_: web.Request) -> web.Response:
        status = feed.status()
        good = status.ready and supervisor.ready and not status.closed
        body = {
            "Ready": good,
            "Version": status.version,
            "Stale": status.stale,
            "Closed": status.closed,
            "Failing": status.failing,
            "Certificate": _certificate(feed),
            "Restarts": supervisor.restarts,
            "Workers": {
                str(number): {
                    "Version": heard.version,
                    "Listening": {name: str(at) for name, at in heard.listening.items()},
                    "Failing": heard.failing,
                }
                for number, heard in supervisor.heard.items()
            },
        }
        content = msgspec.json.format(msgspec.json.encode(body)) + b"\n"
        return web.Response(
            status=200 if good else 503, body=content, content_type="application/json"
        )

    async def metrics(_: web.Request) -> web.Response:
        report = await supervisor.report()
        return web.Response(body=render(report), content_type="text/plain", charset="utf-8")

    app = web.Application()
    app.router.add_get("/ready", ready)
    app.router.add_get("/metrics", metrics)
    runner = web.AppRunner(app, access_log=None, handle_signals=False)
    await runner.setup()
    try:
        await web.TCPSite(runner, plan.admin.host, plan.admin.port).start()
    except OSError as error:
        await runner.cleanup()
        reason = os.strerror(error.errno).lower() if error.errno else str(error)
        raise AdminFailed(f"{plan.admin}: {reason}") from error
    return runner
