"""What tests need beyond the virtual environment, and what happens where it is missing.

A test declares each need with a marker, such as ``@pytest.mark.needs_consul``; some fixtures imply
one. If the requirement is not met, the test is skipped with the remedy as the reason, and
``make test-long`` ends with a count for each reason. With ``LICTOR_REQUIRE_PROGRAMS=1``, which
``.ci/run`` sets, a missing program fails the test instead. ``-m needs_consul`` selects a group.
"""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest

from support import machines, processes, programs, releases

from .envoy import HAS_ENVOY, oldest_envoy
from .namespaces import Namespace

GET_PEERS = "run tests/acceptance/get_peers.sh"
PACKAGE_PYTHON = processes.REPOSITORY / ".bench/venv/bin/python"
"""The optimized interpreter that the package ships. Published figures are measured on it."""


@dataclass(frozen=True)
class Requirement:
    is_met: Callable[[], object]
    remedy: str
    is_program: bool = True
    """False for a privilege or a property of the machine, which ``.ci/run`` cannot install."""


def installed(package, *names):
    """Programs on ``PATH``, from a package of Debian and Ubuntu."""
    return Requirement(lambda: all(map(shutil.which, names or [package])), f"install {package}")


def fetched(name, package):
    """A program that is installed, or that ``get_peers.sh`` has fetched."""
    return Requirement(lambda: programs.find(name), f"install {package}, or {GET_PEERS}")


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def may_set_up_nat():
    try:
        with closing(Namespace()) as namespace:
            namespace.run("iptables -t nat -S")
    except OSError, subprocess.CalledProcessError:
        return False
    return True


REQUIREMENTS = {
    "linux": Requirement(lambda: sys.platform == "linux", "run on Linux", is_program=False),
    "ipv6": Requirement(has_ipv6, "enable IPv6 on loopback", is_program=False),
    "consul": Requirement(processes.consul_binary, f"{GET_PEERS}, or set CONSUL_ORACLE to 1.8.7"),
    "envoy": Requirement(lambda: HAS_ENVOY, "use Linux on x86-64 or ARM64, which has its wheel"),
    "oldest_envoy": Requirement(oldest_envoy, GET_PEERS),
    "browser": Requirement(
        lambda: programs.CHROMIUM and programs.AXE.exists(),
        "install chromium and npm, then run tests/registry/ui/lint.sh --install",
    ),
    "npm": installed("npm", "npm", "node"),
    "curl": installed("curl"),
    "git": installed("git"),
    "go": installed("golang", "go"),
    "history": Requirement(
        releases.has_history, "use a git clone that is not shallow", is_program=False
    ),
    "atheris": Requirement(lambda: find_spec("atheris"), "run .venv/bin/pip install -e '.[soak]'"),
    "dpkg": Requirement(lambda: shutil.which("dpkg"), "use Debian or Ubuntu", is_program=False),
    "rpm": installed("rpm", "rpmbuild"),
    "arm64": Requirement(
        lambda: (
            shutil.which("aarch64-linux-gnu-strip")
            and programs.ARM64_BINFMT.exists()
            and (programs.ARM64_ROOT / "lib/libstdc++.so.6").exists()
        ),
        "install binutils-aarch64-linux-gnu, libstdc++6-arm64-cross and qemu-user-static",
    ),
    "micromamba": installed("micromamba"),
    "package_python": Requirement(
        PACKAGE_PYTHON.exists, "install micromamba, and run make .bench/venv/.installed"
    ),
    "maven": installed("maven and a JDK of version 25 or later", "mvn", "javac"),
    "jq": installed("jq"),
    "openssl": installed("openssl"),
    "strace": installed("strace"),
    "systemd": installed("systemd", "systemd-analyze"),
    "nspawn": installed("systemd-container", "systemd-nspawn"),
    "debootstrap": installed("debootstrap"),
    "faketime": Requirement(lambda: programs.FAKETIME, "install libfaketime"),
    "matplotlib": Requirement(
        lambda: find_spec("matplotlib"), "run .venv/bin/pip install -e '.[bench]'"
    ),
    "dig": fetched("dig", "bind9-dnsutils"),
    "bind": fetched("named", "bind9"),
    "dnsmasq": fetched("dnsmasq", "dnsmasq-base"),
    "unbound": fetched("unbound", "unbound"),
    "haproxy": fetched("haproxy", "haproxy"),
    "nginx": fetched("nginx", "nginx"),
    "redis": fetched("redis-server", "redis-server"),
    "postgresql": Requirement(lambda: programs.POSTGRESQL, "install postgresql"),
    "mkdocs": Requirement(lambda: find_spec("material"), "run .venv/bin/pip install -e '.[docs]'"),
    "gunicorn": Requirement(lambda: find_spec("gunicorn"), "run .venv/bin/pip install -e '.[dev]'"),
    "uwsgi": Requirement(
        Path(sys.executable).with_name("uwsgi").exists,
        "install a C compiler, and run .venv/bin/pip install -e '.[test-uwsgi]'",
    ),
    "serf": fetched("serf", "serf"),
    "prometheus": fetched("prometheus", "prometheus"),
    "promtool": fetched("promtool", "prometheus"),
    "terraform": Requirement(
        lambda: programs.find("terraform"), f"install Terraform, or micromamba and {GET_PEERS}"
    ),
    "compose": Requirement(
        programs.compose, f"install Docker Compose, or micromamba and {GET_PEERS}"
    ),
    "iproute2": installed("iproute2", "ip"),
    "iptables": Requirement(lambda: programs.find("iptables-restore"), "install iptables"),
    "nftables": Requirement(lambda: programs.find("nft"), "install nftables"),
    "namespaces": Requirement(
        machines.how_to_isolate, "run as root, or allow user namespaces", is_program=False
    ),
    "root": Requirement(may_set_up_nat, "run as root, on a kernel with NAT", is_program=False),
}
"""By name, in the order of checking: a privilege comes after the programs that probe for it."""

IMPLIED_BY_FIXTURE = {"consul_agent": "consul", "theirs": "consul", "process_site": "envoy"}


def register_markers(config):
    for name, requirement in REQUIREMENTS.items():
        config.addinivalue_line("markers", f"needs_{name}: if skipped, {requirement.remedy}")


def mark_implied(item):
    for fixture, name in IMPLIED_BY_FIXTURE.items():
        if fixture in item.fixturenames:
            item.add_marker(f"needs_{name}")


@cache
def is_met(requirement):
    return bool(requirement.is_met())


def enforce(item):
    """Skip or fail ``item`` for the first of its requirements that is not met."""
    markers = {marker.name for marker in item.iter_markers()}
    for name, requirement in REQUIREMENTS.items():
        if f"needs_{name}" in markers and not is_met(requirement):
            reason = f"needs {name}: {requirement.remedy}"
            if requirement.is_program and os.environ.get("LICTOR_REQUIRE_PROGRAMS") == "1":
                pytest.fail(reason, pytrace=False)
            pytest.skip(reason)
