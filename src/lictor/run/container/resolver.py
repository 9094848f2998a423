"""Answers a container's queries for ``.consul``, and passes the others to its name server.

The agent's DNS port is seldom in a container's reach, so the resolver asks the agent over HTTP.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import structlog

from lictor.client.errors import AgentError, PermissionDenied
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.run.agent import AgentLink
from lictor.runtime.interfaces import Clock

TIMEOUT: Final = 5.0
MAX_QUERIES: Final = 256
"""The queries that are served at one time. Further ones wait in the socket."""
_SERVICE: Final = re.compile(r"([\w-]+)\.(service|connect|virtual)\.consul\.")

log = structlog.get_logger("dns")


class Resolver:
    """The DNS server of one container or pod.

    ``snapshot`` gives the proxy's configuration, which outlasts an outage of the agent. With
    ``may_forward``, the pod's name server gets the queries that the agent does not resolve.
    ``new_socket`` makes a UDP socket in the unit's network.
    """

    def __init__(
        self,
        agent: AgentLink,
        clock: Clock,
        snapshot: Callable[[], Snapshot | None],
        *,
        may_forward: bool = False,
        new_socket: Callable[[], socket.socket] = partial(socket.socket, type=socket.SOCK_DGRAM),  # noqa: B008
    ) -> None:
        self._new_socket = new_socket
        self._may_forward = may_forward
        self._agent = agent
        self._clock = clock
        self._snapshot = snapshot
        self._failure = ""

    async def serve(self, bound: socket.socket, name_server: tuple[str, int]) -> None:
        """Answer until cancelled."""
        loop, slots = asyncio.get_running_loop(), asyncio.Semaphore(MAX_QUERIES)

        async def respond(query: bytes, client: tuple[str, int]) -> None:
            try:
                async with self._clock.timeout(TIMEOUT):
                    reply = await self.answer(query) or await self._forward(query, name_server)
                bound.sendto(reply, client)
            except OSError as error:  # the client asks again
                log.debug("query not answered", error=str(error))
            finally:
                slots.release()

        bound.settimeout(0)
        async with asyncio.TaskGroup() as tasks:
            while await slots.acquire():
                tasks.create_task(respond(*await loop.sock_recvfrom(bound, 4096)))

    async def answer(self, query: bytes) -> bytes | None:
        """The reply, if ``query`` is for a name below ``.consul``."""
        if b"\x06consul\0" not in query[13:].lower():
            return None
        from dnslib import QTYPE, RCODE, RR, DNSError, DNSRecord  # most containers never need it

        try:
            request = DNSRecord.parse(query)
            reply, name, kind = request.reply(), str(request.q.qname), QTYPE[request.q.qtype]
            try:
                found = await self._look_up(name, kind)
                if self._may_forward and (found["Rcode"] != "NOERROR" or found.get("Unseen")):
                    return None
            except AgentError as error:
                if self._may_forward and isinstance(error, PermissionDenied):
                    return None
                if self._failure != str(error):
                    log.warning("the agent did not resolve a name", error=str(error))
                found, self._failure = {"Rcode": "SERVFAIL"}, str(error)
            reply.header.rcode = getattr(RCODE, found["Rcode"])
            reply.add_answer(*RR.fromZone("\n".join(found.get("Answers") or ())))
            reply.add_ar(*RR.fromZone("\n".join(found.get("Additional") or ())))
            return bytes(reply.pack())
        except DNSError, ValueError, IndexError:  # the name server has its own errors for these
            return None

    async def _look_up(self, name: str, kind: str) -> Any:
        """Resolve ``name``. A mesh service gets its virtual address, as its ports are closed."""
        match = _SERVICE.fullmatch(name.lower())
        if match and kind in {"A", "AAAA"} and (address := await self._virtual_address(match[1])):
            answers = [f"{name} 0 IN A {address}"] if kind == "A" else []
            return {"Rcode": "NOERROR", "Answers": answers}
        return await self._explain(name, kind)

    async def _virtual_address(self, service: str) -> str:
        snapshot = self._snapshot()
        for each in snapshot.upstreams if snapshot else ():
            if each.name.lower() == service and each.chain and each.chain.auto_virtual_ips:
                return each.chain.auto_virtual_ips[0]
        if self._may_forward:
            chain = (await self._agent.get(f"/v1/discovery-chain/{service}"))["Chain"]
            return str(next(iter(chain.get("AutoVirtualIPs") or ()), ""))
        answers = (await self._explain(f"{service}.virtual.consul.", "A"))["Answers"]
        return str(answers[0].split()[-1]) if answers else ""

    async def _explain(self, name: str, kind: str) -> Any:
        query = {"name": name, "type": kind, "diagnose": "false"}
        return await self._agent.get("/v1/lictor/dns/explain", query)

    async def _forward(self, query: bytes, name_server: tuple[str, int]) -> bytes:
        with self._new_socket() as link:
            link.settimeout(0.0)
            link.connect(name_server)
            link.send(query)
            return await asyncio.get_running_loop().sock_recv(link, 65535)
