"""The parent of an Envoy, which monitors it, and drains it on SIGTERM.

A sidecar that has a process anyway runs it in a thread (``thread.py``). Otherwise it is a script
without ``site``, which imports little, since it lives as long as Envoy does::

    envoy_parent.py DRAIN_TIMEOUT sidecar|gateway ADMIN_ADDRESS_FILE ENVOY [ARGUMENT ...]
"""

import fcntl
import json
import os
import select
import signal
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from time import monotonic  # noqa: TID251 - a script without a Runtime
from typing import Any, BinaryIO

STOPPING = frozenset({signal.SIGTERM, signal.SIGINT})
FORWARDED = frozenset({signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2})
LEAVE, RETURN = signal.SIGURG, signal.SIGCONT
"""From ``lictor run``: the program is about to stop, or starts again. Neither kills by default."""
HANDLED = STOPPING | FORWARDED | {LEAVE, RETURN, signal.SIGCHLD, signal.SIGALRM}
MONITOR_VARIABLE = "LICTOR_ENVOY_MONITOR"
"""JSON: a list with the directory of the package ``lictor``, and the settings of the monitor."""
FILES_VARIABLE = "LICTOR_ENVOY_FILES"
"""JSON: the descriptors of empty files, from a process that will be Envoy's parent itself."""
MONITOR_INTERVAL = 0.5
POLL_INTERVAL = 0.05
QUIET_TIME = 1.0
"""Seconds that idle HTTP connections get. Envoy closes one only with its next response."""
ADMIN_TIMEOUT = 1.0
EXIT_TIMEOUT = 5.0
"""Seconds between SIGTERM and SIGKILL to Envoy."""
GAUGES = "/stats?type=Gauges&filter=downstream_(cx_active|rq_active|cx_tx_bytes_buffered)$"
EXPORTS = "/stats?type=Gauges&filter=otlp_collector.upstream_rq_(pending_)?active$"
"""The exports of spans that are under way. Only an Envoy with ``Tracing`` has these gauges."""
EXPORT_DELAY = 1.2
"""Seconds within which Envoy begins to export a span: its flush interval, and a margin."""
EXPORT_TIMEOUT = 3.0


def option(arguments: list[str], name: str) -> str:
    """The value of Envoy's option ``name``; empty if it is not given."""
    words = [word for each in arguments for word in each.split(" ", 1)]  # Envoy takes "--a b" too
    return words[words.index(name) + 1] if name in words[:-1] else ""


def open_work(stats: str) -> tuple[int, bool] | None:
    """The number of open connections, and whether any is in use, from the text of ``GAUGES``.

    None if the operator's ``stats_matcher`` hides the gauges.
    """
    gauges = {n: int(value) for n, _, value in (x.rpartition(": ") for x in stats.splitlines())}

    def total(prefix: str, suffix: str) -> int:
        return sum(
            value
            for name, value in gauges.items()
            if name.startswith(prefix)
            and name.endswith(suffix)
            and not name.startswith(f"{prefix}admin.")
            and ".worker_" not in name
        )

    if not {"listener.admin.downstream_cx_active", "http.admin.downstream_rq_active"} <= {*gauges}:
        return None
    connections = total("listener.", "cx_active")
    not_http = connections > total("http.", "cx_active")
    return connections, not_http or total("http.", "rq_active") + total("http.", "buffered") > 0


def read_body(response: BinaryIO) -> bytes:
    """The body of a 200 response. Raises OSError or ValueError. ``http.client`` takes 4 MB."""
    if (status := response.readline()).split()[1:2] != [b"200"]:
        raise OSError(f"the response begins with {status!r}")
    fields = dict(line.lower().split(b":", 1) for line in iter(response.readline, b"\r\n"))
    if b"content-length" in fields:
        return response.read(int(fields[b"content-length"]))
    chunks = []
    while size := int(response.readline(), 16):
        chunks.append(response.read(size + 2)[:-2])
    return b"".join(chunks)


def next_signal(seconds: float) -> int:
    """The next signal to this process. SIGALRM comes after ``seconds``, unless they are 0."""
    signal.setitimer(signal.ITIMER_REAL, seconds)
    return signal.sigwait(HANDLED)


class Envoy:
    """The child process."""

    def __init__(self, command: list[str], address_file: str, variables: Mapping[str, str]) -> None:
        self._address_file = address_file
        self._address = ""
        self._epoch = option(command, "--restart-epoch") or "0"
        self.exit_code: int | None = None
        self.is_leaving = False
        self._command, self._variables = command, variables
        self.receive: Callable[[float], int] = next_signal
        self.prepare: Callable[[], None] = lambda: None
        """Runs in each new child."""
        self.on_start: Callable[[int], None] = lambda _: None
        """Gets the pid of each new child."""

    def start(self) -> None:
        """Start it. The kernel kills it when this process ends."""
        lifeline, self._lifeline = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            _become(self._command, self._variables, lifeline, self.prepare)
        self.on_start(self.pid)
        with suppress(OSError):  # the child was faster
            os.setpgid(self.pid, 0)
        os.close(lifeline)

    def close(self) -> None:
        """Kill what is left of its process group, and wait for its end."""
        if self.exit_code is None:
            os.killpg(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
        os.close(self._lifeline)

    def restart(self) -> None:
        """Kill it, and start another."""
        self.close()
        self._address = ""
        self.start()

    def has_connections(self) -> bool:
        """Whether a connection to one of its listeners may be open. Raises OSError."""
        work = open_work(self.admin("GET", GAUGES))
        return work is None or work[0] > 0

    def send(self, number: int) -> None:
        """Send it a signal, unless it has exited."""
        if self.exit_code is None:
            os.kill(self.pid, number)

    def wait(self, seconds: float = 0) -> bool:
        """Forward signals for ``seconds``, or without limit for 0.

        Returns False early if Envoy has exited, or a signal asks to stop.
        """
        until = monotonic() + seconds
        while self.exit_code is None:
            number = self.receive(max(until - monotonic(), 1e-3) if seconds else 0)
            if number in STOPPING:
                break
            if number in FORWARDED:
                self.send(number)
            elif number in {LEAVE, RETURN}:
                self.is_leaving = number == LEAVE
            elif number == signal.SIGCHLD:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.exit_code = os.waitstatus_to_exitcode(status) if pid else None
            elif seconds and monotonic() >= until:
                return True
        return False

    def admin(self, method: str, target: str) -> str:
        """The body of a response of its admin API. Raises OSError."""
        if not self._address:
            with open(self._address_file) as file:  # noqa: PTH123 - pathlib is large
                file.seek(0)
                self._address = file.read().strip()
        if not self._address:
            raise ConnectionRefusedError("it has not started")
        head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nX-Lictor-Parent: 1\r\n"
        with _connect(self._address) as connection:
            connection.sendall(f"{head}Content-Length: 0\r\n\r\n".encode())
            try:
                with connection.makefile("rb") as response:
                    return read_body(response).decode(errors="replace")
            except ValueError as error:
                raise OSError(f"{method} {target}: the response is incomplete") from error

    def stop_accepting(self, *, gateway: bool) -> bool:
        """Close its listeners; False if it serves nothing. Raises OSError.

        A sidecar keeps its outbound listeners, which the open requests may need.
        """
        info = json.loads(self.admin("GET", "/server_info"))
        if str(info["command_line_options"]["restart_epoch"]) != self._epoch:
            return False  # after a hot restart, the admin address is its successor's
        if info["state"] not in {"LIVE", "DRAINING"}:
            return False
        self.admin("POST", "/drain_listeners" if gateway else "/drain_listeners?inboundonly")
        self.admin("POST", "/healthcheck/fail")  # each response then ends its connection
        return True


def _connect(address: str) -> socket.socket:
    """Connect to the admin API at a socket's path, or at ``host:port``. Raises OSError."""
    if not address.startswith("/"):
        host, _, port = address.rpartition(":")
        host = {"0.0.0.0": "127.0.0.1", "[::]": "::1"}.get(host, host.strip("[]"))  # noqa: S104
        return socket.create_connection((host, int(port or 0)), ADMIN_TIMEOUT)
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(ADMIN_TIMEOUT)
        connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection


def _become(
    command: list[str], variables: Mapping[str, str], lifeline: int, prepare: Callable[[], None]
) -> None:
    """Execute Envoy, in a process group of its own so that Ctrl-C reaches only the parent."""
    try:
        os.setpgid(0, 0)
        prepare()
        if hasattr(fcntl, "F_SETSIG"):
            # The kernel kills the group when the parent's end of the pipe closes. Unlike
            # PR_SET_PDEATHSIG, this holds for a binary with capabilities and behind a wrapper.
            fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
            os.set_inheritable(lifeline, True)  # noqa: FBT003
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # it logs from the background
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.execve(command[0], command, variables)  # noqa: S606
    except OSError as error:
        _log(f"Cannot start Envoy: {error.strerror}")
    finally:
        os._exit(1)


def monitor(envoy: Envoy, settings: list[Any]) -> None:
    """Return once Envoy has exited, or a signal asks to stop."""
    from lictor.connect.envoy.monitor import Monitor, Settings

    running = Monitor(Settings(*settings), envoy, _log)
    while envoy.wait(MONITOR_INTERVAL):
        running.step(monotonic())


def drain(envoy: Envoy, timeout: float, *, gateway: bool) -> None:
    """Return once the open work is done, ``timeout`` has passed, or another signal says stop."""
    deadline = monotonic() + timeout
    accepting, previous, quiet_since = True, None, 0.0
    while (now := monotonic()) < deadline:
        work = None
        try:
            if accepting and not envoy.stop_accepting(gateway=gateway):
                return
            accepting = False
            work = open_work(envoy.admin("GET", GAUGES))
        except TimeoutError:
            _log("Envoy's admin API is slow to answer")
        except OSError as error:
            _log(f"Cannot drain Envoy: {error}")
            return
        if work is None or work[1] or work != previous:
            previous, quiet_since = work, now
        elif not work[0] or now - quiet_since >= QUIET_TIME:
            wait_for_spans(envoy, min(deadline, now + EXPORT_TIMEOUT))
            return
        if not envoy.wait(POLL_INTERVAL):
            return
    _log("The drain timeout has passed; closing the remaining connections")


def wait_for_spans(envoy: Envoy, deadline: float) -> None:
    """Let Envoy export the spans of its last requests, which it would discard when it exits."""
    due = monotonic() + EXPORT_DELAY
    try:
        while (now := monotonic()) < deadline and (gauges := envoy.admin("GET", EXPORTS)):
            is_idle = all(line.endswith(": 0") for line in gauges.splitlines())
            if (is_idle and now >= due) or not envoy.wait(POLL_INTERVAL):
                return
    except OSError as error:
        _log(f"Cannot wait for Envoy's last spans: {error}")


def _log(text: str) -> None:
    try:
        if select.select([], [2], [], ADMIN_TIMEOUT)[1]:  # a stopped reader must not hold us up
            os.write(2, f"==> {text}\n".encode())
    except OSError:
        return  # Ctrl-C also ends the reader of a pipe, and the drain must go on


def supervise(envoy: Envoy, settings: list[Any], timeout: float, *, gateway: bool) -> int:
    """Run Envoy until it exits; return its exit code, negative for a signal."""
    if settings:
        monitor(envoy, settings)
    else:
        envoy.wait()
    asked = envoy.exit_code is None
    if asked:
        _log(f"Draining Envoy for up to {timeout:g}s")
        drain(envoy, timeout, gateway=gateway)
        envoy.send(signal.SIGTERM)
        envoy.wait(EXIT_TIMEOUT)
    while envoy.exit_code is None:
        envoy.send(signal.SIGKILL)
        envoy.wait()
    is_early = asked and envoy.exit_code == -signal.SIGTERM  # before it had installed its handler
    return 0 if is_early else envoy.exit_code


def main(timeout: str, role: str, address_file: str, *command: str) -> int:
    """Run Envoy until it exits, and exit as it did."""
    signal.pthread_sigmask(signal.SIG_SETMASK, HANDLED)
    signal.signal(signal.SIGCHLD, lambda *_: None)  # some systems discard it without a handler
    packages, settings = json.loads(os.environ.pop(MONITOR_VARIABLE, "[[], []]"))
    sys.path += packages
    envoy = Envoy(list(command), address_file, os.environ)
    envoy.start()
    if (code := supervise(envoy, settings, float(timeout), gateway=role == "gateway")) >= 0:
        return code
    number = -code
    if number != signal.SIGKILL:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    import resource

    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # keep Envoy's core file
    signal.raise_signal(number)
    return 128 + number  # process 1 survives its own signals


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
