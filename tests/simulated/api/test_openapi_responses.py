"""The responses of a populated cluster conform to the OpenAPI document."""

import asyncio
import json
import re

import jsonschema_rs
from formats.population import CONFIG_ENTRIES
from support.api_writes import KEY, NO_CONSUL, REQUESTS, login_bodies
from support.cases.single_records import Subject
from support.host_records import adoption_body
from support.schema.schema_state import ACCESSOR, LOCAL, SHARED
from support.simulated_acl import ROOT
from support.simulated_cluster import simulated

from lictor.registry.http.api.table import GROUPS

ROUTES = {f"{row.method} {row.path}": row for group in GROUPS for row in group.rows}
NOT_SIMULATED = {"GET /v1/internal/ui/metrics-proxy/{path}"}
"""It passes on whatever another server sends."""
NEED_CONSUL = {
    f"PUT /v1/lictor/migration/{step}" for step in ("start", "accept", "finish", "abort")
}
"""Only their refusals are validated here."""

SETTINGS = {
    "acl.enabled": True, "acl.tokens.agent": ROOT, "connect.enabled": True, "encrypt": KEY,
    "telemetry.prometheus_retention_time": "1m",
}  # fmt: skip
SECONDARY = {"primary_datacenter": "dc1", "acl.tokens.replication": ROOT}
ENDS = "?source=web&destination=db"
EDGE = {"Source": "web", "Destination": "db", "Protocol": "http"}
DENY = {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "deny"}]}
JWKS = {"Remote": {"URI": "https://127.0.0.1:1/keys", "CacheDuration": "5m"}}
HASH = {"Field": "cookie", "FieldValue": "id", "CookieConfig": {"TTL": "1h"}}

# the route, the rest of the path with the query, the body
POPULATION = [
    *((route, "", body) for route, body in (*LOCAL, *SHARED)),
    *(("PUT /v1/config", "", entry) for entry in CONFIG_ENTRIES),
    ("PUT /v1/config", "", {"Kind": "jwt-provider", "Name": "idp", "JSONWebKeySet": JWKS}),
    ("PUT /v1/config", "", {"Kind": "service-resolver", "Name": "api",
                            "LoadBalancer": {"Policy": "maglev", "HashPolicies": [HASH]}}),
    ("PUT /v1/agent/service/register", "", {"Name": "mesh", "Kind": "mesh-gateway", "Port": 1}),
    ("PUT /v1/agent/service/register", "", {"Name": "sick", "Check": {"TTL": "1h"}}),
    ("PUT /v1/agent/check/warn/{check}", "service:web", None),
    ("PUT /v1/event/fire/{name}", "deploy", "payload"),
    ("PUT /v1/kv/{key}", "app/empty", None),
    ("PUT /v1/lictor/flows", "", [{**EDGE, "Allowed": True, "Count": 1, "LastSeen": 2**40}]),
]  # fmt: skip

NAMES = {
    "key": "app/a", "service": "web", "node": "s0", "gateway": "gate", "state": "any",
    "entry": "service-resolver/db", "datacenter": "dc1", "proxy": "web-sidecar-proxy",
    "accessor": ACCESSOR, "profile": "cmdline",
}  # fmt: skip
"""The rest of the path of each GET route that is not in ``READS``."""

READS = [
    *(("GET /v1/kv/{key}", rest, None) for rest in ("app?recurse", "app?keys", "app/a?raw", "no")),
    *(("GET /v1/config/{entry}", rest, None) for rest in ("", "?durations=text", "mesh/mesh")),
    *(("GET /v1/discovery-chain/{service}", rest, None) for rest in ("web", "db", "api")),
    *((f"GET /v1/agent/health/service/{by}/{{service}}", rest, None) for by in ("id", "name")
      for rest in ("mesh", "mesh?format=text", "web", "sick", "no", "no?format=text")),
    *((f"GET /v1/catalog/{kind}/{{node}}", rest, None) for kind in ("node", "node-services")
      for rest in ("s0", "no")),
    *((f"GET /v1/acl/{kind}/{{id}}", f"${kind}", None)
      for kind in ("policy", "role", "binding-rule")),
    *((f"GET /v1/query/{{query}}{end}", "$query", None) for end in ("", "/execute", "/explain")),
    ("GET /v1/agent/service/{service}", "web-sidecar-proxy", None),
    ("GET /v1/agent/metrics", "", None),
    ("GET /v1/agent/metrics", "?format=prometheus", None),
    ("GET /v1/connect/ca/roots", "", None),
    ("GET /v1/connect/ca/roots", "?pem=true", None),
    ("GET /v1/session/info/{session}", "$create", None),
    ("GET /v1/session/node/{node}", "far", None),
    ("PUT /v1/session/renew/{session}", "$create", None),
    ("GET /v1/connect/intentions/{id}", "$intentions", None),
    ("GET /v1/connect/intentions/exact", ENDS, None),
    ("GET /v1/connect/intentions/check", ENDS, None),
    ("GET /v1/connect/intentions/match", "?by=destination&name=db&name=no", None),
    ("GET /v1/lictor/intentions/explain", "?source=web&destination=api&header=a:b", None),
    ("POST /v1/lictor/intentions/plan", "", DENY),
    ("POST /v1/lictor/acl/dry-run", "", {"Writes": [{"Kind": "role", "Body": {"Name": "e"}}]}),
    ("POST /v1/lictor/apply/dry-run", "", {"Entries": [DENY], "Keys": [{"Key": " a"}]}),
    ("GET /v1/lictor/dns/explain", "?name=db.service.consul", None),
    ("POST /v1/lictor/kv/yaml/{key}", "app", {"a": 1}),
    ("GET /v1/lictor/kv/search", "?text=a", None),
    ("GET /v1/lictor/rollback/kv/{key}", "app?recurse&to=$index", None),
    ("PUT /v1/kv/{key}", "gone", None),
    ("DELETE /v1/kv/{key}", "gone", None),
    ("GET /v1/lictor/undelete/kv/{key}", "gone", None),
    *((f"GET /v1/lictor/history/{kind}/{{prefix}}", "", None)
      for kind in ("folder", "deleted", "deletes")),
    ("PUT /v1/lictor/hosts/adopt", "", "$adoption"),
    ("POST /v1/lictor/invitations", "", {"NamePrefix": "web-"}),
    ("GET /v1/lictor/stream", "?kv=app", None),
    ("GET /v1/acl/token/{accessor}", ACCESSOR, None),
    ("GET /v1/acl/token/{accessor}", f"{ACCESSOR}?expanded", None),
    ("GET /v1/acl/policy/name/{name}", "reader", None),
    ("GET /v1/acl/role/name/{name}", "readers", None),
    ("GET /v1/acl/auth-method/{name}", "signed", None),
    ("GET /v1/acl/templated-policy/name/{name}", "builtin/node", None),
    ("POST /v1/acl/templated-policy/preview/{name}", "builtin/node", {"Name": "n"}),
    ("POST /v1/agent/connect/authorize", "",
     {"Target": "db", "ClientCertURI": "spiffe://a.consul/ns/default/dc/dc1/svc/web"}),
    ("POST /v1/discovery-chain/{service}", "db", {"OverrideConnectTimeout": "1s"}),
    ("PUT /v1/txn", "", [{"KV": {"Verb": "get", "Key": "app/a"}}]),
    ("PUT /v1/txn", "", [{"KV": {"Verb": "get", "Key": "no"}}]),
    ("PUT /v1/coordinate/update", "", {"Node": "far", "Coord": {"Vec": [0.5] * 8}}),
    ("PUT /v1/lictor/snapshot/dry-run", "", "$snapshot"),
    ("PUT /v1/lictor/migration/plan", "", NO_CONSUL),
    ("GET /v1/lictor/tap/{service}", "web", None),
    ("PUT /v1/lictor/proxies/taps", "", {"ProxyID": "p", "Service": "web"}),
    ("PUT /v1/lictor/listeners", "", {"ProxyID": "web-sidecar-proxy", "Service": "web"}),
    ("PUT /v1/lictor/proxies", "", {"ProxyID": "p", "Service": "web", "DataPlane": "builtin",
                                    "Edges": [{**EDGE, "Direction": "outbound", "Requests": 1}]}),
]  # fmt: skip
"""Requests without a sample in ``single_records.py``, or for another form of response."""


class ConformanceChecker:
    """Sends requests, and validates each response against the agent's own document."""

    def __init__(self, session, document):
        self._session = session
        self._paths = document["paths"]
        closed = {  # a field that the document lacks is an error too
            name: {**schema, "additionalProperties": False}
            for name, schema in document["components"]["schemas"].items()
        }
        self._components = {"schemas": closed}
        self.known = {}
        """The values of ``$name``: fields of earlier responses, and IDs by their route's end."""
        self.succeeded = set()

    async def send(self, route, rest="", body=None):
        method, path = route.split()
        rest = re.sub(r"\$([\w-]+)", lambda found: str(self.known[found[1]]), rest)
        start, _, end = path.partition("{")
        body = self.known[body[1:]] if isinstance(body, str) and body[0] == "$" else body
        data = body if isinstance(body, bytes | None) else json.dumps(body)
        token = self.known["SecretID"] if "logout" in path else ROOT
        async with self._session.request(
            method,
            start + rest + end.partition("}")[2],
            data=data,
            headers={"X-Consul-Token": token},
        ) as response:
            content = await self._read(ROUTES[route], response)
        responses = self._paths[path][method.lower()]["responses"]
        described = responses.get(str(response.status), responses["default"])
        value = self._validate(described, response, content, f"{route} {rest}")
        if response.status == 200:
            self.succeeded.add(route)
        if isinstance(value, dict):
            self.known = {path.rpartition("/")[2]: value.get("ID")} | self.known | value
        return value

    async def _read(self, route, response):
        if not route.endless:
            return await response.read()
        if "/tap/" in route.path:
            return await response.content.readline()
        is_json = response.content_type == "application/json"
        return await response.content.readuntil(b"\n}\n") if is_json else b""

    def _validate(self, described, response, content, request):
        if "Content-Type" not in response.headers:
            assert not content, request
            assert response.status != 200 or re.search("empty|stream", described["description"])
            return None
        assert response.content_type in described.get("content", {}), (request, content)
        if response.content_type != "application/json":
            return content
        schema = described["content"]["application/json"]["schema"]
        validator = jsonschema_rs.Draft202012Validator({**schema, "components": self._components})
        value = json.loads(content)
        assert not [str(error) for error in validator.iter_errors(value)], request
        return value


async def send_samples(server, send):
    """Create the records of ``single_records.py``, and send its requests for them."""
    state = server.machine.state
    query, method = (next(iter(each.rows.values())) for each in (state.queries, state.auth_methods))
    subject = Subject(1000, query, method)
    for command in subject.creations():
        await server.write(command)
    for request in subject.requests(state.index):
        await send(*request)


@simulated()
async def test_every_operation_responds_as_the_document_says(cluster, world):
    await cluster.form(3, **SETTINGS)
    document = await cluster.get("s0", "/v1/lictor/openapi.json")
    async with cluster.session("s0") as session:
        checker = ConformanceChecker(session, document)
        send, plain = checker.send, [route for route in ROUTES if route.startswith("GET")]
        await send("PUT /v1/acl/bootstrap", body={"BootstrapSecret": ROOT})
        await cluster.start_client("s9")
        await asyncio.sleep(5)
        cluster.crash("s9")
        index = checker.known["CreateIndex"]
        for request in POPULATION:
            checker.succeeded.discard(request[0])
            await send(*request)
            assert request[0] in checker.succeeded, request
        await asyncio.sleep(40)  # until coordinates and flows are written
        checker.known |= login_bodies(world.host("s0").runtime.clock.wall()) | {
            "index": index,
            "adoption": adoption_body(world.host("s0").runtime.clock.wall(), "spare"),
            "peer": f"{world.host('s2').address}:8300",
            "snapshot": await send("GET /v1/snapshot"),
        }
        for request in READS:
            await send(*request)
        for route in plain:
            names = re.findall(r"{(\w+)}", route)
            if route not in checker.succeeded | NOT_SIMULATED and NAMES.keys() >= set(names):
                await send(route, "".join(map(NAMES.get, names)))
        await send_samples(cluster.servers[await cluster.leader()], send)
        await cluster.add_datacenter(**SECONDARY)
        await asyncio.sleep(10)
        plan = await send("POST /v1/lictor/federation/plan", "?dc=dc2", {})
        await send("PUT /v1/lictor/federation/join", "?dc=dc2", {"Digest": plan["Digest"]})
        await cluster.call("far", "PUT", "/v1/agent/leave", token=ROOT)
        for request in REQUESTS:
            await send(*request)
            await asyncio.sleep(0.5)
    assert ROUTES.keys() - checker.succeeded == NOT_SIMULATED | NEED_CONSUL
