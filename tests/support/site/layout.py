"""What the reference site consists of: agents, settings, teams, tokens and config entries.

A request for ``<team>.test`` takes the path gateway -> ``<team>-web`` -> ``<team>-api``. Each team
has one sidecar of each data plane.
"""

from dataclasses import dataclass

SERVERS = ("s0", "s1", "s2")
CLIENTS = ("c0", "c1")
TEAMS = ("shop", "bank")
GATEWAY = "gateway"
GATEWAY_AGENT = "c0"

FLAPPING = "shop-batch"
"""A service on ``c1`` without a sidecar, whose TTL check of the same name flaps."""
LOCK = "bank/lock"
CHURN = "shop/churn/"


@dataclass(frozen=True)
class Workload:
    """One service instance with a sidecar."""

    name: str
    team: str
    agent: str
    has_envoy: bool
    caller: str
    upstream: str = ""


WORKLOADS = (
    Workload("shop-web", "shop", "c0", has_envoy=True, caller=GATEWAY, upstream="shop-api"),
    Workload("shop-api", "shop", "c1", has_envoy=False, caller="shop-web"),
    Workload("bank-web", "bank", "c1", has_envoy=False, caller=GATEWAY, upstream="bank-api"),
    Workload("bank-api", "bank", "c0", has_envoy=True, caller="bank-web"),
)


@dataclass(frozen=True)
class Ordinary:
    """A server on all addresses without a declared protocol. It speaks first, or else HTTP."""

    name: str
    team: str
    agent: str
    has_envoy: bool
    speaks_first: bool

    @property
    def callers(self):
        """One on each data plane. Each keeps one connection."""
        return [each.name for each in WORKLOADS if each.team == self.team]


ORDINARY = (
    Ordinary("shop-mail", "shop", "c1", has_envoy=True, speaks_first=True),
    Ordinary("bank-rates", "bank", "c0", has_envoy=False, speaks_first=False),
)

AGENT_SETTINGS = {"retry_interval": "1s"}
"""These and those of servers come on top of what ``lictor init`` writes."""

SERVER_SETTINGS = {
    "autopilot.server_stabilization_time": "1s",
    # Small limits, so that the site ages within seconds.
    "raft_snapshot_threshold": 64,
    "raft_trailing_logs": 32,
    "history.max_bytes": 64 << 10,
    "history.warn_below": "0s",  # it is that short on purpose
    "history.audit_max_bytes": 32 << 10,
}

OPERATOR_RULES = """
operator = "write"
mesh = "write"
keyring = "write"
acl = "read"
agent_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
session_prefix "" { policy = "read" }
"""
"""The operator runs the cluster and the gateway, but cannot read the teams' keys."""


def team_rules(team):
    """A team owns the keys and services that begin with its name, and may lock on client agents."""
    sessions = "".join(f'session "{name}" {{ policy = "write" }}\n' for name in CLIENTS)
    return f"""
key_prefix "{team}/" {{ policy = "write" }}
service_prefix "{team}-" {{
  policy = "write"
  intentions = "write"
}}
node_prefix "" {{ policy = "read" }}
{sessions}"""


def policies():
    """The rules of each policy, by name."""
    return {"operator": OPERATOR_RULES} | {team: team_rules(team) for team in TEAMS}


def token_grants(ordinary=()):
    """What each token is linked to, by the name of its holder; the agents' come from ``init``."""
    services = [*(each.name for each in (*WORKLOADS, *ordinary)), FLAPPING]
    gateway = {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": GATEWAY}}
    return {
        **{name: {"Policies": [{"Name": name}]} for name in policies()},
        **{name: {"ServiceIdentities": [{"ServiceName": name}]} for name in services},
        GATEWAY: {"TemplatedPolicies": [gateway]},
    }


def config_entries(port, ordinary=()):
    """Each config entry, with the holder of the token that writes it.

    ``port(name)`` is the port of a listener. The operator writes the gateway's routes, because
    they need ``mesh:write``.
    """
    for each in WORKLOADS:
        yield each.team, {"Kind": "service-defaults", "Name": each.name, "Protocol": "http"}
        sources = [{"Name": each.caller, "Action": "allow"}]
        yield each.team, {"Kind": "service-intentions", "Name": each.name, "Sources": sources}
    for each in ordinary:
        sources = [{"Name": name, "Action": "allow"} for name in each.callers]
        yield each.team, {"Kind": "service-intentions", "Name": each.name, "Sources": sources}
    listener = {"Name": "http", "Port": port(GATEWAY), "Protocol": "http"}
    yield "operator", {"Kind": "api-gateway", "Name": GATEWAY, "Listeners": [listener]}
    for team in TEAMS:
        rewrite = {"Match": {"HTTP": {"PathPrefix": "/v1/"}}, "Destination": {"PrefixRewrite": "/"}}
        yield team, {"Kind": "service-router", "Name": f"{team}-api", "Routes": [rewrite]}
        route = {
            "Kind": "http-route",
            "Name": team,
            "Parents": [{"Name": GATEWAY}],
            "Hostnames": [f"{team}.test"],
            "Rules": [{"Services": [{"Name": f"{team}-web"}]}],
        }
        yield "operator", route


def registrations(port, ordinary=()):
    """Each service definition, with the agent that it is registered at."""
    check = {"Name": "up", "TTL": "8760h"}
    calls = [(each.name, each.upstream, "upstream") for each in WORKLOADS if each.upstream]
    calls += [(caller, each.name, each.name) for each in ordinary for caller in each.callers]
    for each in (*WORKLOADS, *ordinary):
        proxy = {"Config": {"bind_address": "127.0.0.1"}}
        for caller, callee, listener in calls:
            if caller == each.name:
                upstream = {
                    "DestinationName": callee,
                    "LocalBindPort": port(f"{caller} {listener}"),
                }
                proxy.setdefault("Upstreams", []).append(upstream)
        sidecar = {"Port": port(f"{each.name} sidecar"), "Checks": [check], "Proxy": proxy}
        connect = {"SidecarService": sidecar}
        yield each.agent, {"Name": each.name, "Port": port(each.name), "Connect": connect}
    yield "c1", {"Name": FLAPPING, "Check": check | {"CheckID": FLAPPING}}
    gateway = {"Kind": "api-gateway", "Name": GATEWAY, "Address": "127.0.0.1"}
    yield GATEWAY_AGENT, gateway | {"Port": port("gateway ready")}
