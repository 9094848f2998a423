"""A cluster from ``lictor init`` with default timing, on hosts behind a ``Router``. Needs root."""

import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

from support.namespaces import Namespace
from support.polling import wait_for
from support.processes import Agent, Ports, lictor_command
from support.router import Router

SERVERS, CLIENTS = ("s1", "s2", "s3"), ("c1", "c2")


class Host(Agent):
    """An agent on the usual ports in its own namespace. Requests come from that host."""

    def __init__(self, name, ip, command, directory):
        super().__init__(name, command, directory, ports=Ports(8500, 8600, 8300, 8301, 8302))
        self.ip, self.token, self.is_server = ip, "", name in SERVERS
        self.namespace = Namespace()
        self._threads = ThreadPoolExecutor(64)

    def submit(self, function, *arguments, **options):
        """The future of a call on this host: a new thread inherits its creator's namespace."""
        return self.namespace(self._threads.submit, function, *arguments, **options)

    def command_line(self):
        return [*self.command, "agent", f"-config-dir={self.directory}"]

    def launch(self):
        self.namespace(super().launch)

    def request(self, method, path, body=None, headers=None, *, timeout=120.0):
        headers = {"X-Consul-Token": self.token, **(headers or {})}
        return self.submit(super().request, method, path, body, headers, timeout=timeout).result()

    def cli(self, *arguments):
        """The output of a command of ``lictor`` that must succeed."""
        done = self.submit(
            subprocess.run,
            [*lictor_command(), *arguments],
            env={"PATH": os.environ["PATH"], "CONSUL_HTTP_TOKEN": self.token},
            capture_output=True,
            text=True,
            timeout=400,
        ).result()
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    def raft(self):
        return self.get("/v1/agent/self")["Stats"]["raft"]

    def close(self):
        self.kill()
        self._threads.shutdown(wait=False)
        self.namespace.close()


class RoutedCluster(ExitStack):
    """Three servers and ``clients``, which run while it is entered."""

    def __init__(self, directory, *, command=None, clients=CLIENTS):
        super().__init__()
        self.directory, command = directory, command or lictor_command()
        self.hosts = {
            name: self.enter_context(closing(Host(name, f"10.78.0.{n}", command, directory / name)))
            for n, name in enumerate((*SERVERS, *clients), 1)
        }
        self.servers = [self.hosts[name] for name in SERVERS]
        self.router = Router({host.ip: host.namespace for host in self.hosts.values()})
        self.callback(self.router.close)

    def __enter__(self):
        try:
            self.configure()
            for host in self.hosts.values():
                host.launch()
            self.finish()
            self.settle()
        except BaseException as error:
            error.add_note(self.logs())
            self.close()
            raise
        return self

    def configure(self):
        hosts = self.hosts.values()
        flags = [f"-{'server' if it.is_server else 'client'}={it.name}={it.ip}" for it in hosts]
        self.servers[0].cli("init", self.directory, *flags)
        variables = (self.directory / "operator.env").read_text()
        for host in hosts:
            host.token = re.search(r"CONSUL_HTTP_TOKEN=(\S+)", variables)[1]

    def finish(self):
        self.servers[0].cli("init", "-finish", "-timeout=120s", self.directory)

    def settle(self):
        """Wait until all servers vote, and every host is healthy and reaches the leader."""

        def is_ready(host):
            host.check_running()
            with suppress(OSError, AssertionError):  # it is starting, or has no leader
                checks = host.get("/v1/health/state/passing?consistent")
                alive = {each["Node"] for each in checks if each["CheckID"] == "serfHealth"}
                peers = host.get("/v1/operator/raft/configuration")["Servers"]
                return (
                    alive == set(self.hosts)
                    and sum(each["Voter"] for each in peers) == len(SERVERS)
                    and all(each["Status"] == 1 for each in host.get("/v1/agent/members"))
                )

        hosts = self.hosts.values()
        wait_for("a healthy cluster", lambda: all(map(is_ready, hosts)), seconds=120, interval=0.5)

    def roles(self):
        """The leader, and then the followers."""

        def find():
            return next((each for each in self.servers if each.raft()["state"] == "Leader"), None)

        leader = wait_for("a leader", find, interval=0.2)
        return leader, *(each for each in self.servers if each is not leader)

    def logs(self):
        return "\n".join(host.log(lines=15) for host in self.hosts.values())
