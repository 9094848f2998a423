"""Clients that send a request exactly as given, and an application that reports what it got."""

import http.client
import json
import socket
from contextlib import closing
from typing import NamedTuple

import h2.config
import h2.connection
import h2.events

TIMEOUT = 20


class Sent(NamedTuple):
    """A request. Its text is sent as UTF-8, and a surrogate as the byte that it stands for."""

    target: str = "/"
    headers: tuple = ()
    method: str = "GET"
    trailers: tuple = ()
    host: str = "db.test"


class Seen(NamedTuple):
    """A request at the application; header names are in lower case."""

    method: str
    target: str
    headers: list
    trailers: list


def _raw(text):
    return text.encode(errors="surrogateescape")


def _fields(stream):
    lines = (line.decode(errors="surrogateescape") for line in iter(stream.readline, b"\r\n"))
    found = []
    for line in lines:
        if not line:
            raise ConnectionResetError
        name, _, value = line.partition(":")
        found.append((name.lower(), value.strip(" \t\r\n")))
    return found


def report(connected):
    """Serve HTTP/1.1, answering each request with its :class:`Seen`."""
    with connected.makefile("rb") as stream:
        while line := stream.readline():
            method, target, _ = line.decode("latin-1").split(" ")
            headers, trailers = _fields(stream), []
            if ("transfer-encoding", "chunked") in headers:
                while size := int(stream.readline() or b"0", 16):
                    stream.read(size + 2)
                trailers = _fields(stream)
            body = json.dumps([method, target, headers, trailers]).encode()
            connected.sendall(
                b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
            )


def ask(port, sent, *, context=None, http2=False):
    """The status of ``sent`` on a new connection, and its :class:`Seen` or ``None``."""
    connected = socket.create_connection(("127.0.0.1", port), TIMEOUT)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with context.wrap_socket(connected) if context else connected as stream:
        status, body = (_http2 if http2 else _http1)(stream, sent)
    if status != 200:
        return status, None
    method, target, *fields = json.loads(body)
    return status, Seen(method, target, *([tuple(each) for each in one] for one in fields))


def _http1(stream, sent):
    lines = [f"{sent.method} {sent.target} HTTP/1.1", f"Host: {sent.host}"]
    lines += map(": ".join, sent.headers)
    if sent.trailers:
        lines += ["Transfer-Encoding: chunked", "", "1", "x", "0", *map(": ".join, sent.trailers)]
    stream.sendall(_raw("\r\n".join([*lines, "", ""])))
    with closing(http.client.HTTPResponse(stream)) as response:
        response.begin()
        return response.status, response.read()


def _http2(stream, sent):
    """A stream or connection that is reset counts as 400."""
    config = h2.config.H2Configuration(
        validate_outbound_headers=False, normalize_outbound_headers=False
    )
    peer = h2.connection.H2Connection(config)
    peer.initiate_connection()
    head = [(":method", sent.method), (":scheme", "http"), (":authority", sent.host)]
    head += [(":path", sent.target), *sent.headers]
    peer.send_headers(
        1, [(_raw(k.lower()), _raw(v)) for k, v in head], end_stream=not sent.trailers
    )
    if sent.trailers:
        peer.send_data(1, b"x")
        peer.send_headers(1, [(k.lower(), v) for k, v in sent.trailers], end_stream=True)
    stream.sendall(peer.data_to_send())
    status, body = 400, b""
    while received := stream.recv(65536):
        for event in peer.receive_data(received):
            if isinstance(event, h2.events.ResponseReceived):
                status = int(dict(event.headers)[b":status"])
            elif isinstance(event, h2.events.DataReceived):
                body += event.data
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                return status, body
    return status, body
