"""An installed host with Docker goes from the sidecars of 0.6.0 to the unit ``lictor-sync-proxy``.

    PYTHONPATH=tests python -m soak.hosts.docker_mesh

It needs root. The engine is Debian 13's, and runs inside the host. A container without labels
dials the labelled ones all the time.
"""

import argparse
import shlex
import shutil
import signal
import time
from pathlib import Path

from containers import engine, image
from containers.shell import Steps
from support import releases
from support.processes import REPOSITORY

from .network import HERE, Network, announce
from .packages import Packages

WITH_SIDECARS = "e252a611"
PACKAGES = ("docker.io", "docker-cli", "iptables")
SYNC, PROXY = "lictor-sync-docker", "lictor-sync-proxy"
SETTINGS = "/etc/lictor-operator/sync-docker.env"
POLICY = """service_prefix "" { policy = "write" }
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""
ADDRESSES = {"db": "10.86.0.10", "web": "10.86.0.11", "rpc": "10.86.0.12", "late": "10.86.0.13"}
UNLABELLED = "10.86.0.20"
PROGRAM = "python3 /in_container.py"
CALL_DB = f"docker exec web {PROGRAM} call db"
CALL_RPC = f"docker exec web {PROGRAM} call_grpc rpc"
SIDECARS = "docker ps --all --quiet --no-trunc --filter name=-lictor-sidecar"
READY = "curl -s -o /dev/null -w '%{http_code}' 127.0.0.1:9108/ready"


def boot_with_engine(network):
    storage = network.folder / "engine"  # an overlay cannot be on the host's disk, which is one
    storage.mkdir()
    flags = [f"--bind={storage}:/var/lib/docker", "--system-call-filter=@keyring bpf"]
    host = network.boot("s1", 13, PACKAGES, flags)
    for name in ("iptables", "ip6tables"):  # what the packages' scripts would do
        host.run(f"ln -s xtables-nft-multi /usr/sbin/{name}")
    host.run("groupadd --system docker && systemctl enable --now docker")
    return host


def build_image(host, source):
    """Build the image ``lictor`` from ``source``, with today's libraries."""
    shutil.copy(REPOSITORY / "requirements.lock", source)
    path = f"ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:{image.PYTHON_PREFIX}/bin"
    with image.system().open("rb") as system:
        host.run(f"docker import -c '{path}' - bare", stdin=system, input=None)
    for name, folder in (("wheels", image.wheels()), ("source", source)):
        pack = shlex.join(["tar", "--one-file-system", "-cC", str(folder), "."])
        result = host.network.attempt(f"{pack} | ssh {host.name} 'mkdir {name}; tar -xC {name}'")
        assert result.returncode == 0, result.stdout
    pip = "ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels"
    host.write("wheels/Dockerfile", f"FROM bare\nCOPY . /wheels\n{pip}\n")
    host.run(f"docker build -t {image.USUAL} wheels && docker build -t lictor source", timeout=900)


def start(host, name, program, *, address, flags=""):
    host.run(
        f"docker run --detach --init --name={name} --network=app --ip={address} {flags}"
        " --restart=unless-stopped --volume=/root/in_container.py:/in_container.py"
        f" --entrypoint=python3 lictor /in_container.py {program}"
    )


def start_labelled(host, name, protocol="tcp"):
    labels = f"-l lictor.mesh={protocol} -l lictor.service={name} -l lictor.port=7000"
    program = "serve_grpc" if protocol == "grpc" else "serve"
    start(host, name, program, address=ADDRESSES[name], flags=labels)


def expect_no_entry(host):
    assert host.run("docker logs neighbor | sort -u") == UNLABELLED


def install_package(host, package):
    host.copy(package)
    return host.run(f"dpkg -i {package.name}")


def start_with_sidecars(host, package):
    announce("The release with sidecars")
    install_package(host, package)
    host.run(f"lictor install -new-cluster -bind={host.address}")
    host.run("lictor acl policy create -name=sync -rules=-", input=POLICY)
    token = host.run("lictor acl token create -policy-name=sync | awk '/^SecretID/ {print $2}'")
    host.write(SETTINGS, f"OPTIONS=-mesh -listen=127.0.0.1:9108\nCONSUL_HTTP_TOKEN={token}\n")
    host.run(f"systemctl enable --now {SYNC}")
    for callee in ("db", "rpc", "late"):
        host.run(f"lictor intention create web {callee}")
    host.copy(HERE / "in_container.py")
    host.run("docker network create --subnet=10.86.0.0/24 --ip-range=10.86.0.128/25 app")
    start_labelled(host, "db")
    start_labelled(host, "web")
    start(host, "unlabelled", "serve", address=UNLABELLED)
    host.until(f"test $({SIDECARS} | wc -l) = 2 && test $({READY}) = 200 && {CALL_DB}")
    dialed = " ".join([*ADDRESSES.values(), UNLABELLED])
    start(host, "neighbor", f"knock {dialed}", address="10.86.0.21")
    host.until("docker logs neighbor | grep -c .")


def check_former_unit(host, package):
    announce("The new package under the former unit")
    sidecars = host.run(SIDECARS)
    install_package(host, package)
    host.run(f"systemctl restart {SYNC}")
    host.until(f"journalctl -u {SYNC} | grep 'lictor install'")
    host.until("(lictor doctor || true) | grep 'proxy does not run: run `lictor install`'")
    assert host.run(READY) == "503"
    assert host.run(SIDECARS) == sidecars
    host.run(CALL_DB)
    expect_no_entry(host)


def check_install(host):
    announce("lictor install")
    print(host.run("lictor install"))
    host.until(f'test -z "$({SIDECARS})" && test $({READY}) = 200 && {CALL_DB}')
    host.run("lictor intention create -replace -deny web db")
    host.until(f"! {CALL_DB}")
    host.run("lictor intention create -replace -allow web db")
    host.until(CALL_DB)

    announce("New containers")
    start_labelled(host, "rpc", "grpc")
    start_labelled(host, "late")
    for _ in range(5):
        host.run("docker restart late")
        host.until(f"docker exec web {PROGRAM} call late")
    host.until(CALL_RPC)
    expect_no_entry(host)


def check_children(host):
    announce("The children's privileges")
    parent = host.run(f"systemctl show --value -p MainPID {PROXY}")
    processes = host.run(f"cat /sys/fs/cgroup/system.slice/{PROXY}.service/cgroup.procs")
    children = set(processes.split()) - {parent}
    assert "envoy" in host.run(f"ps -o comm= -p {','.join(children)}")
    for pid in children:
        lines = host.run(f"cat /proc/{pid}/status").splitlines()
        status = {key: text.split() for key, _, text in (line.partition(":") for line in lines)}
        assert "0" not in status["Uid"] + status["Gid"], status
        assert (status["Groups"], status["NoNewPrivs"]) == ([], ["1"]), status
        assert not any(int(status[key][0], 16) for key in ("CapPrm", "CapEff", "CapAmb")), status
        become = f"nsenter -t {pid} --mount --setuid={status['Uid'][0]} --setgid={status['Gid'][0]}"
        assert "permission denied" in host.attempt(f"{become} docker ps").stdout


def check_restarts(host, package):
    announce("Restarts and a further upgrade, with open connections")
    callers = {"tcp-caller": "keep db", "grpc-caller": "keep_grpc rpc"}
    for unit, program in callers.items():
        host.run(f"systemd-run --unit={unit} --collect docker exec web {PROGRAM} {program}")
        host.until(f"journalctl -u {unit} | grep connected")
    parent = host.run(main_pid := f"systemctl show --value -p MainPID {PROXY}")
    assert "Running processes keep using" in install_package(host, package)
    for command in (f"systemctl restart {SYNC}", "systemctl restart lictor", "lictor install"):
        host.run(command)
        host.until(f"test $({READY}) = 200 && {CALL_DB} && {CALL_RPC}")
    time.sleep(5)
    for unit in callers:
        host.run(f"systemctl is-active {unit}")
    assert host.run(main_pid) == parent

    announce("The former version starts a proxy and an Envoy again")
    host.run(f"kill -KILL $(pgrep -P {parent})")
    host.until(f"{CALL_DB} && {CALL_RPC}")
    announce("A restart of the parent")
    host.run(f"systemctl restart {PROXY}")
    host.until(f"{CALL_DB} && {CALL_RPC}")
    assert "Cannot drain Envoy" not in host.run(f"journalctl -u {PROXY}")
    expect_no_entry(host)


def check_reboot(host):
    """Docker starts the containers before it answers the sync. At a boot, it may also be first."""
    announce("A restart of the engine, and a reboot")
    host.run("systemctl restart docker")
    host.until(f"test $({READY}) = 200 && {CALL_DB} && {CALL_RPC}")
    assert host.run("docker logs neighbor | sort -u") == UNLABELLED
    host.reboot()
    host.until(f"test $({READY}) = 200 && {CALL_DB} && {CALL_RPC}")
    assert "ordering cycle" not in host.run("journalctl -b")
    time.sleep(3)
    assert host.run("docker logs --since=2s neighbor | sort -u") == UNLABELLED


def check_removal(host):
    announce("Without -mesh, and uninstalled")
    host.run(f"sed -i 's/=-mesh /=/' {SETTINGS}")
    host.run(f"systemctl restart {SYNC} && systemctl stop {PROXY} && systemctl restart {SYNC}")
    host.until(f"test $({READY}) = 200")
    host.run(f"! systemctl is-active {PROXY} && ! systemctl is-failed {PROXY}")
    host.run(f"sed -i 's/^OPTIONS=/&-mesh /' {SETTINGS} && systemctl restart {SYNC}")
    host.until(CALL_DB)
    host.run("lictor install -uninstall")
    host.run(f"! systemctl cat {PROXY} && ! pgrep -f '^/opt/lictor/'")
    host.run("! nft list tables | grep lictor")


def journey(network, folder):
    source = network.folder / "source"
    releases.export(WITH_SIDECARS, source)
    former = Packages(folder / WITH_SIDECARS)
    if not any(former.folder.glob("*.deb")):
        former.build_from(source, "--only=deb", "--fast")
    package = Packages(folder).built_deb()
    engine.fetch()
    image.fetch(Steps())
    host = boot_with_engine(network)
    try:
        build_image(host, source)
        start_with_sidecars(host, former.deb("0.6.0"))
        check_former_unit(host, package)
        check_install(host)
        check_children(host)
        check_restarts(host, package)
        check_reboot(host)
        check_removal(host)
        host.run("! journalctl -u 'lictor*' | grep -A30 Traceback")
    except AssertionError:
        print(host.attempt("journalctl -n 120").stdout)
        raise
    announce("Passed")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        journey(network, options.packages or network.folder)


if __name__ == "__main__":
    main()
