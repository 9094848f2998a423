"""Hosts in network namespaces, and an operator's shell that reaches them with ``ssh`` and ``scp``.

Those two are scripts that enter a host's namespace and home directory. They and ``lictor`` run as
the user ``nobody``.
"""

import os
import shlex
import signal
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cache
from pathlib import Path

from support import programs
from support.processes import lictor_command

from .namespaces import Namespace

NOBODY = 65534


@cache
def as_nobody():
    """A command's prefix. It may read any file only if Python or dig is in a private folder."""
    plain = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    probe = [*plain, "env", *lictor_command(), "version"]
    if dig := programs.find("dig"):
        probe = [*plain, "sh", "-c", 'test -x "$0" && "$@"', dig, *lictor_command(), "version"]
    if subprocess.run(probe, capture_output=True, timeout=60, check=False).returncode == 0:
        return plain
    return [*plain, "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]


class Shell:
    """The operator's shell. Variables and functions last from one command to the next."""

    def __init__(self, root, namespace):
        self.root = root
        self.home = root / "operator"
        self._namespace = namespace
        self._started = []

    def run(self, text):
        """The exit code and the output of a command line."""
        state = self.root / "state"
        save = f"{{ export -p; declare -f; declare -p | grep '^declare -- [a-z]'; }} > {state}"
        script = f". {state}\n{text}\ncode=$?\n{save}\nexit $code"
        with tempfile.TemporaryFile("w+") as output:
            process = self._namespace(
                subprocess.Popen,
                ["bash", "-o", "pipefail", "-c", script],
                env={"PATH": f"{self.root}/bin:{os.environ['PATH']}", "PYTHONSAFEPATH": "1"},
                cwd=self.home,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
            # It is not reaped before `close`, so that the ID of its group stays ours.
            self._started.append(process)
            ended = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
            output.seek(0)
            return ended.si_status, output.read()

    def check(self, text):
        """The output of a command line that must succeed."""
        code, output = self.run(text)
        assert code == 0, f"$ {text}\n{output}"
        return output

    def close(self):
        """Kill whatever the commands have left running."""
        while self._started:
            process = self._started.pop()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@contextmanager
def hosts(addresses):
    """The :class:`Shell` on a network with a host for each name and IPv4 or IPv6 address."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lictor-hosts-")))
        root.chmod(0o755)
        operator = stack.enter_context(closing(Namespace()))
        operator.run("ip link add bridge0 type bridge")
        operator.run("ip link set bridge0 up")
        operator.run("ip address add 10.0.0.254/24 dev bridge0")
        if any(":" in each for each in addresses.values()):
            operator.run("ip address add fd00::fe/64 dev bridge0 nodad")
        for name in ("operator", *addresses):
            (root / name).mkdir(mode=0o700)
            os.chown(root / name, NOBODY, NOBODY)
        for name, address in addresses.items():
            host = stack.enter_context(closing(Namespace()))
            operator.run(f"ip link add {name}-link type veth peer name eth0 netns {host.task}")
            operator.run(f"ip link set {name}-link master bridge0 up")
            network = f"{address}/64 nodad" if ":" in address else f"{address}/24"
            host.run(f"ip address add {network} dev eth0")
            host.run("ip link set eth0 up")
            (root / f"{name}.net").symlink_to(host.path)
        _write_programs(root)
        (root / "state").touch()
        shell = stack.enter_context(closing(Shell(root, operator)))
        try:
            yield shell
        except BaseException as error:
            for log in sorted(root.glob("*/*.log")):
                error.add_note(f"{log}:\n{log.read_text()[-3000:]}")
            raise


def _write_programs(root):
    nobody = shlex.join(as_nobody())
    scripts = {
        "lictor": f'[ "$(id -u)" = {NOBODY} ] || exec {nobody} "$0" "$@"\n'
        f'exec {shlex.join(lictor_command())} "$@"',
        "ssh": f"cd {root}/$1 && host=$1 && shift && exec nsenter --net={root}/$host.net "
        f'{nobody} env -i PATH="$PATH" PYTHONSAFEPATH=1 sh -c "$*"',
        "scp": f'exec {nobody} cp -r "$2" "{root}/${{3%%:*}}/${{3#*:}}"',
    }
    if dig := programs.find("dig"):
        libraries = programs.environment(dig).get("LD_LIBRARY_PATH", "")
        scripts["dig"] = f'LD_LIBRARY_PATH={shlex.quote(libraries)} exec {shlex.quote(dig)} "$@"'
    (root / "bin").mkdir()
    (root / "bin").chmod(0o755)
    for name, script in scripts.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (root / "bin" / name).chmod(0o755)
