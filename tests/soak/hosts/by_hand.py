"""Boot bare hosts, and keep them until this program is interrupted. It needs root.

    PYTHONPATH=tests python -m soak.hosts.by_hand s1 s2 old:11

It prints a line for your shell, after which `ssh s1 COMMAND` runs a command on that host.
"""

import argparse
import signal
import time
from contextlib import suppress

from .network import Network


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("hosts", nargs="+", metavar="NAME[:DEBIAN_VERSION]")
    parser.add_argument("--minutes", type=float, default=60, help="when to end at the latest")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), Network() as network:
        for word in options.hosts:
            name, _, version = word.partition(":")
            print(f"# {name} is at {network.boot(name, int(version or 12)).address}")
        print(f'ssh() {{ {network.folder}/bin/ssh "$@"; }}', flush=True)
        time.sleep(60 * options.minutes)


if __name__ == "__main__":
    main()
