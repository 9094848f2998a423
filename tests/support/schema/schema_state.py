"""An agent's state during generated requests: one object of each kind, and how to restore it."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from support.polling import attempts
from support.processes import MESH, Agent

NODE = "node-under-test"
MANAGEMENT = "5c4e3a00-0000-4000-8000-000000000001"
ACCESSOR = "5c4e3a00-0000-4000-8000-000000000002"
SECRET = "5c4e3a00-0000-4000-8000-000000000003"
"""Of a token that may do little."""

ARGUMENTS = (
    '-hcl=acl { enabled = true default_policy = "deny" '
    f'tokens {{ master = "{MANAGEMENT}" default = "{MANAGEMENT}" }} }}',
    MESH,
    f"-encrypt={base64.b64encode(b'a' * 32).decode()}",
)

_PUBLIC_KEY = ec.derive_private_key(7, ec.SECP256R1()).public_key()
_PEM = _PUBLIC_KEY.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
_FAR = {"Node": "far", "Address": "127.0.0.2"}
_DB = {"ID": "db", "Service": "db", "Port": 5432, "Tags": ["v1"], "Meta": {"a": "b"}}
_ALIVE = {"Node": "far", "CheckID": "db-alive", "Name": "alive", "Status": "passing"}
_PROXY = {"Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}]}}

# fmt: off
LOCAL: tuple[tuple[str, Any], ...] = (
    ("PUT /v1/agent/service/register",
     {"Name": "web", "Port": 80, "Tags": ["v1"], "Check": {"TTL": "1h", "Status": "passing"},
      "Connect": {"SidecarService": _PROXY}}),
    ("PUT /v1/agent/check/register", {"Name": "beat", "TTL": "1h", "Status": "passing"}),
)
"""What the agent itself keeps: no snapshot has it."""

SHARED: tuple[tuple[str, Any], ...] = (
    ("PUT /v1/catalog/register", {**_FAR, "Service": _DB, "Check": {**_ALIVE, "ServiceID": "db"}}),
    ("PUT /v1/catalog/register",
     {**_FAR, "Service": {"Service": "gate", "Kind": "ingress-gateway", "Port": 8443}}),
    ("PUT /v1/txn", [{"KV": {"Verb": "set", "Key": "app/a", "Value": "YQ==", "Flags": 1}},
                     {"KV": {"Verb": "cas", "Key": "app/b", "Value": "Yg==", "Index": 0}}]),
    ("PUT /v1/txn", [{"Node": {"Verb": "set", "Node": _FAR}},
                     {"Service": {"Verb": "set", "Node": "far", "Service": _DB}},
                     {"Check": {"Verb": "get", "Check": _ALIVE}}]),
    ("PUT /v1/session/create", {"Name": "held", "Node": "far", "NodeChecks": ["db-alive"]}),
    ("POST /v1/query", {"Name": "db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}}),
    ("POST /v1/query", {"Name": "find-", "Template": {"Type": "name_prefix_match"},
                        "Service": {"Service": "${name.suffix}"}}),
    ("POST /v1/connect/intentions",
     {"SourceName": "web", "DestinationName": "db", "Action": "allow"}),
    ("PUT /v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"},
                        "MeshGateway": {"Mode": "local"}}),
    ("PUT /v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}),
    ("PUT /v1/config", {"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "3s",
                        "Subsets": {"v1": {"Filter": "Service.Meta.a == b"}},
                        "Failover": {"*": {"Service": "web"}}}),
    ("PUT /v1/config", {"Kind": "service-splitter", "Name": "db",
                        "Splits": [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10}]}),
    ("PUT /v1/config", {"Kind": "service-router", "Name": "web",
                        "Routes": [{"Match": {"HTTP": {"PathPrefix": "/db", "Methods": ["GET"]}},
                                    "Destination": {"Service": "db", "NumRetries": 2}}]}),
    ("PUT /v1/config", {"Kind": "ingress-gateway", "Name": "gate",
                        "Listeners": [{"Port": 8080, "Protocol": "http",
                                       "Services": [{"Name": "web", "Hosts": ["web.test"]}]}]}),
    ("PUT /v1/config", {"Kind": "terminating-gateway", "Name": "exit",
                        "Services": [{"Name": "db", "SNI": "db", "CAFile": "ca.pem"}]}),
    ("PUT /v1/acl/policy", {"Name": "reader", "Rules": 'service "web" { policy = "read" }'}),
    ("PUT /v1/acl/role", {"Name": "readers", "Policies": [{"Name": "reader"}]}),
    ("PUT /v1/acl/token",
     {"AccessorID": ACCESSOR, "SecretID": SECRET, "Roles": [{"Name": "readers"}]}),
    ("PUT /v1/acl/auth-method",
     {"Name": "signed", "Type": "jwt", "Config": {"JWTValidationPubKeys": [_PEM]}}),
    ("PUT /v1/acl/binding-rule", {"AuthMethod": "signed", "BindType": "role", "BindName": "a"}),
)
"""What the servers keep."""

FURTHER: tuple[tuple[str, Any], ...] = (
    ("PUT /v1/catalog/deregister", {"Node": "far", "ServiceID": "db"}),
    ("PUT /v1/agent/check/update", {"Status": "warning", "Output": "so so"}),
    ("PUT /v1/agent/token", {"Token": MANAGEMENT}),
    ("POST /v1/agent/connect/authorize",
     {"Target": "db", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/web"}),
    ("POST /v1/acl/templated-policy/preview/{name}", {"Name": "web"}),
    ("POST /v1/acl/login", {"AuthMethod": "signed", "BearerToken": "e30.e30.e30"}),
    ("POST /v1/internal/acl/authorize", [{"Resource": "key", "Segment": "a", "Access": "read"}]),
    ("PUT /v1/connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "72h"}}),
    ("PUT /v1/coordinate/update",
     {"Node": "far", "Coord": {"Vec": [0.0] * 8, "Error": 1.5, "Adjustment": 0, "Height": 0.1}}),
    *((f"{method} /v1/operator/keyring", {"Key": base64.b64encode(b"b" * 32).decode()})
      for method in ("POST", "PUT", "DELETE")),
)
"""Bodies that make sense in this state, and are no part of it."""
# fmt: on


def samples(label: str) -> list[Any]:
    """Bodies that make sense for an operation, such as ``PUT /v1/query/{query}``."""
    method, path = label.split()
    return [
        body
        for request, body in (*LOCAL, *SHARED, *FURTHER)
        if request == label or (method == "PUT" and path.startswith(f"{request.split()[1]}/"))
    ]


class PopulatedAgent:
    """A running agent, ours or a real Consul, that holds :data:`LOCAL` and :data:`SHARED`."""

    def __init__(self, make: Callable[..., Agent], directory: Path) -> None:
        self._make = make
        self._directory = directory
        self.lives = 0
        self.start()

    def start(self) -> None:
        """Begin with a new process and no data."""
        self.lives += 1
        self.agent = self._make(self._directory / str(self.lives), name=NODE, arguments=ARGUMENTS)
        self.agent.start()
        self._read_bytes = 0
        self._wait_until_ready()
        self.ids: dict[str, str] = {}
        """What the agent has chosen, by the last word of the path that made it: ``policy``."""
        for request, body in (*LOCAL, *SHARED):
            made = self._write(request, body)
            if isinstance(made, dict) and "ID" in made:
                kind = "session" if "session" in request else request.rpartition("/")[2]
                self.ids.setdefault(kind, made["ID"])
        self._snapshot = self.agent.request("GET", "/v1/snapshot").body

    def restore(self) -> None:
        """Undo what requests have done; with a new process where this one is beyond that."""
        try:
            self._restore()
        except OSError, AssertionError:
            self.close()
            self.start()

    def close(self) -> None:
        """End the process."""
        self.agent.kill()

    def news(self) -> str:
        """What the agent has logged since this was asked last."""
        with self.agent.log_path.open("rb") as log:
            log.seek(self._read_bytes)
            written = log.read()
        self._read_bytes += len(written)
        return written.decode(errors="replace")

    def _restore(self) -> None:
        for kind in ("default", "agent"):
            self._write(f"PUT /v1/agent/token/{kind}?token={MANAGEMENT}", {"Token": MANAGEMENT})
        self.agent.put("/v1/snapshot", self._snapshot)
        for kind in ("service", "check"):
            for name in self.agent.get(f"/v1/agent/{kind}s"):
                self.agent.request("PUT", f"/v1/agent/{kind}/deregister/{quote(name, safe='')}")
            assert not self.agent.get(f"/v1/agent/{kind}s")
        for request, body in LOCAL:
            self._write(request, body)
        self._wait_until_ready()

    def _wait_until_ready(self) -> None:
        for _ in attempts("an agent with its node and a root", seconds=10):
            healthy = self.agent.get(f"/v1/health/node/{NODE}")
            if healthy and self.agent.get("/v1/connect/ca/roots")["ActiveRootID"]:
                return

    def _write(self, request: str, body: Any) -> Any:
        answer = self.agent.request(*request.split(), json.dumps(body))
        assert answer.status == 200, (request, answer.status, answer.text)
        return answer.json() if answer.body else None
