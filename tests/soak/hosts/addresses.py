"""Hosts whose addresses come late or change, and a secondary whose primary is rebuilt elsewhere.

    PYTHONPATH=tests python -m soak.hosts.addresses

It needs root. A host's interface on the bridge stands for its tunnel, and a pair of virtual
interfaces inside the host for a LAN that has the default route and leads nowhere.
"""

import argparse
import signal
import time
from pathlib import Path

from .network import Network, announce
from .packages import Packages
from .rebuild import REBUILD, pipe

TUNNEL = "/etc/systemd/network/10-host0.network"
LAN = {
    "20-lan.netdev": "[NetDev]\nName=lan\nKind=veth\n[Peer]\nName=router\n",
    "20-router.network": "[Match]\nName=router\n[Network]\nLinkLocalAddressing=no\n",
    "20-lan.network": "[Match]\nName=lan\n[Network]\nAddress=192.168.1.5/24\nGateway=192.168.1.1\n",
}
OPEN_PORTS = "nft delete table inet firewall"
LATE = 12
"""Seconds."""


def until_member(server, host):
    """Wait until ``host`` is alive at its address, in gossip and in DNS."""
    server.until(f"lictor members | grep -E '^{host.name} +{host.address}:8301 +alive'")
    host.until(f"resolvectl query --cache=no {host.name}.node.consul | grep -w {host.address}")


def reboot_with_late_tunnel(server, host):
    for name, text in LAN.items():
        host.write(f"/etc/systemd/network/{name}", text)
    host.run(f"mv {TUNNEL} tunnel; systemctl mask systemd-networkd-wait-online")
    host.shut_down()
    host.until("journalctl -b -u lictor | grep 'Waiting for'")
    time.sleep(LATE)
    host.run("ip route get 10.0.0.254 | grep 192.168.1.5")
    host.run(f"mv tunnel {TUNNEL}; networkctl reload")
    host.wait_until_booted()
    until_member(server, host)
    host.run("! ss -lntu | grep -E '192.168.1.5:8[35]0'")


def renumber(*hosts):
    for host in hosts:
        network, _, number = host.address.rpartition(".")
        old, host.address = host.address, f"{network}.{int(number) + 50}"
        host.run(f"sed -i s/{old}/{host.address}/ {TUNNEL}; networkctl reload")


def close_ports(host, match):
    chain = "add chain inet firewall input { type filter hook input priority 0; }"
    rule = f"add rule inet firewall input iif host0 ct state new {match} drop"
    host.run(f"nft 'add table inet firewall; {chain}; {rule}'")


def enroll_behind_firewall(network, server, host, flags, port):
    """The command names the closed port, and is repeated once that is open."""
    close_ports(host, "")
    invite = f"ssh {server.name} lictor host invite {flags}"
    output = network.attempt(f"{invite} | ssh {host.name} lictor install -enroll-file=-").stdout
    print(output)
    assert f"{host.address}:{port}" in output
    assert "is ready" not in output
    host.run(OPEN_PORTS)
    assert "is ready" in host.run("lictor install")


def follow_addresses(network, s1, s2, app):
    s1.run("lictor install -new-cluster")
    enroll_behind_firewall(network, s1, app, "", 8301)
    for title, host in (("A client", app), ("The only server", s1)):
        announce(f"{title} boots with a late tunnel")
        reboot_with_late_tunnel(s1, host)
        announce(f"{title} gets a new lease while it runs")
        renumber(host)
        until_member(s1, host)
    s1.run("! journalctl -b -u lictor | grep 'join failed'")
    app.until("lictor kv get motd 2>&1 | grep -i 'permission denied'")

    enroll_behind_firewall(network, s1, s2, "-server", 8300)
    announce("One of two servers boots with a late tunnel")
    reboot_with_late_tunnel(s1, s2)
    s1.until("lictor kv put motd hello")


def follow_rebuilt_primary(network, s1, s2, far, new):
    announce("Adding a secondary behind a closed WAN gossip port")
    for server in (s1, s2):
        close_ports(server, f"th dport 8302 ip saddr {far.address}")
    invite = "ssh s1 lictor host invite -server -datacenter=dc2 -bootstrap-expect=1"
    refused = network.attempt(f"{invite} | ssh far lictor install -enroll-file=- -timeout=40s")
    print(refused.stdout)
    assert refused.returncode != 0
    assert f"{s1.address}:8302" in refused.stdout
    print(found := far.attempt("lictor doctor").stdout)
    assert f"{s1.address}:8302" in found.partition("\n\n")[0]
    s1.until("lictor doctor | grep 'dc2: it has enrolled servers'")
    for server in (s1, s2):
        server.run(OPEN_PORTS)
    print(far.run("lictor install"))

    announce("Rebuilding the primary at a new address")
    s1.run("lictor snapshot save backup.snap")
    pipe(network, "ssh s1 cat backup.snap | ssh new 'cat > backup.snap'")
    for server in (s1, s2):
        server.run("systemctl kill -s KILL lictor; systemctl stop lictor")
    print(advice := new.run(REBUILD))
    setting = f'retry_join_wan = ["{new.address}"]'
    assert setting in advice
    new.until("lictor doctor | grep 'dc2: it has enrolled servers'")
    new.until("lictor doctor | grep 'app: it is enrolled'")
    print(new.attempt("lictor doctor").stdout)
    far.write("/etc/lictor/join.hcl", f"{setting}\n")
    far.run("systemctl restart lictor")
    new.run("lictor acl policy create -name=after-the-rebuild -rules='operator = \"read\"'")
    new.until("lictor acl policy list -datacenter=dc2 | grep after-the-rebuild")
    new.until("lictor kv put -datacenter=dc2 motd hello")
    new.until("lictor host list | grep -E '^far .* [0-9]+[.][0-9]+[.][0-9]+'")
    assert "tokens.replication" not in far.run("lictor install; lictor validate /etc/lictor")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        deb = Packages(options.packages or network.folder).built_deb()
        s1, s2, app, far, new = map(network.boot, ("s1", "s2", "app", "far", "new"))
        for host in network.hosts.values():
            host.copy(deb)
            host.run(f"dpkg -i {deb.name}")
        try:
            follow_addresses(network, s1, s2, app)
            follow_rebuilt_primary(network, s1, s2, far, new)
            for host in network.hosts.values():
                host.run("! journalctl | grep -A30 Traceback")
        except BaseException:
            for name, host in network.hosts.items():
                print(name, host.attempt("journalctl -u lictor -n 60").stdout, sep="\n")
            raise
    announce("Passed")


if __name__ == "__main__":
    main()
