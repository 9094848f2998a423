"""A shell on the host ``c1``, with functions that reach the other hosts and change the network."""

import os
import subprocess
import sys
import threading
from pathlib import Path

from support.router import Link

USAGE = """\
on HOST COMMAND...                       run a command on s1, s2, s3, c1 or c2 (10.78.0.1 to 5)
net link [RTT_MS [LOSS_PERCENT [MBIT]]]  set the quality of all links
net cut HOST [DESTINATION]               drop a host's packets, or only those to DESTINATION
net heal                                 undo all cuts
Each host's files and agent.log are in $CLUSTER/HOST. `exit` ends the cluster."""
FUNCTIONS = """
on() { nsenter --net="$CLUSTER/$1.net" "${@:2}"; }
net() { echo "$@" > "$CLUSTER/net"; }
export -f on net
exec bash --norc
"""


def run(cluster):
    """The shell's exit code. It reads commands from standard input."""
    for name, host in cluster.hosts.items():
        (cluster.directory / f"{name}.net").symlink_to(host.namespace.path)
    os.mkfifo(cluster.directory / "net")
    threading.Thread(target=_serve, args=(cluster,), daemon=True).start()
    host = cluster.hosts["c1"]
    environment = os.environ | {
        "CLUSTER": str(cluster.directory),
        "CONSUL_HTTP_ADDR": host.url,
        "CONSUL_HTTP_TOKEN": host.token,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    print(f"CLUSTER={cluster.directory}\n{USAGE}")
    return host.namespace(subprocess.Popen, ["bash", "-c", FUNCTIONS], env=environment).wait()


def _serve(cluster):
    # also open for writing, so that it does not end with each writer
    with os.fdopen(os.open(cluster.directory / "net", os.O_RDWR)) as lines:
        for line in lines:
            try:
                _change(cluster, line.split())
            except (KeyError, TypeError, ValueError) as error:
                print(f"net: {error!r}\n{USAGE}", file=sys.stderr)


def _change(cluster, words):
    router, hosts = cluster.router, cluster.hosts
    match words:
        case ["link", *numbers] if (link := Link(*map(float, numbers))).mbit > 0:
            router.link = link
        case ["cut", name]:
            router.isolate(hosts[name].ip)
        case ["cut", source, destination]:
            router.dropped.add((hosts[source].ip, hosts[destination].ip))
        case ["heal"]:
            router.heal()
        case _:
            raise ValueError(" ".join(words))
