"""A server and a client that report what they see. This file runs in containers.

``probe.py serve PORTS`` answers with its host name, the port and the caller's address.
``probe.py ask`` and ``probe.py watch`` read calls from stdin, and print a result for each.
All input and output is JSON. A port's protocol is one of the keys of :data:`CLIENTS`.
"""

from __future__ import annotations

import errno
import http.client
import json
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, ResponseReceived, StreamEnded

TIMEOUT_SECONDS = 6.0
HOLD_SECONDS = 3.0
WATCH_SECONDS = 60.0
STEADY_CALLS = 10
GREETING = b"hello\n"
UNREACHABLE = {errno.EHOSTUNREACH, errno.ENETUNREACH}


def reply(link, peer, seconds=0):
    """What a server says, after a delay that the caller chose."""
    time.sleep(seconds)
    seen = {"host": socket.gethostname(), "port": link.getsockname()[1]}
    return json.dumps(seen | {"peer": peer[0].removeprefix("::ffff:")}).encode()


def serve_tcp(link, peer):
    """The server speaks first, and answers after the caller has closed its half."""
    link.sendall(GREETING)
    if (seconds := link.makefile("rb").read()).isdigit():
        link.sendall(reply(link, peer, int(seconds)))


def serve_http(link, peer):
    """The path is the delay, or ``/metrics``."""
    stream = link.makefile("rb")
    while request := stream.readline().split():
        headers = http.client.parse_headers(stream)
        if request[1] == b"/metrics":
            body = f'replica{{host="{socket.gethostname()}"}} 1\n'.encode()
        else:
            body = reply(link, peer, int(request[1][1:] or 0))
        link.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        if headers["Connection"] == "close":
            return


def serve_http2(link, peer):
    """The path is the delay. Each stream has a thread, since a proxy shares its connections."""
    connection, lock = H2Connection(H2Configuration(client_side=False)), threading.Lock()
    connection.initiate_connection()

    def answer(event):
        body = reply(link, peer, int(dict(event.headers)[b":path"][1:]))
        with lock:
            connection.send_headers(event.stream_id, [(":status", "200")])
            connection.send_data(event.stream_id, body, end_stream=True)
            link.sendall(connection.data_to_send())

    while data := link.recv(65536):
        with lock:
            events = connection.receive_data(data)
            link.sendall(connection.data_to_send())
        for event in events:
            if isinstance(event, RequestReceived):
                threading.Thread(target=answer, args=[event]).start()


SERVERS = {"tcp": serve_tcp, "http": serve_http, "http2": serve_http2}


def listen(address, number, protocol):
    """Serve one port for ever. The address ``::`` includes IPv4."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    if protocol == "udp":
        link = socket.socket(family, socket.SOCK_DGRAM)
        link.bind((address, number))
        while True:
            _, peer = link.recvfrom(99)
            link.sendto(reply(link, peer), peer)

    def handle(link, peer):
        with link, suppress(ConnectionError):  # checks and scans hang up
            SERVERS[protocol](link, peer)

    server = socket.create_server(
        (address, number), family=family, backlog=512, dualstack_ipv6=address == "::"
    )
    while True:
        threading.Thread(target=handle, args=server.accept()).start()


def ask_tcp(link, seconds):
    stream = link.makefile("rb")
    if stream.readline() != GREETING:
        raise ConnectionResetError
    link.sendall(b"%d" % seconds)
    link.shutdown(socket.SHUT_WR)
    return json.loads(stream.read())


def ask_http(link, seconds):
    link.sendall(b"GET /%d HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n" % seconds)
    with http.client.HTTPResponse(link) as response:
        response.begin()
        return json.loads(response.read()) if response.status == 200 else str(response.status)


def ask_status(link, _):
    """For any HTTP server."""
    link.sendall(b"GET / HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n")
    with http.client.HTTPResponse(link) as response:
        response.begin()
        return str(response.status)


def ask_http2(link, seconds):
    connection, body = H2Connection(), b""
    connection.initiate_connection()
    request = {":method": "GET", ":scheme": "http", ":authority": "probe", ":path": f"/{seconds}"}
    connection.send_headers(1, list(request.items()), end_stream=True)
    link.sendall(connection.data_to_send())
    while data := link.recv(65536):
        for event in connection.receive_data(data):
            if isinstance(event, ResponseReceived):
                if (status := dict(event.headers)[b":status"]) != b"200":
                    return status.decode()
            elif isinstance(event, DataReceived):
                body += event.data
            elif isinstance(event, StreamEnded):
                return json.loads(body)
        link.sendall(connection.data_to_send())
    raise ConnectionResetError


def ask_udp(link, _):
    link.send(b"?")
    return json.loads(link.recv(999))


def ask_any(link, _):
    """For a server of any protocol: it greets, or it waits for the caller to speak."""
    link.settimeout(HOLD_SECONDS)
    with suppress(TimeoutError):
        if not link.recv(1):
            raise ConnectionResetError
    return "open"


CLIENTS = {
    "tcp": ask_tcp,
    "http": ask_http,
    "http2": ask_http2,
    "udp": ask_udp,
    "any": ask_any,
    "status": ask_status,
}


def ask(call, timeout=TIMEOUT_SECONDS):
    """The server's reply, an HTTP status, or how the call failed. A name is resolved to IPv4."""
    host, number, protocol, seconds = call
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    try:
        with socket.socket(family, kind) as link:
            link.settimeout(timeout + seconds)
            link.connect((host, number))
            return CLIENTS[protocol](link, seconds)
    except ConnectionRefusedError:
        return "refused"
    except ConnectionError:
        return "reset"
    except socket.gaierror:
        return "unknown name"
    except OSError as error:
        # the age of an ARP entry decides between these two
        is_silent = isinstance(error, TimeoutError) or error.errno in UNREACHABLE
        return "no answer" if is_silent else repr(error)
    except (ValueError, http.client.HTTPException) as error:
        return repr(error)


def watch(call):
    """Seconds until the last failure before the calls succeed steadily."""
    began = failed = time.monotonic()
    successes = 0
    while successes < STEADY_CALLS and time.monotonic() < began + WATCH_SECONDS:
        if isinstance(ask(call, timeout=2), dict):
            successes += 1
        else:
            successes, failed = 0, time.monotonic()
        time.sleep(0.2)
    return failed - began


def main():
    if sys.argv[1] == "serve":
        for port in json.loads(sys.argv[2]):
            threading.Thread(target=listen, args=port, daemon=True).start()
        threading.Event().wait()
    function = {"ask": ask, "watch": watch}[sys.argv[1]]
    with ThreadPoolExecutor(400) as pool:
        results = []
        for call in json.load(sys.stdin):
            results.append(pool.submit(function, call))
            time.sleep(0.02)  # a burst of handshakes would measure the machine
        json.dump([each.result() for each in results], sys.stdout)


if __name__ == "__main__":
    main()
