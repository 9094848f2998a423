"""Servers on loopback for checks to probe."""

from __future__ import annotations

import asyncio

import msgspec
from support.tls_contexts import server_context

from lictor.registry.model.definitions import CheckRules

MS = 1_000_000
UNUSED = 1
"""A port of loopback where nothing listens."""


def rules(**fields):
    return msgspec.convert(fields, CheckRules)


class Web:
    """Answers every request with the bytes it was made with, and keeps the heads."""

    def __init__(self, *answers, until=b"\r\n\r\n", tls=None):
        self._until = until
        self._tls = tls
        self._answers = list(answers)
        self.heads = []
        self._busy = set()

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=self._tls)
        self.port = self._server.sockets[0].getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        return self

    async def __aexit__(self, *error):
        self._server.close()
        await self._server.wait_closed()
        await asyncio.gather(*self._busy)

    async def _serve(self, reader, writer):
        self._busy.add(asyncio.current_task())
        try:
            await self._answer(reader, writer)
        except asyncio.IncompleteReadError, ConnectionError:
            pass  # what is no request gets no answer
        finally:
            writer.close()

    async def _answer(self, reader, writer):
        head = await reader.readuntil(self._until)
        length = next(
            (
                int(line[15:])
                for line in head.split(b"\r\n")
                if line.lower().startswith(b"content-length:")
            ),
            0,
        )
        body = await reader.readexactly(length)
        self.heads.append(head + body)
        answer = self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]
        if answer is None:
            await reader.read()  # say nothing until the other side hangs up
        else:
            writer.write(answer)
            await writer.drain()


def reply(status, body=b"hello", **headers):
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def server_tls(authority, name):
    context = server_context(authority, name)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


UNTRUSTED = "TLS: no trusted CA has signed the certificate"
