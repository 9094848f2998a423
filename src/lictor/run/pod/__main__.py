"""A pod's init container: waits until the node has closed the pod's ports, and carries its calls.

Every pod's start waits for this program, so it imports next to nothing. No other container of the
pod runs yet, so only the node can answer.
"""

from __future__ import annotations

import signal
import socket
import sys
from time import sleep
from typing import Final

RELAY: Final = ("127.0.0.1", 15020)
"""The port is ``PROBE_PORT`` of ``lictor.connect.units.model``."""
TIMEOUT: Final = 5.0
MIN_PAUSE: Final = 0.02
MAX_PAUSE: Final = 1.0
QUIET_TIME: Final = 2.0
"""Seconds of a wait that are not worth a log line."""
NO_PROXY: Final = "Lictor's proxy on this node: see the node's pod of the DaemonSet lictor-proxy"


def obstacle() -> str:
    """What the pod waits for; empty once it may start."""
    try:
        with socket.socket() as link:
            link.settimeout(TIMEOUT)
            link.connect(RELAY)
            link.sendall(b"GET /ready HTTP/1.0\r\n\r\n")
            head, _, body = link.makefile("rb").read().partition(b"\r\n\r\n")
    except OSError:
        return NO_PROXY
    return "" if head.startswith(b"HTTP/1.1 200 ") else body.decode(errors="replace") or NO_PROXY


def main() -> None:
    """Wait. The second argument is the pod's settings, which the node reads from Kubernetes."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # process 1 would ignore it
    if sys.argv[1:2] != ["wait"]:
        sys.exit("Error: this image has no sidecar. Apply the pod's manifest without `inject`.")
    waited, logged = 0.0, ""
    while waiting_for := obstacle():
        if waiting_for != logged and waited >= QUIET_TIME:
            sys.stderr.write(f"Waiting: {waiting_for}\n")
            logged = waiting_for
        sleep(pause := min(max(waited / 20, MIN_PAUSE), MAX_PAUSE))
        waited += pause
    sys.stderr.write("The pod is in the mesh.\n")


if __name__ == "__main__":
    main()
