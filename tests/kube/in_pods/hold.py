"""``hold HOST`` uses one connection to Redis until it breaks, or until /tmp/release exists.

It prints the time of the last answer, and whether the connection broke.
"""

import json
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

RELEASE = Path("/tmp/release")

RELEASE.unlink(missing_ok=True)
answered, until = 0.0, time.monotonic() + 600
with socket.create_connection((sys.argv[1], 6379), 10) as link, suppress(OSError):
    while not RELEASE.exists() and time.monotonic() < until:
        link.sendall(b"PING\r\n")
        if not link.recv(99):
            break
        answered = time.time()
        time.sleep(0.25)
print(json.dumps([answered, not RELEASE.exists()]))
