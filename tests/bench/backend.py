"""A fast HTTP server to put behind proxies: ``python -m bench.backend PORT``.

It answers every request alike; ``GET /bulk`` is answered by bytes without end.
"""

from __future__ import annotations

import select
import socket
import sys

BODY = b"x" * 100
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(BODY), BODY)
LAST_ANSWER = ANSWER.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
ENDLESS_HEAD = b"HTTP/1.1 200 OK\r\n\r\n"
ENDLESS = b"z" * (1 << 20)


class Backend:
    """One epoll loop; nobody sends it more than one request at a time on a connection."""

    def __init__(self, port: int, host: str = "127.0.0.1") -> None:
        self.listener = socket.create_server((host, port), backlog=4096)
        self.listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.listener.setblocking(False)
        self.epoll = select.epoll()
        self.epoll.register(self.listener, select.EPOLLIN)
        self.connections: dict[int, socket.socket] = {}

    def run(self) -> None:
        while True:
            for fd, event in self.epoll.poll():
                if fd == self.listener.fileno():
                    self.accept()
                else:
                    self.serve(fd, self.connections[fd], event)

    def accept(self) -> None:
        try:
            accepted, _ = self.listener.accept()
        except BlockingIOError:
            return
        accepted.setblocking(False)
        self.connections[accepted.fileno()] = accepted
        self.epoll.register(accepted, select.EPOLLIN)

    def serve(self, fd: int, connection: socket.socket, event: int) -> None:
        try:
            if event & select.EPOLLOUT:
                connection.send(ENDLESS)
                return
            request = connection.recv(65536)
            if request.startswith(b"GET /bulk"):
                connection.send(ENDLESS_HEAD)
                self.epoll.modify(fd, select.EPOLLIN | select.EPOLLOUT)
            elif not request:
                self.close(fd)
            elif b"close" in request:
                connection.send(LAST_ANSWER)
                self.close(fd)
            else:
                connection.send(ANSWER)
        except BlockingIOError:
            return
        except OSError:
            self.close(fd)

    def close(self, fd: int) -> None:
        self.epoll.unregister(fd)
        self.connections.pop(fd).close()


if __name__ == "__main__":
    Backend(int(sys.argv[1]), *sys.argv[2:]).run()
