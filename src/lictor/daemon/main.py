"""The ``lictor agent`` process: event loop, banner, signals and exit code."""

from __future__ import annotations

import asyncio
import os
import resource
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import uvloop

from lictor import __version__, phrases
from lictor.process import exit_codes
from lictor.process.control import SOCKET_VARIABLE, Request
from lictor.process.errors import Failure
from lictor.process.log_output import LOGS, write_stdout
from lictor.process.output_file import regular_target, require_replaceable
from lictor.process.signals import unblock_reloads
from lictor.process.systemd import Notifier
from lictor.process.terminal import echo_error
from lictor.raft.errors import StorageError
from lictor.registry.config import AgentConfig
from lictor.registry.config.consul_directory import refuse_consul_server_data
from lictor.registry.config.tls_files import tls_paths
from lictor.registry.errors import InvalidConfig, RegistryError
from lictor.runtime.conditions import COLLECTOR
from lictor.runtime.credentials import Stamps, file_stamps
from lictor.runtime.interfaces import Runtime
from lictor.runtime.os_text import fatal_reason, open_error
from lictor.runtime.system import SystemDisk, system_runtime
from lictor.runtime.tasks import TaskSet

from .assemble import run_refused_copy, start_agent
from .config_files import ConfigFiles, reload_on_change
from .credentials import follow_credentials
from .gc_sweeps import sweep_garbage
from .gc_tuning import Collector
from .heap_trim import run_heap_trim
from .host_env import interface_addresses
from .hosts.copies import copy_refusal
from .hosts.defaults import FinderFactory
from .installation import watch_installation, watch_links
from .last_seen import check_absence, record_presence
from .lifecycle import RunningAgent
from .logs.audit_file import AuditFile
from .logs.log_file import LogFile
from .logs.syslog import Syslog
from .own_address import OwnAddresses, await_new_address
from .supervision.control import ControlSocket
from .supervision.start_errors import is_permanent
from .supervision.token_socket import TokenSocket

log = structlog.get_logger("agent")

EXIT_LEFT: Final = 0
"""The exit code after a graceful leave."""

EXIT_FAILED: Final = 1
"""The exit code after an error that a restart may fix, such as a failed join."""

EXIT_REMOVED: Final = exit_codes.PERMANENT
"""The exit code of a removed host or a refused copy."""

SWITCH_INTERVAL: Final = 0.0005
"""The GIL switch interval, in seconds. The Raft log's writer thread needs the GIL several times per
write, and Python's default of 5 ms is longer than the write."""


MACOS_OPEN_MAX: Final = 10240
"""The soft limit that macOS is sure to grant when its hard limit is unlimited."""


def run_agent(
    config: AgentConfig,
    warnings: Sequence[str] = (),
    read_config: Callable[[], AgentConfig] | None = None,
    files: ConfigFiles | None = None,
    finder: FinderFactory | None = None,
) -> int:
    """Run an agent until a signal ends it; return the process's exit code.

    ``read_config`` rereads the configuration, for SIGHUP and ``lictor reload``; ``files`` are
    followed for new tokens. A stopped server exits with 1, as Consul's do, because it did not
    leave the cluster; :mod:`lictor.process.exit_codes` has the alternative. An agent that has
    chosen its own address has a ``finder``, and exits with 1 when it finds a new one.
    """
    are_detailed, permanent = exit_codes.are_detailed(), exit_codes.permanent()
    os.environ.pop(exit_codes.VARIABLE, None)  # it would change the results of script checks

    def failed(message: str, error: Exception) -> int:
        echo_error(f"==> {message}")
        return permanent if is_permanent(error) else EXIT_FAILED

    runtime = system_runtime()
    try:
        copies = _log_copies(config, runtime)
        LOGS.configure(
            config.log_level, json=config.log_json, wall=runtime.clock.wall, copies=copies
        )
    except ValueError as error:
        echo_error(f"==> {error}")
        return permanent
    except OSError as error:
        reason = open_error(error, str(error.filename))
        return failed(f"Cannot open the log: {reason}", error)
    write_stdout("==> Starting Lictor agent...")
    for warning in warnings:
        log.warning(warning)
    raise_file_limit()
    try:
        if config.server and not config.dev:
            refuse_consul_server_data(config.data_dir, runtime.disk)
        _check_pid_file(config)
        sys.setswitchinterval(SWITCH_INTERVAL)
        code = uvloop.run(_run(config, runtime, read_config, files or ConfigFiles(()), finder))
    except (RegistryError, StorageError) as error:
        return failed(str(error), error)
    except OSError as error:
        cause = error.strerror or str(error)
        if error.filename:
            cause = f"{error.filename}: {cause.lower()}"
        return failed(f"Error starting agent: {cause}", error)
    finally:
        if isinstance(runtime.disk, SystemDisk):
            runtime.disk.close()  # its threads must not be torn down with the interpreter
    return EXIT_FAILED if code == exit_codes.STOPPED and not are_detailed else code


class _StoppedWhileWaiting(Exception):
    """Ends a start that waits for other servers."""


class _Shutdown:
    """The shutdown request of the process."""

    def __init__(self) -> None:
        self.code: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        """Resolves to the exit code."""
        self._signalled = False

    def ask(self, code: int) -> None:
        """Request a graceful shutdown; the first request sets the exit code."""
        if not self.code.done():
            self.code.set_result(code)

    def signal(self, code: int) -> None:
        """Request a shutdown for a signal; a second signal exits immediately."""
        if self._signalled:
            os._exit(1)
        self._signalled = True
        self.ask(code)


def _log_copies(config: AgentConfig, runtime: Runtime) -> list[Callable[[str], None]]:
    """The log's writers besides stdout: a file and syslog if configured.

    Raises:
        OSError: the log file cannot be created.
        ValueError: the syslog facility is unknown.
    """
    wall = runtime.clock.wall
    outputs: list[Callable[[str], None]] = []
    if config.enable_syslog:
        outputs.append(Syslog(config.syslog_facility, wall=wall).write)
    if config.log_file:
        file = LogFile(
            config.log_file,
            wall=wall,
            max_bytes=config.log_rotate_bytes,
            max_age=config.log_rotate_duration,
            max_files=config.log_rotate_max_files,
        )
        outputs.append(file.write)
    return outputs


async def _run(
    config: AgentConfig,
    runtime: Runtime,
    read_config: Callable[[], AgentConfig] | None,
    files: ConfigFiles,
    finder: FinderFactory | None,
) -> int:
    end, notifier = _Shutdown(), Notifier(runtime.clock)
    if not copy_refusal(config, runtime):
        try:
            code = await _serve(
                end, config, runtime, read_config, files, notifier=notifier, finder=finder
            )
        except _StoppedWhileWaiting:
            return end.code.result()
        if code != EXIT_REMOVED or end.code.done() or not copy_refusal(config, runtime):
            return code
    await _wait_as_copy(config, runtime, notifier)
    return EXIT_REMOVED


async def _wait_as_copy(config: AgentConfig, runtime: Runtime, notifier: Notifier) -> None:
    """Run until a signal. If a refused copy exited, the doctor could not know that it exists."""
    loop = asyncio.get_running_loop()
    reporting = loop.create_task(run_refused_copy(config, runtime))
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, reporting.cancel)
    log.error("agent stays out of the cluster", reason=copy_refusal(config, runtime))
    _write_pid(config, runtime)
    notifier.ready()
    notifier.status(f"Not serving: {copy_refusal(config, runtime)}")
    try:
        with suppress(asyncio.CancelledError):
            await reporting
    finally:
        _finish(config, runtime)


async def _serve(
    end: _Shutdown,
    config: AgentConfig,
    runtime: Runtime,
    read_config: Callable[[], AgentConfig] | None,
    files: ConfigFiles,
    *,
    notifier: Notifier,
    finder: FinderFactory | None,
) -> int:
    loop = asyncio.get_running_loop()
    stays = {
        signal.SIGINT: config.skip_leave_on_interrupt,
        signal.SIGTERM: not config.leave_on_terminate,
    }
    for number, stay in stays.items():  # first, so that a stop during startup is graceful too
        loop.add_signal_handler(number, end.signal, exit_codes.STOPPED if stay else EXIT_LEFT)
    control_path = os.environ.pop(SOCKET_VARIABLE, "")
    control = ControlSocket(control_path)
    reloads = Reloads(notifier)
    loop.add_signal_handler(signal.SIGHUP, reloads.ask)
    unblock_reloads()
    check_absence(config, runtime)
    applied = _stamps(files, config)
    audit_file = AuditFile(Path(config.history.audit_file)) if config.history.audit_file else None
    agent = await start_agent(
        config,
        runtime,
        stop=lambda: end.ask(EXIT_LEFT),
        give_up=lambda: end.ask(EXIT_FAILED),
        read_config=read_config,
        waiting=partial(_report_wait, end, notifier),
    )
    COLLECTOR.of_process = agent.host.reporter.conditions
    reloads.begin(agent)
    lan = {config.listeners.serf_lan.host, config.advertise_lan}
    addresses = OwnAddresses({*lan, config.advertise_wan}, interface_addresses, runtime.clock)
    agent.host.has_lost_address = lambda: not lan.isdisjoint(addresses.gone())
    tasks = [
        loop.create_task(addresses.watch()),
        loop.create_task(_follow_own_address(end, config, runtime, finder)),
        loop.create_task(record_presence(config, runtime)),
        loop.create_task(run_heap_trim(runtime.clock)),
        loop.create_task(watch_installation(runtime.clock)),
        loop.create_task(watch_links(runtime.clock, agent.host.reporter.conditions)),
        loop.create_task(sweep_garbage(agent, runtime)),
        loop.create_task(follow_credentials(agent, files, runtime.clock)),
    ]
    if config.auto_reload_config:
        watching = reload_on_change(
            applied, lambda: _stamps(files, agent.config), reloads.ask, runtime.clock
        )
        tasks.append(loop.create_task(watching))
    if audit_file is not None and agent.role is not None:
        server = agent.role.server
        following = audit_file.follow(lambda: server.machine.state.audit, runtime.clock)
        tasks.append(loop.create_task(following))
    tokens = TokenSocket(agent.tokens)
    collector = Collector()
    collector.start()
    try:
        _write_pid(config, runtime)
        await control.open(agent.host, tokens.for_root)
        if control_path:
            tokens.create_root_secret(config.acl.default_policy, runtime.secure_rng)
            await tokens.open(control_path)  # first: `lictor run` waits only for the HTTP socket
            await agent.listen_beside(Path(control_path))
        for line in banner(config, agent):
            write_stdout(line)
        tasks.append(loop.create_task(_log_readiness(agent)))
        notifier.ready()
        removed = agent.credentials.removed
        ends: tuple[asyncio.Future[Any], ...] = (end.code, agent.failed, agent.copy.found, removed)
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if agent.copy.found.done():
            log.error("agent stopped: it is a copy", reason=agent.copy.found.result())
            await agent.announce_removal()
            return EXIT_REMOVED
        notifier.stopping()
        if agent.failed.done():
            log.error("server stopped on a fatal error", error=fatal_reason(agent.failed.result()))
            return EXIT_FAILED
        if removed.done():
            log.error("agent stopped: it is no longer a member", reason=removed.result())
            await agent.announce_removal()
            echo_error(f"==> {removed.result()}")  # again, below the warnings that followed it
            return EXIT_REMOVED
        return await _stop(agent, end.code.result(), control.planned_stop)
    finally:
        control.close()
        tokens.close()
        for task in tasks:
            task.cancel()
        collector.stop()
        await agent.close()
        _finish(config, runtime)


async def _follow_own_address(
    end: _Shutdown, config: AgentConfig, runtime: Runtime, finder: FinderFactory | None
) -> None:
    if finder is not None:
        await await_new_address(config.bind_addr, finder(runtime), runtime.clock)
        end.ask(EXIT_FAILED)


def _report_wait(end: _Shutdown, notifier: Notifier, reason: str) -> None:
    notifier.status(reason and f"The import waits for {reason}")
    if end.code.done():
        raise _StoppedWhileWaiting


async def _stop(agent: RunningAgent, code: int, planned: Request | None) -> int:
    """Leave the cluster if ``code`` says so, but not for a restart; return the exit code."""
    if planned is Request.RESTART and not agent.leaving:
        code = exit_codes.STOPPED
    log.info("requesting shutdown", leaving=code == EXIT_LEFT)
    if code == EXIT_LEFT:
        await agent.leave()
    elif planned is None:
        await agent.host.announce_restart()
    return code


async def _log_readiness(agent: RunningAgent) -> None:
    """Log the lines that test fixtures wait for. The first sync may precede the listeners."""
    log.info(phrases.AGENT_RUNNING, lictor_version=__version__)
    await agent.host.sync.node_synced.wait()
    log.info(phrases.NODE_SYNCED)


def _finish(config: AgentConfig, runtime: Runtime) -> None:
    _ignore_supervisor_signals(asyncio.get_running_loop())
    if config.pid_file:
        runtime.disk.remove(Path(config.pid_file))


def _ignore_supervisor_signals(loop: asyncio.AbstractEventLoop) -> None:
    """Keep the exit code. Closing the loop would restore the default action, which kills."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        loop.remove_signal_handler(number)
        signal.signal(number, signal.SIG_IGN)


def _stamps(files: ConfigFiles, config: AgentConfig) -> Stamps:
    return files.stamps() | file_stamps([*tls_paths(config.tls), config.encrypt_file])


class Reloads:
    """Runs configuration reloads, deferring them until the agent has started."""

    def __init__(self, notifier: Notifier) -> None:
        self._notifier = notifier
        self._agent: asyncio.Future[RunningAgent] = asyncio.get_running_loop().create_future()
        self._tasks = TaskSet()

    def ask(self) -> None:
        """Request a reload."""
        self._tasks.start(self._reload())

    def begin(self, agent: RunningAgent) -> None:
        """Record that ``agent`` has started."""
        self._agent.set_result(agent)

    async def _reload(self) -> None:
        await asyncio.wait((self._agent,))
        with suppress(RegistryError), self._notifier.reloading():  # the reload logs its error
            await self._agent.result().host.reload_config()


def _check_pid_file(config: AgentConfig) -> None:
    """Raise InvalidConfig if writing and later deleting the PID file would destroy another file."""
    if config.pid_file:
        try:
            regular_target(config.pid_file)
            require_replaceable(config.pid_file, "PID file", _is_pid)
        except Failure as error:
            raise InvalidConfig(f"pid_file: {str(error).removeprefix('Error: ')}") from error


def _is_pid(start: bytes) -> bool:
    return not start.strip(b"0123456789 \r\n\0")  # a power failure can leave zero bytes


def _write_pid(config: AgentConfig, runtime: Runtime) -> None:
    if config.pid_file:
        runtime.disk.write_atomic(Path(config.pid_file), f"{os.getpid()}\n".encode(), mode=0o644)


def _encryption(config: AgentConfig, agent: RunningAgent) -> str:
    rpc = config.tls.internal_rpc
    sides = {
        "Gossip": agent.port.keyring is not None,
        "TLS-Outgoing": rpc.verify_outgoing or rpc.verify_server_hostname,
        "TLS-Incoming": rpc.verify_incoming,
    }
    return ", ".join(f"{side}: {str(on).lower()}" for side, on in sides.items())


def banner(config: AgentConfig, agent: RunningAgent) -> list[str]:
    """The startup banner: the agent's identity and listen addresses."""
    http = ", ".join(address.text for address in agent.http_addresses) or "off"
    https = ", ".join(address.text for address in agent.https_addresses) or "off"
    dns = ", ".join(f"{host}:{port}" for host, port in agent.dns_addresses) or "off"
    grpc = (*agent.config.listeners.grpc, *agent.config.listeners.grpc_tls)
    rows = {
        "Version": f"Lictor v{__version__}",
        "Node ID": agent.node_id,
        "Node name": config.node_name,
        "Datacenter": config.datacenter,
        "Server": f"{str(config.server).lower()} (Bootstrap: {str(config.bootstrap).lower()})",
        "Data": "in memory only" if config.dev else config.data_dir,
        "HTTP": http,
        "HTTPS": https,
        "gRPC": ", ".join(address.text for address in grpc) or "off",
        "DNS": dns,
        "Encrypt": _encryption(config, agent),
    }
    return [
        *(f"{name:>14}: {value}" for name, value in rows.items()),
        "",
        phrases.LOG_FOLLOWS,
        "",
    ]


def raise_file_limit() -> None:
    """Raise the soft limit to the hard limit: each blocking query holds a descriptor."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    desired = max(soft, MACOS_OPEN_MAX) if hard == resource.RLIM_INFINITY else hard
    if soft in (hard, desired):
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (desired, hard))
    except (OSError, ValueError) as error:
        log.warning("limit of open files not raised", limit=soft, hard=hard, error=str(error))
    else:
        log.info("raised the limit of open files", was=soft, limit=desired)
