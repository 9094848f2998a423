"""Hosts that boot systemd under systemd-nspawn, on a bridge that leads nowhere else.

A host's disk is an overlay on a cached root of Debian. The bridge and the mounts are in namespaces
that end with the hosts, so several networks can run side by side, with the same addresses.
"""

import os
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from contextlib import ExitStack, closing
from pathlib import Path

from support.namespaces import Namespace
from support.polling import wait_for

from . import debian

HERE = Path(__file__).parent
SECONDS = 400
"""The limit for one command or boot, on a busy machine."""
LINKS = {
    "resolv.conf": "/run/systemd/resolve/stub-resolv.conf",
    **{
        f"systemd/system/{target}.target.wants/{unit}": f"/lib/systemd/system/{unit}"
        for target, unit in [
            ("multi-user", "systemd-networkd.service"),
            ("multi-user", "systemd-resolved.service"),
            ("network-online", "systemd-networkd-wait-online.service"),
        ]
    },
    "systemd/system/timers.target": "/dev/null",  # such as apt's daily download
}


def announce(step):
    """Print a step with the time, as the saved journals and the requests' IDs have it."""
    print(f"{time.time():.1f} {step}", flush=True)


def own_cgroup():
    mounts = subprocess.check_output(["findmnt", "-nl", "-t", "cgroup2", "-o", "TARGET"], text=True)
    path = Path("/proc/self/cgroup").read_text().partition("0::/")[2].strip()
    return Path(mounts.splitlines()[0], path)


class Host:
    def __init__(self, network, name, address):
        self.network, self.name, self.address = network, name, address
        self.folder = network.folder / name

    def attempt(self, command, **options):
        """Run a shell command as root. The result's ``stdout`` has both outputs."""
        return self.network.attempt(shlex.join(["ssh", self.name, command]), **options)

    def run(self, command, **options):
        """The output of a shell command that must succeed."""
        result = self.attempt(command, **options)
        assert result.returncode == 0, f"{self.name}: {command}\n{result.stdout}"
        return result.stdout.strip()

    def until(self, command):
        wait_for(
            f"{self.name}: {command}",
            lambda: self.attempt(command).returncode == 0,
            seconds=SECONDS,
            interval=0.5,
        )

    def write(self, path, text):
        self.run(f"cat > {path}", input=text)

    def copy(self, file, folder="."):
        with file.open("rb") as content:
            self.run(f"cat > {folder}/{file.name}", stdin=content, input=None)

    def wait_until_booted(self):
        self.until("systemctl is-system-running | grep -Eq 'running|degraded'")
        assert not (failed := self.run("systemctl --failed --no-legend")), f"{self.name}: {failed}"

    def reboot(self, downtime=0):
        """A container is back within a second; ``downtime`` adds a real machine's seconds."""
        self.shut_down(downtime)
        self.wait_until_booted()

    def shut_down(self, downtime=0):
        """The first half of a reboot: the host boots again by itself."""
        (self.folder / "downtime").write_text(str(downtime))
        # From outside: a shutdown stops all processes, and nsenter then stops itself for good.
        init = (self.folder / "cgroup/payload/init.scope/cgroup.procs").read_text().split()[0]
        os.kill(int(init), signal.SIGRTMIN + 5)  # systemd(1): start reboot.target
        wait_for("the shutdown", lambda: not Path("/proc", init).exists(), seconds=SECONDS)

    def prepare_disk(self):
        for name in ("root", "work", "disk/etc/systemd/network"):
            (self.folder / name).mkdir(parents=True)
        etc = self.folder / "disk/etc"
        (etc / "hostname").write_text(f"{self.name}\n")
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        (etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (etc / "systemd/network/10-host0.network").write_text(
            f"[Match]\nName=host0\n[Network]\nAddress={self.address}/24\nLinkLocalAddressing=no\n"
        )
        for name, target in LINKS.items():
            (etc / name).parent.mkdir(parents=True, exist_ok=True)
            (etc / name).symlink_to(target)


class Network(ExitStack):
    """Hosts at 10.0.0.1 and up. ``namespace`` reaches them, from 10.0.0.254."""

    def __enter__(self):
        self.hosts = {}
        self.namespace = self.enter_context(closing(Namespace()))
        self.namespace.run("ip link add name hosts up address 02:00:00:00:00:fe type bridge")
        self.namespace.run("ip address add 10.0.0.254/24 dev hosts")
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="lictor-hosts-")))
        (self.folder / "bin").mkdir()
        shutil.copy(HERE / "ssh.sh", self.folder / "bin/ssh")
        return self

    def attempt(self, command, **options):
        """Run a shell command on the operator's machine, whose ``ssh`` leads to the hosts."""
        return subprocess.run(
            ["nsenter", f"--net={self.namespace.path}", "bash", "-o", "pipefail", "-c", command],
            env={"PATH": f"{self.folder}/bin:{os.defpath}"},
            cwd=self.folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            **{"input": "", "timeout": SECONDS} | options,
        )

    def boot(self, name, version=12, packages=(), flags=()):
        """A new host with that version of Debian, at the next address. ``flags`` are nspawn's."""
        root = debian.root_with(version, *packages) if packages else debian.root_of(version)
        host = self.hosts[name] = Host(self, name, f"10.0.0.{len(self.hosts) + 1}")
        host.prepare_disk()
        cgroup = own_cgroup() / f"{self.folder.name}-{name}"
        cgroup.mkdir()
        (host.folder / "cgroup").symlink_to(cgroup)
        enter = 'echo $$ > cgroup/cgroup.procs && exec unshare --cgroup -pf --mount-proc "$0" "$@"'
        with (host.folder / "console.log").open("w") as console:
            process = self.namespace(
                subprocess.Popen,
                ["sh", "-c", enter, HERE / "boot.sh", name, root, *flags],
                cwd=host.folder,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                process_group=0,
            )
        self.callback(switch_off, process, cgroup)
        wait_for(name, lambda: process.poll() is not None or host.attempt("true").returncode == 0)
        assert process.poll() is None, (host.folder / "console.log").read_text()
        host.wait_until_booted()
        return host


def switch_off(process, cgroup):
    """End the processes of one host, and remove the cgroup that was made for it."""
    process.kill()
    process.wait()
    (cgroup / "cgroup.kill").write_text("1")
    wait_for("an empty cgroup", lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
    for folder, _, _ in os.walk(cgroup, topdown=False):
        Path(folder).rmdir()
