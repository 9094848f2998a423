"""The reference site as real processes on loopback."""

import asyncio
import json
import shlex
import threading
import time
from collections import defaultdict
from contextlib import ExitStack
from http.client import HTTPException
from http.server import ThreadingHTTPServer
from random import SystemRandom

from lictor.runtime.system import SystemNetwork
from support import processes
from support.envoy import Envoy, Reflect, get
from support.network_client import fetch
from support.process_cluster import ProcessCluster, raft_timing
from support.sidecars import Sidecar

from . import layout, ordinary
from .base import Site, write_private

LOOPBACK = "127.0.0.1"


class Application(Reflect):
    """Answers with the path and headers that it got, or with the response of its upstream."""

    def do_GET(self):  # noqa: N802
        if self.path == ordinary.SLOW_PATH:  # its caller does not wait for so long
            time.sleep(ordinary.SLOW)
            self.close_connection = True
            self.send_response(204)
            self.end_headers()
            return
        if not self.server.upstream:
            super().do_GET()
            return
        try:
            response = get(self.server.upstream, self.path)
        except (OSError, HTTPException) as error:
            response = processes.Response(502, {}, str(error).encode())
        self.send_response(response.status)
        self.send_header("Content-Length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body)


class ProcessSite(Site):
    """Agents, sidecars and the gateway on free ports, with their files in ``directory``.

    Entering it as a context manager builds it. ``commands`` replaces the executable of the agents
    that it names; to upgrade one, set ``agents[name].command`` and restart it. Such a site does
    not manage its hosts, which earlier releases cannot. Nor must one with certificates of its own.

    With ``workloads=False`` the two teams' services are only registered: their applications, their
    proxies, the gateway and the load do not start.

    Proxies reach their agents over HTTPS and gRPC with TLS. :meth:`api` uses the plain HTTP port.
    """

    def __init__(self, directory, *, commands=None, managed=True, workloads=True, **names):
        super().__init__(SystemNetwork(), SystemRandom(), managed=managed and not commands, **names)
        self.directory = directory
        cluster = ProcessCluster(directory, len(self.servers), clients=len(self.clients))
        self.agents = dict(zip(self.names, cluster.agents, strict=True))
        """The ``processes.Agent`` of each agent, to stop or pause it, or read its log."""
        self.proxies = {}
        """The ``Sidecar`` or ``Envoy`` of each workload, and of the gateway."""
        for name, command in (commands or {}).items():
            self.agents[name].command = command
        self.has_workloads = workloads
        self.ordinary = layout.ORDINARY if workloads else ()
        self._ports = defaultdict(processes.free_port)
        self._loop = asyncio.new_event_loop()
        self._cleanup = ExitStack()
        self._cleanup.enter_context(cluster)

    def __enter__(self):
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        thread.start()
        self._cleanup.callback(self._loop.close)
        self._cleanup.callback(thread.join)
        self._cleanup.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        try:
            self.run(self.build())
        except BaseException as error:
            error.add_note(self.logs())
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        with self._cleanup:
            self.run(self._cancel_tasks())

    async def _cancel_tasks(self):
        try:
            await self.load.stop()
        finally:
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

    def run(self, work):
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()  # if the wait was interrupted

    def logs(self):
        """The last lines of every process."""
        return "\n".join(each.log() for each in (self.agents | self.proxies).values())

    @property
    def ca_file(self):
        return self.directory / self.servers[0] / "ca.pem"

    def https_url(self, name):
        return f"https://{LOOPBACK}:{self.port(f'{name} https')}"

    def environment(self, holder="operator", name=layout.CLIENTS[0]):
        """The variables with which a command reaches an agent over HTTPS as ``holder``."""
        return {
            "CONSUL_HTTP_ADDR": self.https_url(name),
            "CONSUL_CACERT": str(self.ca_file),
            "CONSUL_HTTP_TOKEN": self.tokens[holder],
        }

    def write_environment(self, holder):
        """Write :meth:`environment` to a file for a shell's ``source``, and return its path."""
        variables = self.environment(holder).items()
        path = self.directory / f"{holder}.env"
        write_private(
            path, "".join(f"export {k}={shlex.quote(v)}\n" for k, v in variables).encode()
        )
        return path

    def address(self, name, listener="http"):
        return LOOPBACK, getattr(self.agents[name].ports, listener)

    def port(self, listener):
        return self._ports[listener]

    async def launch(self, name):
        agent = self.agents[name]
        settings = self.write_certificates(name, agent.directory)
        settings["ports.https"] = self.port(f"{name} https")
        if name in self.clients:
            settings["ports.grpc_tls"] = self.port(f"{name} grpc")
        settings |= self.settings(name)
        config_file = agent.directory / "agent.json"
        write_private(config_file, json.dumps(nested(settings), indent=2).encode())
        agent.arguments = [
            f"-config-file={config_file}",
            processes.METRICS,
            *raft_timing(len(self.servers)),
            # These replace the defaults of `processes.Agent`, which would override the file.
            f"-bootstrap-expect={settings.get('bootstrap_expect', 0)}",
            f"-log-level={settings.get('log_level', 'info')}",
        ]
        agent.launch()

    def kill(self, name):
        self.agents[name].kill()

    async def _is_serving(self, name):
        self.agents[name].check_running()
        return await super()._is_serving(name)

    async def start_workloads(self):
        for each in layout.WORKLOADS:
            server = ThreadingHTTPServer((LOOPBACK, self.port(each.name)), Application)
            server.upstream = each.upstream and self.port(f"{each.name} upstream")
            threading.Thread(target=server.serve_forever, args=(0.2,), daemon=True).start()
            self._cleanup.callback(server.server_close)
            self._cleanup.callback(server.shutdown)
        for each in self.ordinary:
            handler = ordinary.SpeaksFirst if each.speaks_first else Reflect
            self._cleanup.enter_context(ordinary.serving(handler, each.name, self.port(each.name)))
        for each in (*layout.WORKLOADS, *self.ordinary):
            flag = f"-sidecar-for={each.name}"
            self._start_proxy(each.name, each.agent, flag, is_envoy=each.has_envoy)
        flags = ("-gateway=api", f"-proxy-id={layout.GATEWAY}", f"-service={layout.GATEWAY}")
        self._start_proxy(layout.GATEWAY, layout.GATEWAY_AGENT, *flags, is_envoy=True)
        for proxy in self.proxies.values():
            await asyncio.to_thread(proxy.start)

    def _start_proxy(self, service, name, *flags, is_envoy):
        directory = self.directory / service
        directory.mkdir()
        proxy = self.new_proxy(name, self.tokens[service], directory, *flags, is_envoy=is_envoy)
        self._cleanup.callback(proxy.kill if is_envoy else proxy.stop)
        self.proxies[service] = proxy.launch()

    def new_proxy(self, name, token, directory, *flags, is_envoy):
        """A proxy that reaches the agent ``name`` over TLS; the caller starts and ends it."""
        flags = [*flags, f"-http-addr={self.https_url(name)}", f"-ca-file={self.ca_file}"]
        if not is_envoy:
            return Sidecar(self.agents[name], flags, directory, token=token)
        grpc = f"https://{LOOPBACK}:{self.port(f'{name} grpc')}"
        flags += [f"-grpc-addr={grpc}", f"-grpc-ca-file={self.ca_file}"]
        return Envoy(self.agents[name], flags, directory, token=token)

    def add_agent(self, agent):
        """Let the site start and end a further agent, whose settings are in ``overrides``."""
        self.agents[agent.name] = agent
        self._cleanup.callback(agent.kill)

    async def through_gateway(self, team, path="/"):
        """The response to a GET for the team's host name."""
        address = (LOOPBACK, self.port(layout.GATEWAY))
        return await fetch(self.network, address, "GET", path, headers={"Host": f"{team}.test"})

    async def visit(self, team):
        return (await self.through_gateway(team)).status == 200


def nested(settings):
    """Settings with dotted names, as the objects of a configuration file."""
    root = {}
    for name, value in settings.items():
        *sections, key = name.split(".")
        section = root
        for each in sections:
            section = section.setdefault(each, {})
        section[key] = value
    return root
