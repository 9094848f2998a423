"""The site of ``from_consul`` moves without a pause, after one attempt that it takes back.

    PYTHONPATH=tests python -m soak.hosts.live_move

It needs root. The commands are those of the guide, and the one that the first of them prints.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from support import markdown

from .from_consul import (
    DIGEST,
    LET_A_WEEK_PASS,
    ROOT,
    check_lictor,
    check_programs,
    check_site,
    fault,
    main,
    read,
)
from .network import announce

GUIDE = markdown.ROOT / "docs/guides/migrating.md"
_, EXPORT, STEP, _, STATUS, FINISH, _, GO_BACK, ABORT = "\n".join(
    text.strip() for _, text in markdown.blocks(GUIDE, "sh")
).splitlines()
MOST_COMMANDS = 25
SPLIT_STEPS = ("split.json", "enable --now", "zy-lictor", "Stop Consul", "Run mv")
MERGE_STEPS = ("consul.json", "restart", "Let the server", "Delete the token")


class Operator:
    def __init__(self):
        self.typed = []

    def run(self, host, command):
        self.typed.append(host.name)
        print(f"{time.time():.1f} {host.name}$ {command}", flush=True)
        print(output := host.run(f"{EXPORT}; {command}"), flush=True)
        return output

    def interrupt(self, host, command, steps):
        for step in steps:  # the command ends when it cannot print the next step
            print(host.attempt(f"{EXPORT}; {command} | sed '/{step}/q'").stdout, flush=True)

    def start(self, servers):
        for host in servers:
            advice = self.run(host, STEP)
        self.run(servers[-1], next(it for it in advice.splitlines() if "migrate start" in it))

    def swap(self, host):
        assert "Move the next host" in self.run(host, STEP)
        self.typed.append(host.name)
        host.until(f"{EXPORT}; {STATUS}")


def voters(host):
    servers = read(host, "operator/raft/configuration")["Servers"]
    return sorted(each["Node"] for each in servers)


def check_traces(hosts):
    """No server, unit or token of the move is left."""
    assert voters(hosts[0]) == ["h1", "h2", "h3"]
    assert not any("lictor-move" in each["Name"] for each in read(hosts[0], "acl/policies"))
    for host in hosts:
        host.run("! pgrep -f '[=]/etc/lictor-move'")
        assert "lictor-move" not in host.run("ls /etc /etc/systemd/system")


def take_back(hosts):
    first, _, _, client = hosts
    operator, files = Operator(), first.run(DIGEST)
    announce("Refusals, and a dry run")
    assert "CONSUL_HTTP_TOKEN_FILE" in first.run(f"! {STEP}")
    operator.run(first, f"{STEP} -dry-run")
    first.run("test ! -e /etc/lictor-move")

    announce("An interrupted split is undone")
    operator.interrupt(first, STEP, ["Stop Consul"])
    operator.run(first, GO_BACK)
    check_traces(hosts)

    announce("An interrupted split is repeated; two hosts move, and return")
    operator.interrupt(first, STEP, SPLIT_STEPS)
    operator.start(hosts[:3])
    assert "add -live" in client.run("! lictor install -from-consul")
    with fault(client, "lictor", "ExecStartPre=/bin/false"):
        print(client.run(f"{EXPORT}; ! {STEP}"))
    client.run("pgrep -f '^/usr/bin/consul agent'")
    check_site(hosts)
    for host in (first, client):
        operator.swap(host)
    check_site(hosts)
    first.run(f"{EXPORT}; consul services register -name=later")
    assert "later" in operator.run(first, GO_BACK)
    operator.run(client, GO_BACK)
    check_site(hosts)
    assert "migrate abort" in first.run(f"{EXPORT}; ! {GO_BACK}")
    operator.run(first, ABORT)
    for host in hosts[:3]:
        host.run(LET_A_WEEK_PASS)
    for host in hosts:
        operator.run(host, GO_BACK)
    check_traces(hosts)
    assert first.run(DIGEST) == files


def journey(hosts, _):
    first, operator, node_ids = hosts[0], Operator(), check_site(hosts)
    for host in hosts:
        host.write("consul.token", ROOT)
    take_back(hosts)
    assert check_site(hosts) == node_ids
    check_programs(hosts)

    announce("The move")
    began = time.time()
    operator.start(hosts[:3])
    for host in hosts:
        operator.swap(host)
    operator.run(first, FINISH)
    assert "finished" in first.run(f"{EXPORT}; ! {GO_BACK}")
    operator.interrupt(first, STEP, MERGE_STEPS)
    for host in hosts:
        operator.run(host, STEP)
    # Each server also has the package, the token's file and its variable.
    count = sum(name != "h4" for name in operator.typed) + 3 * 3
    print(f"{count} commands; a host could not write for {check_programs(hosts, began):.0f} s")
    assert count <= MOST_COMMANDS
    check_traces(hosts)
    check_lictor(hosts, node_ids)
    assert "Nothing to change" in first.run("lictor install")

    announce("A reboot")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.reboot(), hosts))
    check_lictor(hosts, node_ids)
    check_programs(hosts)
    announce("Passed")


if __name__ == "__main__":
    main(journey, __doc__)
