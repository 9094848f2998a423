"""The programs of the containers in ``docker_mesh.py``: ``python3 in_container.py NAME ARG...``."""

import os
import socket
import socketserver
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

PORT = 7000
LIFETIME = 3600.0
"""Seconds after which a program ends by itself."""


def ticks(interval):
    for _ in range(int(LIFETIME / interval)):
        yield
        time.sleep(interval)


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.writelines(self.rfile)


def serve():
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("", PORT), Echo).serve_forever()


def serve_grpc():
    import grpc

    method = grpc.unary_unary_rpc_method_handler(lambda request, _: request)
    handler = grpc.method_handlers_generic_handler("test.Echo", {"Echo": method})
    server = grpc.server(ThreadPoolExecutor(2), [handler])
    server.add_insecure_port(f"0.0.0.0:{PORT}")
    server.start()
    server.wait_for_termination(LIFETIME)


def expect_echo(connection):
    connection.sendall(b"hello\n")
    assert connection.recv(100) == b"hello\n"


def call(name):
    with socket.create_connection((name, PORT), timeout=5) as connection:
        expect_echo(connection)


def call_grpc(name):
    import grpc

    with grpc.insecure_channel(f"{name}:{PORT}") as channel:
        assert channel.unary_unary("/test.Echo/Echo")(b"hello", timeout=5) == b"hello"


def keep(name):
    """Use one connection, and fail when it ends."""
    with socket.create_connection((name, PORT), timeout=20) as connection:
        expect_echo(connection)
        print("connected", flush=True)
        for _ in ticks(0.1):
            expect_echo(connection)


def keep_grpc(name):
    """Call over one channel, and fail when a call does."""
    import grpc

    with grpc.insecure_channel(f"{name}:{PORT}") as channel:
        echo = channel.unary_unary("/test.Echo/Echo")
        echo(b"hello", timeout=20)
        print("connected", flush=True)
        for _ in ticks(0.1):
            echo(b"hello", timeout=20)


def knock(*addresses):
    """Dial each address all the time, and print it for each connection."""

    def dial(address):
        for _ in ticks(0.01):
            with socket.socket() as connection:
                connection.settimeout(0.05)
                if connection.connect_ex((address, PORT)) == 0:
                    os.write(1, f"{address}\n".encode())

    for address in addresses:
        threading.Thread(target=dial, args=[address]).start()


globals()[sys.argv[1]](*sys.argv[2:])
