"""Closes the container's ports, gives up root, and only then loads the proxy."""

from __future__ import annotations

import os
import signal
import sys
import time

import msgspec

from lictor.connect.firewall.kernel import FirewallError
from lictor.connect.units.model import LOG_TIME, USER, Unit

from .network import capture


def main() -> None:
    """Run with the settings in the first argument."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # process 1 would ignore it
    settings = msgspec.json.decode(sys.argv[1], type=Unit)
    try:
        sockets = capture(settings)
    except (FirewallError, OSError) as error:
        sys.stderr.write(f"Error: cannot take over the container's network: {error}\n")
        time.sleep(LOG_TIME)
        sys.exit(1)
    os.setgroups([])
    os.setgid(USER)
    os.setuid(USER)
    from .sidecar import run

    run(settings, sockets)


if __name__ == "__main__":
    main()
