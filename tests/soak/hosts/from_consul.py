"""Three secured servers of Consul and a client, all with services, move in place and back again.

    PYTHONPATH=tests python -m soak.hosts.from_consul

It needs root. A writer, a lock holder and a reader of the catalog run on each host throughout.
"""

import argparse
import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

from support import markdown
from support.processes import consul_binary

from . import after_move
from .network import Network, announce
from .packages import Packages

ROOT = "11111111-2222-4333-8444-555555555555"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
AS_ROOT = f"export CONSUL_HTTP_TOKEN={ROOT};"
CURL = f"curl -sfm 10 -H X-Consul-Token:{ROOT}"
GUIDE = markdown.ROOT / "docs/guides/from-consul.md"
_, DRY_RUN, MOVE, *_, GO_BACK = "\n".join(
    text.strip() for _, text in markdown.blocks(GUIDE, "sh")
).splitlines()
DIGEST = "find /etc/consul.d -type f -printf '%p %u %g %m %T@\\n'"
MAX_PAUSE = 60
STEPS = ("consul.json", "zz-lictor.conf", "Stop Consul", "Save", "disable", "enable", "ln -s")

UNIT = """[Unit]
After=network-online.target
Wants=network-online.target
[Service]
User=consul
EnvironmentFile=-/etc/consul.d/consul.env
ExecStartPre=+/usr/bin/install -d -o consul /run/consul
ExecStart=/usr/bin/start-consul agent -config-dir=/etc/consul.d -pid-file=/run/consul/pid \\
  -node-meta=rack:7 $FLAGS
ExecStop=/usr/bin/consul leave
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""
LAST_RUN = "/opt/consul/server_metadata.json"
START = f"""#!/bin/sh
# As from Consul 1.15 on, a server that has not run for a week lingers, and then exits.
case "$*" in *-server*)
  if [ -e {LAST_RUN} ] && [ $(($(date +%s) - $(tr -cd 0-9 < {LAST_RUN}))) -gt 604800 ]; then
    sleep 60
    exit 1
  fi
  echo '{{"last_seen_unix":'$(date +%s)'}}' > {LAST_RUN} || exit 1
esac
exec /usr/bin/consul "$@"
"""
LET_A_WEEK_PASS = f"""echo '{{"last_seen_unix":'$(date -d-8days +%s)'}}' > {LAST_RUN}"""
FAULT = "/etc/systemd/system/{}.service.d/fault.conf"
DEPENDENT = """[Unit]
Requires=consul.service
After=consul.service
StartLimitIntervalSec=0
[Service]
Environment=CONSUL_HTTP_TOKEN={token}
ExecStart={command}
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
"""
SWAP_BY_HAND = """set -e
systemctl stop writer job
systemctl disable --now lictor
rm -r /etc/lictor-operator /etc/systemd/system/consul.service.d /etc/systemd/system/lictor*
sed -i /pid_file/d /etc/lictor/*.hcl
usermod -aG consul lictor
chown -R lictor: /var/lib/lictor
chmod -R g+rX /etc/consul.d /opt/consul
units=$(dirname "$(dpkg -L lictor | grep /lictor.service)")
ln -s /usr/bin/lictor /usr/local/bin/lictor
sed 's|-config-dir=|-config-dir=/etc/consul.d &|' $units/lictor.service \\
  > /etc/systemd/system/lictor.service
sed -i '/^User=/a AmbientCapabilities=CAP_NET_BIND_SERVICE' /etc/systemd/system/lictor.service
cp $units/lictor-shutdown.service /etc/systemd/system/
systemctl enable --now lictor
"""
PROGRAMS = {
    "writer": f"""for i in $(seq 3000); do
      key=w/$(hostname)/$(date +%s.%N)
      {CURL} -X PUT localhost:8500/v1/kv/$key | grep -q true && echo $key >> /root/written
      {CURL} localhost:8500/v1/catalog/service/pg >> /root/lists && echo >> /root/lists
      sleep 0.3
    done""",
    "job": """turn=$(hostname)/$(date +%s.%N); for i in $(seq 15); do
      echo $(date +%s.%N) $turn >> /root/held; sleep .2
    done""",
}


def set_up_consul(hosts):
    first = hosts[0]
    for host in hosts:
        host.copy(Path(consul_binary()), "/usr/bin")
        host.write("/usr/bin/start-consul", START)
        host.run("chmod +x /usr/bin/*consul && useradd --system consul")
        host.run("setcap cap_net_bind_service=+ep /usr/bin/consul")
        host.run("install -d -m 750 -o consul -g consul /etc/consul.d /opt/consul")
    first.run("consul tls ca create && consul tls cert create -server")
    first.run("consul tls cert create -client")
    key = first.run("consul keygen")
    for number, host in enumerate(hosts):
        role = "server" if number < 3 else "client"
        config = {
            "data_dir": "/opt/consul",
            "encrypt": key,
            "ports": {"dns": 53},
            "retry_join": [each.address for each in hosts],
            "disable_update_check": True,
            "primary_datacenter": "dc1",
            "autopilot": {"server_stabilization_time": "1s"},
            "performance": {"leave_drain_time": "1s"},
            "acl": {
                "enabled": True,
                "default_policy": "deny",
                "enable_token_persistence": True,
                "tokens": {"master": ROOT},
            },
            "ca_file": "/etc/consul.d/consul-agent-ca.pem",
            "cert_file": f"/etc/consul.d/dc1-{role}-consul-0.pem",
            "key_file": f"/etc/consul.d/dc1-{role}-consul-0-key.pem",
            **dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True),
            "service": {"name": "web", "port": 80, "token": ROOT},
        }
        host.write("/etc/consul.d/consul.json", json.dumps(config))
        flags = "-server -bootstrap-expect=3" if role == "server" else ""
        host.write("/etc/consul.d/consul.env", f"FLAGS=-bind={host.address} {flags}\n")
        for path in (config[name] for name in ("ca_file", "cert_file", "key_file")):
            host.write(path, first.run(f"cat {Path(path).name}"))
        host.run("chown consul: /etc/consul.d/* && chmod 600 /etc/consul.d/*")
        host.write(f"/{'lib' if number else 'etc'}/systemd/system/consul.service", UNIT)
        host.run("systemctl enable --now consul")
    first.until(f"{AS_ROOT} consul kv put ready 1 && consul acl token list")
    rules = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
    first.run(f"{AS_ROOT} consul acl policy create -name=dns -rules='{rules}'")
    first.run(f"{AS_ROOT} consul acl token update -id={ANONYMOUS} -policy-name=dns")
    for host in hosts:
        create = f"consul acl token create -node-identity={host.name}:dc1 -format=json"
        secret = json.loads(first.run(f"{AS_ROOT} {create}"))["SecretID"]
        host.until(f"{AS_ROOT} consul acl set-agent-token agent {secret}")
        host.run(f"{AS_ROOT} consul services register -name=pg")
        for name, text in PROGRAMS.items():
            host.write(f"/root/{name}", text)
        for name, command in {
            "writer": "sh /root/writer",
            "job": "consul lock job sh /root/job",
        }.items():
            unit = DEPENDENT.format(token=ROOT, command=f"/usr/bin/env {command}")
            host.write(f"/etc/systemd/system/{name}.service", unit)
    hosts[1].run(f"{AS_ROOT} consul maint -enable -service=web")
    check_site(hosts)
    for host in hosts:
        host.run("systemctl enable --now writer job")
        host.until("test -s written")


def read(host, path):
    return json.loads(host.run(f"{CURL} 'localhost:8500/v1/{path}'"))


def check_site(hosts):
    """Returns the node IDs."""
    for host in hosts:
        for name, count in (("pg", 4), ("web", 3)):
            listed = f"{CURL} localhost:8500/v1/health/service/{name}?passing"
            host.until(f"""[ $({listed} | grep -o '"Service":{{' | wc -l) = {count} ]""")
        host.until(f"{CURL} localhost:8500/v1/catalog/node/{host.name} | grep -q rack")
    ids = {each["Node"]: each["ID"] for each in read(hosts[0], "catalog/nodes")}
    return [ids[host.name] for host in hosts]


def lines(hosts, file):
    return [line for host in hosts for line in host.run(f"cat {file} 2>&1 || true").splitlines()]


def check_programs(hosts, since=0):
    """Returns the longest time for which a host could not write, from ``since`` on."""
    for host in hosts:
        count = host.run("wc -l < written")
        host.until(f"[ $(wc -l < written) -gt {count} ] && systemctl is-active job")
    written = lines(hosts, "written")
    assert not set(written) - set(read(hosts[0], "kv/w/?keys")), "a write was lost"
    assert "[]" not in lines(hosts, "lists"), "a list was empty"
    beats = sorted(line.split() for line in lines(hosts, "held") if line[0].isdigit())
    turns = [now for (_, before), (_, now) in pairwise(beats) if now != before]
    assert turns
    assert not (again := {it for it in turns if turns.count(it) > 1}), f"two holders: {again}"
    times = (
        [float(key.split("/")[2]) for key in written if f"/{host.name}/" in key] for host in hosts
    )
    return max(end - start for each in times for start, end in pairwise(each) if end > since)


def check_lictor(hosts, node_ids):
    assert check_site(hosts) == node_ids
    for host in hosts:
        assert host.run("systemctl show --value -p Id consul") == "lictor.service"
        host.run("! pgrep -f '^/usr/bin/consul agent'")
        host.until("busybox nslookup -type=a pg.service.consul 127.0.0.1 | grep -q 10.0.0")
    deadline = time.monotonic() + 90
    while (doctor := hosts[0].attempt(f"{AS_ROOT} lictor doctor")).returncode:
        assert time.monotonic() < deadline, doctor.stdout
        time.sleep(5)


@contextmanager
def fault(host, unit, line):
    """A line in the ``[Service]`` of a unit, which applies from its next start on."""
    path = Path(FAULT.format(unit))
    host.run(f"mkdir -p {path.parent}")
    host.write(path, f"[Service]\n{line}\n")
    host.run("systemctl daemon-reload")
    yield
    host.run(f"rm {path} && systemctl daemon-reload")


def fail_after_the_import(hosts):
    """Leaves all hosts moved."""
    *others, last, client = hosts
    for host in others:
        host.run(MOVE)
    with fault(last, "lictor", "AmbientCapabilities="):  # it opens port 53 after the import
        print(said := last.run(f"! {MOVE}"))
        assert "h1, h2, h3" in said
        last.run("! pgrep -f '^/usr/bin/consul agent'")
    last.until(MOVE)
    client.run(MOVE)


def move_one(hosts, node_ids):
    first = hosts[0]
    announce("A dry run; one host is interrupted, moves and returns")
    print(first.run(DRY_RUN))
    first.run("test ! -e /etc/lictor && systemctl is-active consul")
    assert "on them first" in hosts[3].run(f"! {MOVE}")
    with fault(first, "consul", "ProtectSystem=strict"):
        assert "pid_file" in first.run(f"! {DRY_RUN}")
    with fault(first, "lictor", "ExecStartPre=/bin/false"):
        print(first.run(f"! {MOVE}"))
    first.run("pgrep -f '^/usr/bin/consul agent' && test ! -e /var/lib/lictor")
    check_site(hosts)
    for step in STEPS:  # the command ends when it cannot print the next step
        first.attempt(f"{MOVE} | sed '/{step}/q'")
        first.run(GO_BACK)
        first.until(f"{AS_ROOT} consul kv get ready && pgrep -f '^/usr/bin/consul agent'")
        check_site(hosts)
    for step in STEPS:
        first.attempt(f"{MOVE} | sed '/{step}/q'")
    assert "answers nothing yet" in (outcome := first.run(MOVE))
    assert "-uninstall" in outcome
    first.run(f"! {CURL} localhost:8500/v1/status/leader")
    print(first.run(GO_BACK))
    assert check_site(hosts) == node_ids
    check_programs(hosts)


def move_all(hosts, node_ids):
    first = hosts[0]
    announce("All hosts move, one after the other")
    began = time.time()
    for host in hosts:
        print(outcome := host.run(MOVE))
    assert "is ready" in outcome
    assert "valid!" in host.run(outcome.rpartition(": ")[2])
    print(f"Writes paused for {(pause := check_programs(hosts, began)):.0f} s")
    assert pause < MAX_PAUSE
    check_lictor(hosts, node_ids)
    assert "Nothing to change" in first.run(MOVE)

    announce("A reboot")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.reboot(), hosts))
    check_lictor(hosts, node_ids)
    check_programs(hosts)

    announce("Without its alias, Consul does not start")
    first.run("cp --remove-destination /etc/lictor-operator/consul-unit/* /etc/systemd/system/")
    first.run("systemctl daemon-reload")
    first.run("! systemctl start consul && ! pgrep -f '^/usr/bin/consul agent'")
    first.run(MOVE)

    announce("A unit from the guide of 0.4.0 is taken over")
    hosts[3].run(SWAP_BY_HAND)
    print(hosts[3].run("lictor install && systemctl restart lictor writer job"))
    check_lictor(hosts, node_ids)


def go_back(hosts, node_ids):
    first = hosts[0]
    announce("The way back")
    for host in hosts[:3]:
        host.run(LET_A_WEEK_PASS)
    first.run(f"mv /usr/bin/consul . && ! {GO_BACK} && cp consul /usr/bin")
    assert "setcap" in first.run(f"! {GO_BACK} && mv consul /usr/bin")
    print(first.run(f"chmod -x /usr/bin/start-consul && ! {GO_BACK}"))
    first.run(f"chmod +x /usr/bin/start-consul && systemctl is-active lictor && {LET_A_WEEK_PASS}")
    check_lictor(hosts, node_ids)
    first.run(f"{AS_ROOT} consul kv put after 1 && consul kv delete ready")
    # Consul may have removed the server that moved first, so only that one can be missing.
    forgotten, second, *_ = hosts
    second.run(f"{AS_ROOT} consul services register -name=later")
    for host in hosts:
        host.run("systemctl disable --now writer job")
    with ThreadPoolExecutor() as pool:
        said, *_ = pool.map(lambda host: host.run(f"{AS_ROOT} {GO_BACK}"), hosts[1:])
    print(said)
    second.until(f"{AS_ROOT} consul kv put back 1")
    assert f"still runs on {forgotten.name}" in second.run(f"! {MOVE}")
    said_first = forgotten.run(f"{AS_ROOT} {GO_BACK}")
    assert "later" in said
    for each in (said, said_first):
        assert "added: key after" in each
        assert "deleted: key ready" in each
        assert "incomplete" not in each
    assert check_site(hosts) == node_ids
    assert first.run(f"{AS_ROOT} consul kv get ready") == "1"


def journey(hosts, add_host):
    node_ids, files = check_site(hosts), hosts[0].run(DIGEST)
    move_one(hosts, node_ids)
    move_all(hosts, node_ids)
    go_back(hosts, node_ids)
    assert hosts[0].run(DIGEST) == files
    announce("A server that has given its state does not start Consul again")
    fail_after_the_import(hosts)
    after_move.follow_guide(hosts, add_host("h5"), AS_ROOT)
    announce("Passed")


def main(journey, description):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        deb = Packages(options.packages or network.folder).built_deb()

        def add_host(name):
            (host := network.boot(name)).copy(deb)
            host.run(f"dpkg -i {deb.name}")
            return host

        hosts = [add_host(name) for name in ("h1", "h2", "h3", "h4")]
        try:
            set_up_consul(hosts)
            journey(hosts, add_host)
        except AssertionError, TimeoutError:
            for host in network.hosts.values():
                print(host.name, host.attempt("journalctl -n 150").stdout, sep="\n")
            raise


if __name__ == "__main__":
    main(journey, __doc__)
