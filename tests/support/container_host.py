"""A host with containers and their proxy, but no engine. All of it is in namespaces made for it.

A container is a network namespace with a sleeping process. The test's threads are its programs.
"""

import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import msgspec
import psutil

from lictor import __version__
from lictor.connect.units import control
from lictor.connect.units.model import Table
from lictor.sync.docker.containers import Config, Listing
from lictor.sync.docker.containers import Container as Entry
from lictor.sync.docker.mesh_plan import Plan
from lictor.sync.docker.options import Options

from . import processes
from .namespaces import Namespace
from .polling import wait_for

NAME_SERVER = "127.0.0.11"
RENEWAL = 0.5
EXPOSE = """
mount --rbind {path} {spare} && mount -t tmpfs -o mode=755 none {ancestor} &&
mkdir -p {path} && mount --move {spare} {path} &&
"""
"""Lets other users read ``path``, in a mount namespace, although they cannot enter its ancestor."""


def with_readable_files(folder):
    """The start of a command in whose own mounts the proxy's user can read Python and Lictor."""
    script = ""
    for path in {processes.REPOSITORY, Path(sys.base_prefix)}:
        if closed := [each for each in path.parents if not each.stat().st_mode & 0o001]:
            paths = {"path": path, "ancestor": closed[-1], "spare": tempfile.mkdtemp(dir=folder)}
            script += EXPOSE.format(**{key: shlex.quote(str(it)) for key, it in paths.items()})
    return ["unshare", "--mount", "sh", "-c", f'{script} exec "$@"', "sh"]


class Container:
    """``labels`` lack their prefix. It is in no network, and the sync does not list it yet."""

    def __init__(self, host, name, labels, ports):
        self.name, self.labels, self.ports = name, labels, ports
        self.id = name.encode().hex().ljust(64, "0")
        self.addresses = {}
        self._host, self._stack = host, ExitStack()
        self.inside = self._stack.enter_context(closing(Namespace()))
        script = f"mount --bind {host.resolv_conf} /etc/resolv.conf && echo && exec sleep 600"
        command = ["unshare", "--mount", "sh", "-c", script]
        self.process = self.inside(subprocess.Popen, command, stdout=subprocess.PIPE)
        self._stack.enter_context(self.process)
        self._stack.callback(self.process.kill)
        self.process.stdout.readline()

    def join(self, network, number):
        """Attach it to the bridge of ``network``, at the address that ends with ``number``."""
        host, veth = self._host, f"veth{next(self._host.links):07x}"
        address = self.addresses[network] = f"10.99.{network}.{number}"
        host.outside.run(f"ip link add {veth} type veth peer eth{network} netns {self.process.pid}")
        self._stack.callback(host.outside.run, f"ip link delete {veth}")
        host.outside.run(f"ip link set {veth} master br{network} up")
        self.inside.run(f"ip address add {address}/24 dev eth{network}")
        self.inside.run(f"ip link set eth{network} up")
        if len(self.addresses) == 1:
            self.inside.run(f"ip route add default via 10.99.{network}.1")
        return self

    @property
    def address(self):
        return next(iter(self.addresses.values()))

    def serve(self, port, handle, host=""):
        """Call ``handle`` in a thread with each connection to ``port``."""
        server = self.inside(socket.create_server, (host, port), backlog=1024)
        self._stack.enter_context(server)
        self._stack.callback(server.shutdown, socket.SHUT_RDWR)

        def run(accepted):
            with accepted, suppress(OSError):
                handle(accepted)

        def accept():
            with suppress(OSError):
                while True:
                    threading.Thread(target=run, args=[server.accept()[0]], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return self

    def dial(self, host, port, timeout=30):
        link = self.inside(socket.socket)
        try:
            link.settimeout(timeout)
            link.connect((host, port))
        except OSError:
            link.close()
            raise
        return link

    def entry(self):
        """What the engine would list."""
        networks = {
            str(network): {"NetworkID": str(network), "IPAddress": address, "IPPrefixLen": 24}
            | {"Gateway": f"10.99.{network}.1", "EndpointID": str(self.process.pid)}
            for network, address in self.addresses.items()
        }
        labels = {f"lictor.{key}": value for key, value in self.labels.items()}
        fields = {"Id": self.id, "State": "running", "Names": [f"/{self.name}"], "Labels": labels}
        fields |= {"HostConfig": {"NetworkMode": "1"}, "NetworkSettings": {"Networks": networks}}
        return msgspec.convert(fields, Entry)

    def close(self):
        self._stack.close()


class ContainerHost:
    """An agent, two bridges, the proxy's parent, and a thread in place of the sync."""

    def __init__(self, *, with_envoy=False):
        self.links, self.listed, self.status = count(1), [], control.Status()
        self.syncing = threading.Event()
        self._table, self._lock, self._stack = Table(), threading.Lock(), ExitStack()
        self.parent = None
        try:
            self._start(self._stack, with_envoy)
        except BaseException:
            self.close()
            raise

    def _start(self, stack, with_envoy):
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        self.folder.chmod(0o755)  # the proxy's user must reach the agent's socket
        self.resolv_conf = self.folder / "resolv.conf"
        self.resolv_conf.write_text(f"nameserver {NAME_SERVER}\n")
        self.outside = stack.enter_context(closing(Namespace()))
        for network in (1, 2):
            self.outside.run(f"ip link add br{network} up type bridge")
            self.outside.run(f"ip address add 10.99.{network}.1/24 dev br{network}")
        variable = f"LICTOR_CONTROL_SOCKET={self.folder}/socket"
        flags = ["-hcl=connect { enabled = true }", '-hcl=default_intention_policy = "allow"']
        flags += [f"-grpc-port={processes.free_port()}"] if with_envoy else []
        command = ["env", variable, *processes.lictor_command()]
        self.agent = processes.Agent("host", command, self.folder / "agent", flags)
        self.agent.start()
        stack.callback(self.agent.kill)
        stack.callback(self.stop_parent)
        self.start_parent()
        stop = threading.Event()
        thread = threading.Thread(target=self._keep_syncing, args=[stop])
        self.syncing.set()
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        wait_for("the parent", self.sync)

    def start_parent(self):
        self.parent = self.parent_process("data")

    def parent_process(self, data_dir):
        program = sys.executable, "-P", "-m", control.PARENT_MODULE, self.folder / data_dir
        command = [*with_readable_files(self.folder), *program]
        with (self.folder / "parent.log").open("ab") as log:
            return self.outside(subprocess.Popen, command, stdout=log, stderr=log)

    def stop_parent(self, number=signal.SIGTERM):
        if self.parent is not None:
            self.parent.send_signal(number)
            self.parent.wait(30)

    def children(self):
        """The processes below the parent."""
        return psutil.Process(self.parent.pid).children(recursive=True)

    def log(self):
        return (self.folder / "parent.log").read_text()

    def create(self, name, labels=(), ports=(80,)):
        container = Container(self, name, dict(labels), ports)
        self._stack.callback(self.remove, container)
        return container

    def announce(self, *containers):
        """List ``containers``, as the engine does once they run."""
        self.listed = [*self.listed, *containers]
        self.sync()

    def remove(self, container):
        self.listed = [each for each in self.listed if each is not container]
        container.close()

    def until_serving(self):
        labelled = {each.id for each in self.listed if "mesh" in each.labels}
        wait_for("the proxy", lambda: self.sync() and labelled <= self.status.serving)

    def sync(self):
        """Tell the parent what is listed, and return whether it has answered."""
        with self._lock:
            listed = self.listed
            exposed = {each.id: {f"{port}/tcp": {} for port in each.ports} for each in listed}
            listing = Listing(
                containers=[each.entry() for each in listed],
                configs={id_: Config(exposed_ports=ports) for id_, ports in exposed.items()},
                stopping=set(),
                errors={},
                pids={each.id: each.process.pid for each in listed},
            )
            plan = Plan(listing, {"": {}}, Options(mesh=True), self._table, set())
            self._table, replace = plan.table, msgspec.structs.replace
            units = plan.placed_units("test")
            desired = control.Desired(
                version=__version__,
                owner="test",
                agent_socket=f"{self.folder}/socket.http",
                units=tuple(replace(it, process=replace(it.process, cgroup="")) for it in units),
                table=plan.table,
                outside=tuple(replace(it, cgroup="") for it in plan.processes(plan.outside)),
            )
            try:
                self.status = self.exchange(desired)
            except OSError:
                return False
            return True

    def exchange(self, desired):
        return control.exchange(self.folder / "data", desired)

    def _keep_syncing(self, stop):
        while not stop.wait(RENEWAL):
            if self.syncing.is_set():
                self.sync()

    def close(self):
        self._stack.close()
