"""Where today's Consul, and so Lictor, answers differently from the Consul 1.8.7 that tests run.

Every comparison with 1.8.7 goes by the table :data:`DIFFERENCES`. :func:`expected` gives the answer
that Lictor owes to a request, and :func:`as_in_1_8` makes two bodies comparable. Tests of commands
and clients use :func:`as_printed_by_1_8` and :func:`listed`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol
from urllib.parse import parse_qs, quote, unquote, urlsplit

from support.error_wording import without_denial_details


class Response(Protocol):
    status: int
    body: bytes


@dataclass(frozen=True)
class Answer:
    """A status, and a pattern that the body has."""

    status: int
    pattern: str = ""

    def matches(self, response: Response) -> bool:
        text = response.body.decode("utf-8", "replace")
        return response.status == self.status and re.search(self.pattern, text) is not None


@dataclass(frozen=True)
class Request:
    """A request that is about to be sent to 1.8.7."""

    path: str
    query: dict[str, list[str]]
    body: bytes
    read: Callable[[str], Response]
    """Reads another path from 1.8.7, with the same token."""

    def field(self, name: str) -> str:
        """A text in the JSON body, whatever the case of its name; empty if there is none."""
        try:
            fields, _ = json.JSONDecoder().raw_decode(self.body.decode().lstrip())
            values = [value for key, value in fields.items() if key.lower() == name.lower()]
        except ValueError, AttributeError:
            return ""
        return values[-1] if values and isinstance(values[-1], str) else ""


@dataclass(frozen=True)
class Status:
    """A case in which the whole answer has changed."""

    case: str
    route: str
    """A pattern for the start of ``METHOD /path``."""
    old: Answer
    today: Answer
    applies: Callable[[Request], bool] = lambda _: True
    is_sent: bool = True
    """Whether 1.8.7 gets the request. It does not if it would store what today's refuses."""


@dataclass(frozen=True)
class Body:
    """A case in which a part of a JSON body has changed."""

    case: str
    old: str
    today: str
    comparable: Callable[[Any], Any]
    """Makes both forms of that part equal, and returns any other part as it is."""
    part: type = dict


@dataclass(frozen=True)
class Printed:
    """A case in which a command prints something else."""

    case: str
    old: str
    today: str
    """A pattern."""


@dataclass(frozen=True)
class Other:
    """A case that no single HTTP response shows, and how the comparisons deal with it."""

    case: str
    old: str
    today: str
    in_comparisons: str


# -- when a row applies ----------------------------------------------------------------------------


def _lacks_service(request: Request) -> bool:
    service_id = request.path.removeprefix("/v1/agent/service/deregister/")
    return request.read(f"/v1/agent/service/{service_id}").status == 404


def _lacks_check(request: Request) -> bool:
    check_id = request.path.split("/", 5)[5]
    if check_id in {"serfHealth", "_node_maintenance"}:  # Lictor always knows these reserved IDs
        return False
    checks = request.read("/v1/agent/checks")
    return checks.status == 200 and check_id not in json.loads(checks.body)


def _reads_acls(request: Request) -> bool:
    return request.read("/v1/acl/policies").status == 200


def _lacks_acl_record(request: Request) -> bool:
    return _reads_acls(request) and request.read(request.path).status != 200


def _denies_service(request: Request) -> bool:
    service = request.path.split("/", 4)[4]
    return request.read(f"/v1/discovery-chain/{service}").status == 403


def _has_two_selectors(request: Request) -> bool:
    selectors = {"policy", "role", "authmethod"}
    return "servicename" in request.query and not selectors.isdisjoint(request.query)


def _has_other_namespace(request: Request) -> bool:
    namespaces = {request.field(name).lower() for name in ("SourceNS", "DestinationNS")}
    return not namespaces <= {"", "default", "*"}


def _is_defaults_of_all(request: Request) -> bool:
    return (request.field("Kind"), request.field("Name")) == ("service-defaults", "*")


# -- the parts of bodies ---------------------------------------------------------------------------


def _without(fields: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name not in names}


def _gained(case: str, marks: set[str], *names: str) -> Body:
    """The row for fields that are new in the objects which have the fields ``marks``."""

    def comparable(fields: dict[str, Any]) -> dict[str, Any]:
        return _without(fields, *names) if marks <= fields.keys() else fields

    return Body(case, "none of these fields", ", ".join(names), comparable)


def _reworded(case: str, old: str, today: str) -> Body:
    return Body(case, old, today, lambda text: old if text == today else text, str)


def _without_read_only_policy(items: list[Any]) -> list[Any]:
    name = "builtin/global-read-only"
    return [item for item in items if not (isinstance(item, dict) and item.get("Name") == name)]


def _without_listed_details(items: list[Any]) -> list[Any]:
    def is_token_or_method(item: Any) -> bool:
        return isinstance(item, dict) and ("AccessorID" in item or {"Name", "Type"} <= item.keys())

    newer = ("SecretID", "MaxTokenTTL", "TokenLocality")
    return [_without(item, *newer) if is_token_or_method(item) else item for item in items]


def _without_default_namespace(route: dict[str, Any]) -> dict[str, Any]:
    match, destination = route.get("Match"), route.get("Destination")
    if not (isinstance(match, dict) and isinstance(destination, dict)):
        return route
    if "Methods" not in (match.get("HTTP") or {}) or destination.get("Namespace") != "default":
        return route
    return route | {"Destination": _without(destination, "Namespace")}


def _without_empty_meta(fields: dict[str, Any]) -> dict[str, Any]:
    return _without(fields, "Meta") if "SourceNS" in fields and fields.get("Meta") == {} else fields


def _without_initial_rotation_period(fields: dict[str, Any]) -> dict[str, Any]:
    if not {"Provider", "Config", "CreateIndex"} <= fields.keys():
        return fields
    if fields["CreateIndex"] != fields["ModifyIndex"] or not fields["Config"]:
        return fields
    return fields | {"Config": _without(fields["Config"], "RotationPeriod")}


def _without_virtual_address(service: dict[str, Any]) -> dict[str, Any]:
    for name in ("TaggedAddresses", "ServiceTaggedAddresses"):
        if "consul-virtual" in (service.get(name) or ()):
            others = _without(service[name], "consul-virtual")
            return service | {name: others} if others else _without(service, name)
    return service


def _without_partitions(chain: dict[str, Any]) -> dict[str, Any]:
    if not {"StartNode", "Partition"} <= chain.keys():
        return chain
    names = {}
    for name, target in chain["Targets"].items():
        datacenter = target["Datacenter"]
        names[name] = name.removesuffix(f"default.{datacenter}") + datacenter
    for key, node in chain["Nodes"].items():
        name = names.setdefault(node["Name"], node["Name"].removesuffix(".default"))
        names[key] = f"{node['Type']}:{name}"

    def renamed(value: Any) -> Any:
        if isinstance(value, dict):
            fields = _without(value, "Partition").items()
            return {names.get(key, key): renamed(part) for key, part in fields}
        if isinstance(value, list):
            return [renamed(part) for part in value]
        return names.get(value, value)

    chain = renamed(chain)
    return chain | {name: dict(sorted(chain[name].items())) for name in ("Nodes", "Targets")}


# -- the table -------------------------------------------------------------------------------------

_MALFORMED_ID = Answer(500, "UUID")
_UNKNOWN_SERVICE = Answer(404, "Unknown service ID")
_UNKNOWN_CHECK = Answer(404, "Unknown check ID")
_DENIED = Answer(403, "Permission denied")
_LEGACY_ACLS = r"\w+ /v1/acl/((create|update|list|rules/translate)$|(destroy|info|clone|rules)/)"

NEWER_HEADERS = (
    "X-Consul-Default-Acl-Policy",
    "X-Consul-Query-Backend",
    "X-Consul-Results-Filtered-By-Acls",
    "X-Lictor-Error",
    "X-Lictor-Outcome",
    "X-Lictor-Warnings",
)

DIFFERENCES: tuple[Status | Body | Printed | Other, ...] = (
    Status("deregister an unknown service", "PUT /v1/agent/service/deregister/.",
           Answer(200), _UNKNOWN_SERVICE, _lacks_service),
    Status("deregister or maintain an unknown service, with ACLs",
           "PUT /v1/agent/service/(deregister|maintenance)/.",
           Answer(500, "Unknown service"), _UNKNOWN_SERVICE),
    Status("maintenance of an unknown service", "PUT /v1/agent/service/maintenance/.",
           Answer(404), _UNKNOWN_SERVICE),
    Status("deregister an unknown check", "PUT /v1/agent/check/deregister/.",
           Answer(200), _UNKNOWN_CHECK, _lacks_check),
    Status("update an unknown check", "PUT /v1/agent/check/(pass|warn|fail|update)/",
           Answer(500, "does not have associated TTL"), _UNKNOWN_CHECK, _lacks_check),
    Status("update or deregister an unknown check, with ACLs", r"PUT /v1/agent/check/\w+/.",
           Answer(500, "Unknown check"), _UNKNOWN_CHECK),
    Status("register a check for an unknown service", "PUT /v1/agent/check/register$",
           Answer(500, "ServiceID .* does not exist"), Answer(404)),
    Status("a registration or an authorization above 512 KiB",
           "PUT /v1/agent/(service|check)/register$|POST /v1/agent/connect/authorize$",
           Answer(200), Answer(413), lambda request: len(request.body) > 512 * 1024, is_sent=False),
    Status("an event above 300 bytes", "PUT /v1/event/fire/",
           Answer(200), Answer(413), lambda request: len(request.body) > 300, is_sent=False),
    Status("read a session by a malformed ID", "GET /v1/session/info/.",
           _MALFORMED_ID, Answer(200, r"^\[\]\s*$")),
    Status("renew a session by a malformed ID", "PUT /v1/session/renew/.",
           _MALFORMED_ID, Answer(404)),
    Status("destroy a session by a malformed ID", "PUT /v1/session/destroy/.",
           _MALFORMED_ID, Answer(200, r"^true\s*$")),
    Status("a service's proxies or gateways without service:read",
           "GET /v1/health/(connect|ingress)/.", Answer(200, r"^\[\]"), _DENIED, _denies_service),
    Status("the keyring without the permission", r"\w+ /v1/operator/keyring$",
           Answer(500, "denied (by|due to) ACLs"), _DENIED),
    Status("read an unknown policy", "GET /v1/acl/policy/.",
           Answer(403, "ACL not found"), Answer(404, "does not exist: ACL not found"), _reads_acls),
    Status("read an unknown token", "GET /v1/acl/token/.",
           Answer(403, "ACL not found"), Answer(403, "does not exist: ACL not found"), _reads_acls),
    Status("delete an unknown ACL record",
           "DELETE /v1/acl/(token|policy|role|binding-rule|auth-method)/.",
           Answer(200), Answer(404, "Cannot find"), _lacks_acl_record),
    Status("list tokens by a service and another selector", "GET /v1/acl/tokens$",
           Answer(200), Answer(500, "can only filter by one of"), _has_two_selectors),
    Status("the routes of legacy tokens and rules", _LEGACY_ACLS,
           Answer(200), Answer(404), is_sent=False),
    Status("an intention with another namespace", "(POST|PUT) /v1/connect/intentions",
           Answer(200), Answer(400), _has_other_namespace, is_sent=False),
    Status("service-defaults named *", "PUT /v1/config$",
           Answer(200), Answer(500), _is_defaults_of_all, is_sent=False),

    _reworded("the version", "1.8.7", "1.22.0"),
    _reworded("the version in gossip", "1.8.7:", "1.22.0:"),
    _reworded("the initial token's description", "Master Token", "Initial Management Token"),
    _reworded("the reason of an authorization without ACLs or an intention",
              "ACLs disabled, access is allowed by default", "Default behavior configured by ACLs"),
    Body("a denial", "Permission denied", "also the token and the missing permission",
         without_denial_details, str),
    Body("a list of policies", "one built-in policy", "also builtin/global-read-only",
         _without_read_only_policy, list),
    Body("a list of tokens or auth methods", "fewer fields", "SecretID, MaxTokenTTL, TokenLocality",
         _without_listed_details, list),
    Body("the destination of a route with methods", "the Namespace default", "no Namespace",
         _without_default_namespace),
    Body("an intention without metadata", "an empty Meta", "no Meta", _without_empty_meta),
    Body("the CA's initial configuration", "a RotationPeriod", "no RotationPeriod",
         _without_initial_rotation_period),
    Body("an instance in the mesh", "no virtual address", "the tagged address consul-virtual",
         _without_virtual_address),
    Body("a discovery chain", "web.default.dc1", "web.default.default.dc1, and a Partition",
         _without_partitions),
    _gained("the agent's configuration", {"ACLsEnabled"},
            "DefaultIntentionPolicy", "AutoReloadConfig", "GRPCTLSAddrs", "GRPCTLSPort", "TLS"),
    _gained("the agent's summary", {"NodeName", "Revision", "Server"},
            "PrimaryDatacenter", "BuildDate"),
    _gained("a node's metadata", {"consul-network-segment"}, "consul-version"),
    _gained("a check", {"CheckID", "Definition"}, "Interval", "Timeout", "ExposedPort"),
    _gained("an agent's service", {"Service", "EnableTagOverride"}, "Datacenter"),
    _gained("the status of ACL replication", {"ReplicationType"}, "LastErrorMessage"),
    _gained("the CA's configuration", {"LeafCertTTL"}, "RootCertTTL"),
    _gained("a server in the Raft configuration", {"Voter", "ProtocolVersion"}, "LastIndex"),
    _gained("a discovery chain", {"StartNode"},
            "Default", "AutoVirtualIPs", "ManualVirtualIPs", "ServiceMeta"),
    _gained("a chain's target", {"Subset", "SNI"}, "ConnectTimeout"),
    _gained("the defaults of services", {"Kind", "Name", "MeshGateway"}, "TransparentProxy"),

    Printed("a list of policies", "", r"builtin/global-read-only:\n(   .*\n)+"),
    Printed("a list of policies in JSON", "",
            r' +\{\n.*\n +"Name": "builtin/global-read-only",[^}]+\},\n'),
    Printed("the CA's initial configuration", '"RotationPeriod": "2160h"',
            r'"RootCertTTL": "87600h"(?=\n)'),
    Printed("a node's metadata", "", r", consul-version=[0-9.]+"),
    Printed("a node's metadata in JSON", "", r',\s*"consul-version": "[0-9.]+"'),
    Printed("the head of the Raft peers", "", r" +Commit Index +Trails Leader By"),
    Printed("a Raft peer", r"\1",
            r"(?m)((?:leader|follower) +(?:true|false) +\S+) +[-\d]+ +[-\d].*$"),

    Other("response headers", "none of these", ", ".join(NEWER_HEADERS), "they are left out"),
    Other("NAME.virtual.consul of a service in the mesh", "NXDOMAIN", "its virtual address",
          "dns_deviations.py asks is_virtual_name"),
    Other("* in an ingress gateway", "every service", "the services in the mesh",
          "a service that * must link has a sidecar"),
    Other("* in a terminating gateway", "every service", "those that are not wholly native",
          "a service that * must link has an instance that is not native"),
    Other("a proxy in /v1/agent/service/ID", "as registered", "with the central defaults",
          "no proxy is read there while it has defaults"),
    Other("log out without a token", "403", "401", "the compared agents have a default token"),
    Other("a token before the ACL bootstrap", "ACL not found", "also that the bootstrap is missing",
          "only the phrases of error_wording.py are compared"),
    Other("the name of a gauge", "has the host only if metrics are exported", "has the host",
          "names are not compared"),
)  # fmt: skip

_STATUSES = [row for row in DIFFERENCES if isinstance(row, Status)]
_BODIES = [row for row in DIFFERENCES if isinstance(row, Body)]


def expected[R: Response](
    method: str, target: str, body: bytes | None, send: Callable[[str, str, bytes | None], R]
) -> R | Answer:
    """The response of 1.8.7, to which ``send`` sends, or today's answer if a row lists the case."""
    url = urlsplit(target)
    path, query = unquote(url.path), parse_qs(url.query)
    if "//" in path or query.get("dc", ["dc1"])[0] != "dc1":  # redirected, or not served here
        return send(method, target, body)
    request = Request(path, query, body or b"", lambda other: send("GET", quote(other), None))
    rows = [
        row for row in _STATUSES if re.match(row.route, f"{method} {path}") and row.applies(request)
    ]
    if refused := next((row for row in rows if not row.is_sent), None):
        return refused.today
    response = send(method, target, body)
    return next((row.today for row in rows if row.old.matches(response)), response)


def listed(case: str) -> Status:
    """The row of ``case``, for a test that does not send the request itself."""
    (row,) = (row for row in _STATUSES if row.case == case)
    return row


def as_printed_by_1_8(text: str) -> str:
    """The output of a command at either agent, without the differences that the table lists."""
    for row in DIFFERENCES:
        if isinstance(row, Printed):
            text = re.sub(row.today, row.old, text)
    return text


def is_virtual_name(name: str) -> bool:
    """Whether ``name`` is a DNS name that 1.8.7 lacks, and a service in the mesh has today."""
    return re.fullmatch(r"[^.]+\.virtual(\.dc1)?\.consul", name) is not None


def as_in_1_8(value: Any) -> Any:
    """The JSON ``value`` of either agent, without the differences that the table lists."""
    for row in _BODIES:
        if isinstance(value, row.part):
            value = row.comparable(value)
    if isinstance(value, dict):
        return {name: as_in_1_8(part) for name, part in value.items()}
    return [as_in_1_8(part) for part in value] if isinstance(value, list) else value
