"""The rpm under `rpm`, the trimmed libraries under their tests, and the arm64 archive under qemu.

    PYTHONPATH=tests .bench/venv/bin/python -m soak.hosts.platforms

It needs root, and Linux 6.7: since then, a user namespace has its own handlers of binary formats.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import dnslib
from support import programs
from support.polling import wait_for
from support.processes import MESH, REPOSITORY, Agent, free_port
from support.wheels import call

from lictor import __version__

from .manual import GOAL
from .network import Network, announce
from .packages import NEXT_VERSION, Packages, next_release

LIBRARY_TESTS = (
    "tests/acceptance/cli/test_sync_guides.py",
    "tests/connect/proxy/parent/test_span_exporter.py",
    "tests/registry/cluster/test_cloud_join.py",
    "tests/sync",
)
SHIPPED = (
    "CHANGES.md docs/guides/hosts.md docs/monitoring/alerts.yml docs/monitoring/grafana.json "
    "licenses/INDEX licenses/notices/envoy-NOTICE.txt"
)
EMULATE = f"""
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
cat {programs.ARM64_BINFMT} > /proc/sys/fs/binfmt_misc/register
ip link set lo up
QEMU_LD_PREFIX={programs.ARM64_ROOT} exec "$@"
"""
SECONDS = 300
"""The limit for one step of an emulated program."""


def build(folder):
    packages = Packages(folder)
    packages.build_from(REPOSITORY, "--fast", "--only=rpm", "--only=archive")
    packages.build_from(REPOSITORY, "--fast", "--only=archive", "--arch=arm64")
    tree = next_release(folder / "next")
    packages.build_from(tree, "--fast", "--only=rpm")
    for arch in ("amd64", "arm64"):
        (folder / arch).mkdir()
        archive = folder / f"lictor_{__version__}_linux_{arch}.tar.gz"
        call("tar", "-xf", archive, "--strip-components=1", cwd=folder / arch)


def check_rpm(folder):
    old, new = (f"lictor-{version}-1.x86_64.rpm" for version in (__version__, NEXT_VERSION))
    with Network() as network:
        host = network.boot("s1", packages=["rpm"])
        for name in (old, new):
            host.copy(folder / name)
        # Debian's libraries are not in rpm's database.
        assert "glibc >= 2.31 is needed" in host.attempt(f"rpm --install {old}").stdout
        announce("The rpm is installed")
        host.run(f"rpm --install --nodeps {old} && rpm --verify --nodeps lictor")
        host.run(f"cd /usr/share/doc/lictor && ls {SHIPPED} && test ! -e docs/images")
        host.run("test -f $(lictor -help | sed -n 's/^The manual is in \\(.*\\).$/\\1/p')/index.md")
        host.run(f"lictor install -new-cluster && lictor kv put kept 1 && {GOAL}")
        host.run("test -f $(systemctl show --value -p Documentation lictor | cut -d: -f2)")

        announce("It is upgraded under the running agent")
        assert "Running processes keep using" in host.run(f"rpm --upgrade --nodeps {new}")
        assert NEXT_VERSION in host.run("lictor version")
        metadata = host.run("ls -d /opt/lictor/current/lib/*/site-packages/lictor-*")
        assert metadata.endswith(f"/lictor-{NEXT_VERSION}.dist-info")
        assert __version__ not in metadata
        assert host.run("lictor kv get kept") == "1"
        host.run("systemctl restart lictor")
        host.until(f"lictor host list | grep -F {NEXT_VERSION} && lictor kv get kept && {GOAL}")

        announce("It is erased too early, and its advice is followed")
        assert "lictor install -uninstall" in host.run("rpm --erase lictor")
        host.run(f"rpm --install --nodeps {new} && lictor install -uninstall")
        advice = host.run("rpm --erase lictor")
        assert "/var/lib/lictor" in advice
        assert "-uninstall" not in advice
        left = host.run("find /opt /usr/bin /usr/share /etc/systemd -name '*lictor*'")
        assert not left, left


def check_libraries(folder):
    """The archive's libraries, and its copy of Lictor, come before those of this environment."""
    (site,) = folder.glob("amd64/lib/*/site-packages")
    shutil.copy(site.parent / "system_trust.py", site)  # its certifi imports that
    shutil.rmtree(site / "pygments", ignore_errors=True)  # pytest needs more of it
    environment = os.environ | {"PYTHONPATH": str(site)}
    origins = "import botocore, docker, kubernetes as k; print(botocore, docker, k)"
    assert call(sys.executable, "-Pc", origins, env=environment).count(str(site)) == 3
    command = [sys.executable, "-P", "-m", "pytest", "-q", "--timeout=300", *LIBRARY_TESTS]
    subprocess.run(command, env=environment, cwd=REPOSITORY, check=True)


def check_arm64(folder):
    """Runs in namespaces whose ARM64 programs start under qemu."""
    x86, arm = (str(folder / arch / "bin/lictor") for arch in ("amd64", "arm64"))
    machine = "import platform; print(platform.machine())"
    assert call(folder / "arm64/libexec/python", "-c", machine) == "aarch64\n"
    with ExitStack() as stack:
        agent = Agent("s1", [x86], folder / "agent", [MESH, f"-grpc-port={free_port()}"])
        stack.callback(agent.kill)
        agent.start()
        agent.put("/v1/kv/from", "x86-64")
        roots = agent.get("/v1/connect/ca/roots")["ActiveRootID"]
        assert agent.stop() == 1  # a server stays a member

        announce("arm64 opens the data of x86-64, and serves keys")
        agent.command = [arm]
        agent.restart(seconds=SECONDS)
        address = f"-http-addr={agent.address}"
        assert call(arm, "kv", "get", address, "from") == "x86-64\n"
        assert agent.get("/v1/connect/ca/roots")["ActiveRootID"] == roots
        call(arm, "kv", "put", address, "from", "arm64")

        announce("It serves DNS, and calls through each kind of sidecar")
        (folder / "page").write_text("through the mesh")
        port = free_port()
        web = (sys.executable, "-m", "http.server", "--bind=127.0.0.1", "-d", folder, str(port))
        server = subprocess.Popen(
            [arm, "run", address, "-name=web", f"-port={port}", "-mesh", "-public", "--", *web],
            stderr=stack.enter_context((folder / "web.log").open("w")),
        )
        stack.callback(server.wait, SECONDS)
        stack.callback(server.terminate)
        question = dnslib.DNSRecord.question("web.service.consul", "SRV")

        def records():
            return dnslib.DNSRecord.parse(
                question.send("127.0.0.1", agent.ports.dns, timeout=60)
            ).rr

        (record,) = wait_for("the name of web", records, seconds=SECONDS, interval=1)
        assert record.rdata.port == port
        fetch = ("sh", "-c", 'curl -fsS --noproxy "*" --max-time 60 "http://$WEB_ADDR/page"')
        for sidecar in ("-mesh", "-envoy"):
            page = call(arm, "run", address, "-name=job", "-upstream=web", sidecar, "--", *fetch)
            assert "through the mesh" in page, page
        server.terminate()
        server.wait(SECONDS)
        log = (folder / "web.log").read_text()
        assert "sidecar ready" in log, log
        assert "[ERROR]" not in log, log
        assert agent.stop(seconds=SECONDS) == 1

        announce("x86-64 opens the data again")
        agent.command = [x86]
        agent.restart()
        assert agent.request("GET", "/v1/kv/from?raw").text == "arm64"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--within", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.within:
        check_arm64(options.within)
        return
    with tempfile.TemporaryDirectory(prefix="lictor-platforms-") as name:
        build(Path(name))
        check_rpm(Path(name))
        check_libraries(Path(name))
        namespaces = ("unshare", "--user", "--map-root-user", "--mount", "--net")
        inner = (sys.executable, "-P", "-m", __spec__.name, "--within", name)
        subprocess.run([*namespaces, "sh", "-ec", EMULATE, "sh", *inner], check=True)
    announce("Passed")


if __name__ == "__main__":
    main()
