"""The four rotations on the reference site, under traffic: ``python -m soak.rotations``.

Each runs undisturbed, with its command killed half-way, and with the leader killed half-way. The
old secret must work before and be refused afterwards. No caller retries, and no request may fail,
except one that needs the servers between the death of their leader and the end of the election.
The commands reach their agent over HTTPS, with the site's first CA file throughout.
"""

import argparse
import asyncio
import base64
import os
import signal
import socket
import ssl
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from itertools import product
from math import inf
from pathlib import Path

from support import processes
from support.site import layout, second_datacenter
from support.site.base import API, write_private
from support.site.processes import LOOPBACK, ProcessSite

from lictor.registry.hosts.credentials import read_credentials
from lictor.registry.membership import messages
from lictor.registry.membership.keyring import NONCE_SIZE, Keyring
from lictor.registry.membership.packets import PacketCodec
from lictor.runtime.tls_context import load_identity, new_context

SECRETS = ("gossip-key", "agent-ca", "mesh-root", "management-token")
KILLS = ("nothing", "command", "leader")
HALF_WAY = {
    "gossip-key": b"Step 1",  # a later step can pass between two looks of the command
    "agent-ca": b"Step 2",
    "mesh-root": b"",
    "management-token": b"",
}
"""The kill follows the first line of output that has this."""
TIMEOUT = 300.0
PAUSE = 0.2
SILENCE = 2.0
"""Seconds without an answer after which a probe concludes that none will come."""


class Traffic:
    """Requests through the mesh, and writes, reads and DNS queries at each client agent."""

    def __init__(self, site):
        self._site = site
        self._is_done = False
        self.now = asyncio.get_running_loop().time
        self.election = (inf, inf)
        self.succeeded = Counter()
        self.failures = []
        self.lost_in_election = []

    @asynccontextmanager
    async def running(self):
        teams = layout.TEAMS if self._site.proxies else ()
        callers = {f"mesh {team}": partial(self._visit, team) for team in teams}
        for name, agent in self._site.agents.items():
            if not agent.is_server:
                callers[f"write {name}"] = partial(self._call, name, "PUT", "shop/rotations?dc=dc1")
                callers[f"read {name}"] = partial(self._call, name, "GET", "shop/first?dc=dc1")
                callers[f"dns {name}"] = partial(self._resolve, name)
        async with asyncio.TaskGroup() as group:
            for name, request in callers.items():
                group.create_task(self._repeat(name, request))
            try:
                yield self
            finally:
                self._is_done = True
        assert self.succeeded.keys() == callers.keys(), self.failures

    async def _repeat(self, name, request):
        while not self._is_done:
            began = self.now()
            try:
                await request()
                self.succeeded[name] += 1
            except (OSError, AssertionError) as error:
                overlaps = self.election[0] <= self.now() and began <= self.election[1]
                is_excused = overlaps and not name.startswith("mesh")
                (self.lost_in_election if is_excused else self.failures).append(
                    f"{time.strftime('%X')} {name}: {error!r}"
                )
            await asyncio.sleep(PAUSE)

    async def _visit(self, team):
        response = await self._site.through_gateway(team)
        assert response.status == 200, (response.status, response.body)

    async def _call(self, name, method, key):
        response = await self._site.api(name, "shop").request(method, f"/v1/kv/{key}", timeout=60)
        assert response.status == 200, (response.status, response.body)

    async def _resolve(self, name):
        response = await self._site.dns(name, "shop-api.service.dc1.consul")
        assert response.rr, response.header.rcode


def answers_ping(address, name, key):
    """Whether a member answers a gossip ping that is encrypted with ``key``."""
    codec = PacketCodec(keyring=Keyring([key]), nonce=partial(os.urandom, NONCE_SIZE))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(SILENCE)
        udp.sendto(codec.seal(messages.encode(messages.Ping(1, name)), checksum=False), address)
        try:
            return bool(udp.recv(2048))
        except TimeoutError:
            return False


def accepts_certificate(address, chain, key):
    """Whether a TLS listener completes a handshake with this client certificate."""
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=False)
    load_identity(context, chain, key)
    with socket.create_connection(address, timeout=TIMEOUT) as plain:
        try:
            with context.wrap_socket(plain) as secure:
                secure.settimeout(SILENCE)
                return bool(secure.recv(1))  # TLS 1.3 refuses after the client's handshake
        except TimeoutError:
            return True
        except ssl.SSLError, ConnectionError:
            return False


async def accepts_token(site, name, token):
    response = await API(site.network, site.address(name), token).request(
        "GET", "/v1/acl/token/self"
    )
    return response.status != 403


async def probes(site, secret):
    """For each place that accepts the present value of ``secret``, a function that tries it."""
    in_thread = partial(partial, asyncio.to_thread)
    if secret == "management-token":
        return [partial(accepts_token, site, it, site.tokens["management"]) for it in site.agents]
    if secret == "gossip-key":
        pools = await site.until(partial(site.api("s0").get, "/v1/operator/keyring"))
        (key,) = map(base64.b64decode, pools[0]["Keys"])
        return [
            in_thread(answers_ping, site.address(it, "serf_lan"), it, key) for it in site.agents
        ]
    if secret == "agent-ca":
        data_dir = (await site.api("c0").get("/v1/agent/self"))["DebugConfig"]["DataDir"]
        held = read_credentials(data_dir, Path.read_bytes)
        token = held.grant.tokens.get("agent", site.tokens["c0"])
        ports = [site.address(name, "server") for name in site.servers]
        return [
            *(in_thread(accepts_certificate, port, held.chain, held.key) for port in ports),
            *(partial(accepts_token, site, name, token) for name in site.agents),
        ]
    found = []
    for team in layout.TEAMS:
        leaf = await site.api("c0", team).get(f"/v1/agent/connect/ca/leaf/{team}-web")
        sidecar = (LOOPBACK, site.port(f"{team}-api sidecar"))
        found.append(
            in_thread(accepts_certificate, sidecar, leaf["CertPEM"], leaf["PrivateKeyPEM"])
        )
    return found


@asynccontextmanager
async def command(site, secret):
    token_file = site.directory / "management.token"
    if not token_file.exists():
        write_private(token_file, site.tokens["management"].encode())
    process = await asyncio.create_subprocess_exec(
        *processes.lictor_command(),
        *("operator", "rotate", secret, f"-token-file={token_file}"),
        *(f"-http-addr={site.https_url('c0')}", f"-ca-file={site.ca_file}"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(TIMEOUT):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
        site.tokens["management"] = token_file.read_text().strip()


async def succeeds(process):
    output, _ = await process.communicate()
    assert process.returncode == 0, output.decode()


async def half_way(process, secret):
    lines = []
    async for line in process.stdout:
        if HALF_WAY[secret] in line:
            return
        lines.append(line)
    raise AssertionError(b"".join(lines).decode())


async def kill_leader(site, leader, traffic):
    traffic.election = (traffic.now(), inf)
    site.kill(leader)
    await site.leader()
    traffic.election = (traffic.election[0], traffic.now())
    await site.start(leader)


async def rotate(site, secret, kill):
    """One rotation; returns its traffic."""
    await site.until(partial(all_confirmed, site), within=TIMEOUT)
    if secret == "mesh-root" and (await site.api("s0").get("/v1/lictor/mesh-root"))["Retiring"]:
        async with command(site, secret) as process:  # finishes the rotation that aged the site
            await succeeds(process)
    tries = await probes(site, secret)

    async def all_give(verdict):
        return set(await asyncio.gather(*(each() for each in tries))) == {verdict}

    await site.until(partial(all_give, verdict=True))
    leader = await site.leader()
    async with Traffic(site).running() as traffic:
        if kill == "command":
            async with command(site, secret) as process:
                await half_way(process, secret)
        async with command(site, secret) as process:
            if kill == "leader":
                await half_way(process, secret)
                await kill_leader(site, leader, traffic)
            await succeeds(process)
        await site.until(partial(all_give, verdict=False))
        await site.until(site.all_vote)
        await asyncio.sleep(2 * SILENCE)  # connections of the old secret have a grace period
    assert not traffic.failures, Counter(traffic.failures)
    return traffic


async def all_confirmed(site):
    return not (await site.api("s0").get("/v1/lictor/rotation")).get("Waiting")


def report(site, secret, kill):
    """Run one case and print its outcome; return whether it passed."""
    try:
        traffic = site.run(rotate(site, secret, kill))
    except Exception:  # noqa: BLE001 - the other cases still run
        print(f"{secret}, {kill} killed: FAILED", traceback.format_exc(), sep="\n", flush=True)
        return False
    lost = (f"  lost with the leader: {each}" for each in traffic.lost_in_election)
    summary = f"{secret}, {kill} killed: {traffic.succeeded.total()} requests succeeded"
    print(summary, *lost, sep="\n", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--secret", choices=SECRETS, action="append", help="by default all")
    parser.add_argument("--kill", choices=KILLS, action="append", help="by default each")
    parser.add_argument("--keep", type=Path, help="a new directory for the site's files and logs")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the site is stopped
    with (
        tempfile.TemporaryDirectory(prefix="lictor-rotations-") as root,
        ProcessSite(options.keep or Path(root)) as site,
    ):
        site.run(second_datacenter.add(site))
        cases = product(options.kill or KILLS, options.secret or SECRETS)
        outcomes = [report(site, secret, kill) for kill, secret in cases]
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
