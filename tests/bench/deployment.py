"""A small production deployment: a durable server and a client agent, with ACLs, TLS and data."""

from __future__ import annotations

import base64
import http.client
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path

import msgspec
import trustme
from support.polling import attempts
from support.processes import Agent, ProcessFailed, free_port

KEYS = 100_000
SERVICES = 500
INSTANCES = 10
"""Of each service, on as many nodes. There are as many nodes as services."""

MANAGEMENT = "6a1253d2-1785-24fd-91c2-f8e78c745511"
TOKEN = "45a3bd52-07c7-47a4-52fd-0745e0cfe967"
"""The token of all measured requests."""

RULES = """
key_prefix "app/" { policy = "write" }
service_prefix "svc-" { policy = "write" }
node_prefix "" { policy = "read" }
"""
DNS_RULES = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'

OPERATIONS = 64
"""Of one transaction."""


def await_read(agent: Agent, path: str, token: str) -> None:
    """Wait until ``token`` can read ``path`` at an agent that is starting."""
    for _ in attempts(f"{path} at {agent.name}", seconds=60):
        agent.check_running()
        try:
            if agent.request("GET", path, headers={"X-Consul-Token": token}).status == 200:
                return
        except OSError, http.client.HTTPException:
            continue


def put_all(agent: Agent, path: str, bodies: Iterable[object]) -> None:
    """PUT each of ``bodies`` as JSON with the management token, a few at a time."""

    def put(body: object) -> None:
        headers = {"X-Consul-Token": MANAGEMENT}
        done = agent.request("PUT", path, msgspec.json.encode(body), headers, timeout=60)
        if done.status != 200:
            raise ProcessFailed(f"PUT {path}: {done.status} {done.text[:300]}")

    remaining = iter(bodies)
    with ThreadPoolExecutor(4) as pool:
        while batch := list(islice(remaining, 256)):
            list(pool.map(put, batch))


def transact(agent: Agent, operations: Iterable[object]) -> None:
    """Apply ``operations`` in transactions, in no particular order."""
    remaining = iter(operations)
    put_all(agent, "/v1/txn", iter(lambda: list(islice(remaining, OPERATIONS)), []))


class Deployment:
    """One side of the benchmark. ``scale`` multiplies the keys and the services."""

    def __init__(self, command: Sequence[str], directory: Path, *, scale: int = 1) -> None:
        self.command = list(command)
        self.directory = directory
        self.keys, self.services = KEYS * scale, SERVICES * scale
        self.https_port = free_port()
        self.server = Agent("server", command, directory / "server")
        self.client = Agent("client", command, directory / "client", is_server=False)

    def start(self) -> None:
        """Start both agents and load the data."""
        self.directory.mkdir(parents=True, exist_ok=True)
        certificate = trustme.CA().issue_cert("127.0.0.1")
        certificate.cert_chain_pems[0].write_to_path(self.directory / "cert.pem")
        certificate.private_key_pem.write_to_path(self.directory / "key.pem")
        acl = '-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ {} }} }}'
        self.server.arguments = [
            '-hcl=primary_datacenter = "dc1"',
            acl.format(f'master = "{MANAGEMENT}", agent = "{MANAGEMENT}"'),
            f'-hcl=cert_file = "{self.directory / "cert.pem"}"',
            f'-hcl=key_file = "{self.directory / "key.pem"}"',
            f"-hcl=ports {{ https = {self.https_port} }}",
        ]
        self.client.arguments = [
            '-hcl=primary_datacenter = "dc1"',
            acl.format(f'agent = "{MANAGEMENT}"'),
            f"-retry-join=127.0.0.1:{self.server.ports.serf_lan}",
            '-hcl=retry_interval = "200ms"',
        ]
        self.server.launch()
        await_read(self.server, "/v1/acl/token/self", MANAGEMENT)
        self.client.launch()
        put_all(self.server, "/v1/acl/policy", [{"Name": "app", "Rules": RULES}])
        put_all(self.server, "/v1/acl/policy", [{"Name": "dns", "Rules": DNS_RULES}])
        put_all(self.server, "/v1/acl/token", [{"SecretID": TOKEN, "Policies": [{"Name": "app"}]}])
        anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
        put_all(self.server, anonymous, [{"Policies": [{"Name": "dns"}]}])
        for operations in (self._keys(), self._nodes(), self._services(), self._checks()):
            transact(self.server, operations)
        await_read(self.client, "/v1/kv/app/config/0", TOKEN)
        self._verify()

    def kill(self) -> None:
        self.client.kill()
        self.server.kill()

    def cpu_time(self) -> float:
        """Seconds, of both agents."""
        return self.server.cpu_time() + self.client.cpu_time()

    def resident_bytes(self) -> int:
        """Of both agents."""
        return self.server.resident_bytes() + self.client.resident_bytes()

    def _verify(self) -> None:
        """Both sides must do the same work: deny without the token, and list every instance."""
        for agent in (self.server, self.client):
            path = f"/v1/health/service/svc-{self.services - 1}?passing"
            found = agent.request("GET", path, headers={"X-Consul-Token": TOKEN}).json()
            denied = agent.request("GET", "/v1/kv/app/config/0").status
            if (len(found), len(found[0]["Checks"]), denied) != (INSTANCES, 2, 403):
                raise ProcessFailed(f"{agent.name} has other data or ACLs: {denied}, {found}")

    def _keys(self) -> Iterator[object]:
        for number in range(self.keys):
            value = base64.b64encode(b"%064d" % number).decode()
            yield {"KV": {"Verb": "set", "Key": f"app/config/{number}", "Value": value}}

    def _nodes(self) -> Iterator[object]:
        for number in range(self.services):
            node = {"Node": f"node-{number}", "Address": f"10.9.{number // 250}.{number % 250 + 1}"}
            yield {"Node": {"Verb": "set", "Node": node}}

    def _instances(self) -> Iterator[tuple[str, str]]:
        """Each instance as its node and its service. ``svc-n`` has one on ``node-n``."""
        for number in range(self.services):
            for position in range(INSTANCES):
                yield f"node-{(number + position) % self.services}", f"svc-{number}"

    def _services(self) -> Iterator[object]:
        for node, name in self._instances():
            service = {"ID": name, "Service": name, "Port": 8080, "Tags": ["http", "v1"]}
            service["Meta"] = {"version": "1"}
            yield {"Service": {"Verb": "set", "Node": node, "Service": service}}

    def _checks(self) -> Iterator[object]:
        for number in range(self.services):
            check = {"Node": f"node-{number}", "CheckID": "alive", "Name": "alive"}
            yield {"Check": {"Verb": "set", "Check": {**check, "Status": "passing"}}}
        for node, name in self._instances():
            check = {"Node": node, "CheckID": f"service:{name}", "Name": "http", "ServiceID": name}
            check |= {"Status": "passing", "Output": "HTTP GET /health: 200 OK"}
            yield {"Check": {"Verb": "set", "Check": check}}
