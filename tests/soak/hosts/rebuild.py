"""All servers are lost twice within an hour, the second time for a new address.

    PYTHONPATH=tests python -m soak.hosts.rebuild

It needs root. Each rebuild takes the newest scheduled snapshot.
"""

import argparse
import json
import signal
from pathlib import Path

from .network import HERE, Network, announce
from .packages import Packages
from .workload import start_shipped_unit

SNAPSHOTS = "/var/lib/lictor-snapshots"
NEWEST = f"$(ls {SNAPSHOTS}/*.snap | tail -1)"
REBUILD = "lictor install -new-cluster -restore=backup.snap"


def pipe(network, command):
    result = network.attempt(command)
    assert result.returncode == 0, f"{command}\n{result.stdout}"


def service_token(server, name):
    created = server.run(f"lictor acl token create -format=json -service-identity={name}")
    return json.loads(created)["SecretID"]


def lose(server):
    server.run("systemctl kill -s KILL lictor; systemctl stop lictor; rm -r /var/lib/lictor")


def check_return(server, app, caller_token):
    """Root operates the new server, and names, keys and the mesh work across both hosts."""
    server.until("lictor members | grep -E '^app .* alive'")
    listed = json.loads(server.run("lictor host list -format=json"))
    assert {each["Name"] for each in listed} == {server.name, "app"}, listed
    assert server.run("lictor kv get motd") == "hello"
    app.until(
        f"getent hosts consul.service.consul | cut -d' ' -f1 | xargs | grep -x {server.address}"
    )
    server.until(f"getent hosts orders.service.consul | grep {app.address}")
    run = f"lictor run -name=shop -token={caller_token} -upstream=orders:9090 -log-level=error"
    server.until(f"{run} -- curl -s 127.0.0.1:9090 | grep app")


def journey(network):
    s1, s2, app, new = network.hosts.values()
    announce("Starting a cluster")
    s1.run("lictor install -new-cluster -datacenter=east")
    s1.run("lictor kv put motd hello && lictor intention create shop orders")
    shop, orders = service_token(s1, "shop"), service_token(s1, "orders")
    pipe(network, "ssh s1 lictor host invite | ssh app lictor install -enroll-file=-")
    app.copy(HERE / "server.pl", "/srv")
    start_shipped_unit(
        app,
        "lictor-run@orders",
        "/etc/lictor-run/orders.env",
        CONSUL_HTTP_TOKEN=orders,
        OPTIONS="-port=8090 -mesh",
        COMMAND="perl /srv/server.pl",
    )
    s1.run("lictor operator rotate agent-ca")
    pipe(network, "ssh s1 lictor host invite -server | ssh s2 lictor install -enroll-file=-")
    s1.until(f"lictor snapshot decode {NEWEST} | grep 'Host s2 of'")
    s1.run(f"cp {NEWEST} backup.snap")

    announce("Refusing a damaged file, and a cluster that still runs")
    for source, reason in (("head -c 2000", "cannot be restored"), ("cat", "accepts connections")):
        pipe(network, f"ssh s1 {source} backup.snap | ssh new 'cat > backup.snap'")
        assert reason in new.run(f"! {REBUILD}")
        new.run("test ! -e /etc/lictor-operator")

    announce("Rebuilding in place")
    lose(s1)
    lose(s2)
    print(s1.run(REBUILD))
    check_return(s1, app, shop)
    assert "Nothing to change" in (repeated := s1.run(REBUILD)), repeated

    announce("Rebuilding at a new address, with an interruption")
    s1.until(f"test {NEWEST} -nt /etc/lictor-operator/management.token")
    s1.run("systemctl kill -s KILL lictor; systemctl stop lictor")
    pipe(network, f"ssh s1 'cat {NEWEST}' | ssh new 'cat > backup.snap'")
    app.write("/etc/lictor/join.hcl", f'retry_join = ["{new.address}"]\n')
    started = "until test -e /var/lib/lictor/node-id; do sleep 0.05; done"
    new.run(f"{REBUILD} & timeout 300 sh -c '{started}'; kill -KILL $!")
    new.until("curl -s 127.0.0.1:8500/v1/status/leader | grep 8300")
    app.run("systemctl restart lictor")
    app.until(f"journalctl -u lictor | grep 'not refreshed.*{new.address}'")
    new.run(f"! ls {SNAPSHOTS}/*.snap")
    print(new.run("rm backup.snap && lictor install"))
    check_return(new, app, shop)

    announce("The lost server returns, and does not start")
    s1.run("! systemctl start lictor")
    s1.until("journalctl -u lictor | grep 'gossip key has changed on app'")
    s1.run("! curl -s 127.0.0.1:8500/v1/status/leader")
    for host in network.hosts.values():
        host.run("! journalctl | grep -A30 Traceback")
    announce("Passed")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        deb = Packages(options.packages or network.folder).built_deb()
        for name in ("s1", "s2", "app", "new"):
            host = network.boot(name)
            host.copy(deb)
            host.run(f"dpkg -i {deb.name}")
        try:
            journey(network)
        except BaseException:
            for name, host in network.hosts.items():
                print(name, host.attempt("journalctl -u lictor -n 60").stdout, sep="\n")
            raise


if __name__ == "__main__":
    main()
