"""The health check of the sync in lictor.yml. The image has no curl, and urllib is slow to load."""

import socket
import sys

try:
    with socket.create_connection(("127.0.0.1", 8080), timeout=5) as link:
        link.sendall(b"GET /ready HTTP/1.0\r\n\r\n")
        head, _, body = link.makefile("rb").read().partition(b"\r\n\r\n")
except OSError as error:
    sys.exit(f"the sync does not answer: {error}")
sys.exit(0 if head.split()[1:2] == [b"200"] else body.decode())
