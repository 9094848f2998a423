"""``lictor run`` as a process, and small programs for it that know nothing of Lictor."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from lictor.runtime.watchdog import status_of
from support.command_lines import last_wins
from support.node_proxy import NodeProxy
from support.own_firewall import spare_firewall
from support.polling import wait_for
from support.processes import free_port, lictor_command

TIMEOUT = 90.0

SERVER = r"""
import os, pathlib, signal, socket, socketserver, sys, time
host, port, upstream = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])

def call():
    with socket.create_connection(("127.0.0.1", upstream), 60) as link:
        link.sendall(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        return link.makefile().readline().split()[1]

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        line = self.rfile.readline()
        while self.rfile.readline().strip():
            pass
        if b"/slow" in line:
            print("held", flush=True)
            for _ in range(3000):
                if pathlib.Path("release").exists():
                    break
                time.sleep(0.03)
        status = b"503" if pathlib.Path("sick").exists() else b"200"
        if line:
            self.wfile.write(
                b"HTTP/1.1 %s X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status
            )

def stop(*_):
    print("last call", call() if upstream else "", flush=True)
    os._exit(7)

signal.signal(signal.SIGTERM, stop)
signal.signal(signal.SIGINT, stop)
socketserver.TCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer((host, port), Handler).serve_forever()
"""
"""An HTTP server that calls its upstream when it is stopped, and exits with 7."""

JOB = r"""
import socket, sys
link = socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60)
link.sendall(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
print(link.makefile().readline().split()[1])
"""
"""Makes one call without a retry, and prints its status."""


def python(source, *arguments):
    return ["--", sys.executable, "-I", "-S", "-c", source, *map(str, arguments)]


def server(*, upstream=0, host="127.0.0.1", port=0):
    """The last arguments of a ``lictor run`` of ``SERVER``."""
    port = port or free_port()
    return [f"-port={port}", *python(SERVER, host, port, upstream)]


def job(upstream, port):
    return [f"-upstream={upstream}:{port}", *python(JOB, port)]


def is_alive(pid):
    return bool((status := status_of(pid)) and status.running)


class Run:
    """One ``lictor run``, in a session and a working directory of its own."""

    def __init__(self, directory, arguments, variables, *, prefix=(), stdin=subprocess.DEVNULL):
        self.directory = directory
        directory.mkdir(parents=True)
        self._mark = f"TEST_RUN={directory}".encode()
        with (directory / "out").open("wb") as out, (directory / "err").open("wb") as err:
            self.process = spare_firewall(
                subprocess.Popen,
                [*prefix, *lictor_command(), *last_wins(["run", *arguments])],
                stdin=stdin,
                stdout=out,
                stderr=err,
                cwd=directory,
                env={**os.environ, **variables, "TEST_RUN": str(directory)},
                start_new_session=True,
            )

    @property
    def output(self):
        return (self.directory / "out").read_text()

    @property
    def log(self):
        return (self.directory / "err").read_text()

    def wait(self):
        return self.process.wait(TIMEOUT)

    def until(self, what, condition):
        """The first true result of ``condition``; fails if the run ends before that."""

        def holds():
            code, result = self.process.poll(), condition()
            assert result or code is None, self.log
            return result

        return wait_for(what, holds, seconds=TIMEOUT)

    def pids(self):
        """It, and every living process that it started, also one that has detached."""
        found = []
        for path in Path("/proc").glob("[0-9]*"):
            try:
                if self._mark in (path / "environ").read_bytes().split(b"\0"):
                    found.append(int(path.name))
            except OSError:  # it has exited, or is another user's
                continue
        return found

    def until_gone(self):
        wait_for("the end of all its processes", lambda: not self.pids(), seconds=TIMEOUT)

    def close(self):
        self.process.terminate()
        try:
            self.wait()
        finally:
            self.process.kill()
            self.process.wait()


class Runs(ExitStack):
    """Starts runs with ``variables``, and ends them."""

    def __init__(self, directory, variables):
        super().__init__()
        self._directory = directory
        self._variables = variables
        self._started = []

    def start(self, *arguments, variables=(), **options):
        directory = self._directory / f"run-{len(self._started)}"
        run = Run(directory, arguments, self._variables | dict(variables), **options)
        self._started.append(run)
        self.callback(run.close)
        return run

    def logs(self):
        return "\n".join(f"--- {each.directory.name}\n{each.log}" for each in self._started)


class SiteRuns(Runs):
    """Runs at one agent of the reference site, each with only its service identity."""

    AGENT = "c0"

    def __init__(self, directory, site):
        super().__init__(directory, site.environment(name=self.AGENT))
        self._site = site
        self._api = site.api(self.AGENT, "management")

    def token(self, *names):
        identities = [{"ServiceName": each} for each in names]
        return self._site.run(self._site.grant("+".join(names), ServiceIdentities=identities))

    def service(self, name, plane, *arguments):
        """Start ``name``. ``plane`` is ``-mesh``, ``-envoy`` or ``-node-proxy``."""
        grpc = f"https://127.0.0.1:{self._site.port(f'{self.AGENT} grpc')}"
        variables = {"CONSUL_HTTP_TOKEN": self.token(name), "CONSUL_GRPC_ADDR": grpc}
        return self.start(f"-name={name}", "-tag=run", plane, *arguments, variables=variables)

    def start_node_proxy(self, *names):
        """It serves only these runs, and not the site's own sidecars."""
        site, directory = self._site, self._directory / "node-proxy"
        directory.mkdir(parents=True)
        flags = ['-filter="run" in Tags']
        proxy = NodeProxy(site.agents[self.AGENT], flags, directory, token=self.token(*names))
        self.callback(proxy.stop)
        proxy.start()

    def allow(self, source, destination):
        path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
        self._site.run(self._api.put(path, {"Action": "allow"}))
        self.callback(lambda: self._site.run(self._api.request("DELETE", path)))

    def get(self, path):
        return self._site.run(self._api.get(path))

    def in_catalog(self, name):
        return {name, f"{name}-sidecar-proxy"} & self.get("/v1/catalog/services").keys()
