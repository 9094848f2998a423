"""Validation of the config entry fields that Consul 1.8.7 lacks, and so cannot be compared on."""

import msgspec
import pytest

from lictor.connect.proxy.policy.load_balancer import POLICIES
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import Refused

TAKEN = [
    (
        "service-defaults",
        {
            "Mode": "transparent",
            "TransparentProxy": {"DialedDirectly": True},
            "UpstreamConfig": {
                "Defaults": {"ConnectTimeoutMs": 100, "Limits": {"MaxConnections": 0}},
                "Overrides": [
                    {
                        "Name": "db",
                        "PassiveHealthCheck": {"Interval": "5s", "EnforcingConsecutive5xx": 0},
                    }
                ],
            },
            "MaxInboundConnections": 5,
            "BalanceInboundConnections": "exact_balance",
            "EnvoyExtensions": [{"Name": "builtin/lua", "Arguments": {"a": [1]}}],
        },
    ),
    ("service-defaults", {"Destination": {"Addresses": ["a.example"], "Port": 443}}),
    (
        "service-defaults",
        {
            "MaxRequestHeadersKB": 80,
            "RateLimits": {
                "InstanceLevel": {
                    "RequestsPerSecond": 5,
                    "Routes": [{"PathPrefix": "/a", "RequestsPerSecond": 1, "RequestsMaxBurst": 2}],
                }
            },
        },
    ),
    ("service-resolver", {"PrioritizeByLocality": {"Mode": "failover"}}),
    ("proxy-defaults", {"FailoverPolicy": {"Mode": "order-by-locality", "Regions": ["eu"]}}),
    ("mesh", {"TLS": {"Incoming": {"TLSMinVersion": "TLSv1_3"}}, "ValidateClusters": True}),
    (
        "service-router",
        {
            "Routes": [
                {
                    "Destination": {
                        "Mirror": {"Service": "b", "Percent": 0.5},
                        "Fault": {"Delay": {"Duration": "1s"}, "Abort": {"Status": 503}},
                    }
                }
            ]
        },
    ),
    ("proxy-defaults", {"AccessLogs": {"Enabled": True, "Type": "file", "Path": "/x"}}),
    (
        "service-router",
        {
            "Routes": [
                {
                    "Match": {"HTTP": {"PathPrefix": "/", "CaseInsensitive": True}},
                    "Destination": {
                        "IdleTimeout": "5s",
                        "RetryOn": ["5xx", "reset"],
                        "RequestHeaders": {"Add": {"a": "b"}, "Remove": ["c"]},
                    },
                }
            ]
        },
    ),
    (
        "service-resolver",
        {
            "RequestTimeout": "9s",
            "Failover": {"*": {"Targets": [{"Service": "b"}, {"Datacenter": "dc2"}]}},
            "LoadBalancer": {
                "Policy": "ring_hash",
                "RingHashConfig": {"MinimumRingSize": 64},
                "HashPolicies": [
                    {
                        "Field": "cookie",
                        "FieldValue": "s",
                        "CookieConfig": {"TTL": "1m0s", "Path": "/"},
                    },
                    {"SourceIP": True, "Terminal": True},
                ],
            },
        },
    ),
    (
        "ingress-gateway",
        {
            "Defaults": {"MaxConnections": 5},
            "Listeners": [
                {
                    "Port": 8080,
                    "Protocol": "http",
                    "TLS": {"Enabled": True},
                    "Services": [{"Name": "a", "Hosts": ["a.b"], "MaxConnections": 3}],
                }
            ],
        },
    ),
    ("terminating-gateway", {"Services": [{"Name": "a", "DisableAutoHostRewrite": True}]}),
]


@pytest.mark.parametrize(("kind", "fields"), TAKEN, ids=lambda each: str(each)[:40])
def test_newer_fields_are_stored_unchanged(kind, fields):
    name = "global" if kind == "proxy-defaults" else "a"
    entry = read_entry(kind, {"Name": name, **fields})
    shown = msgspec.json.decode(msgspec.json.encode(entry))
    assert {key: shown[key] for key in fields} == fields
    assert msgspec.convert(shown, type(entry)) == entry


def balancer(**fields):
    return ("service-resolver", {"LoadBalancer": fields})


def destination(**fields):
    return ("service-router", {"Routes": [{"Destination": fields}]})


def matching(**fields):
    return ("service-router", {"Routes": [{"Match": {"HTTP": fields}}]})


def limited(**fields):
    return ("service-defaults", {"RateLimits": {"InstanceLevel": fields}})


def normalized(**fields):
    return ("mesh", {"HTTP": {"Incoming": {"RequestNormalization": fields}}})


def hashed(**fields):
    return balancer(Policy="maglev", HashPolicies=[fields])


@pytest.mark.parametrize(
    ("refused", "words"),
    [
        (("service-defaults", {"Mode": "x"}), 'Mode is "x"'),
        (("service-defaults", {"MutualTLSMode": "x"}), 'MutualTLSMode is "x"'),
        (("service-defaults", {"MaxInboundConnections": -1}), "MaxInboundConnections is -1"),
        (("service-defaults", {"BalanceInboundConnections": "x"}), "BalanceInboundConnections"),
        (("service-defaults", {"UpstreamConfig": {"Overrides": [{}]}}), "needs a Name"),
        (
            ("service-defaults", {"UpstreamConfig": {"Defaults": {"Name": "x"}}}),
            "remove its Name",
        ),
        (
            (
                "service-defaults",
                {"UpstreamConfig": {"Defaults": {"Limits": {"MaxConnections": -1}}}},
            ),
            "negative",
        ),
        (("service-defaults", {"Destination": {"Port": 1}}), "Addresses is empty"),
        (
            ("service-defaults", {"Destination": {"Addresses": ["a"], "Port": 0}}),
            "Destination.Port",
        ),
        (
            ("service-defaults", {"Destination": {"Addresses": ["10.0.0.0/8"], "Port": 1}}),
            "Destination.Addresses has",
        ),
        (("service-defaults", {"EnvoyExtensions": [{}]}), "needs a Name"),
        (("proxy-defaults", {"AccessLogs": {"Type": "x"}}), "AccessLogs.Type"),
        (("proxy-defaults", {"AccessLogs": {"Type": "file"}}), "need a Path"),
        (
            ("service-router", {"Routes": [{"Destination": {"RetryOn": ["x"]}}]}),
            "RetryOn",
        ),
        (("service-resolver", {"RequestTimeout": "-1s"}), "RequestTimeout is -1s"),
        (
            (
                "service-resolver",
                {"Failover": {"*": {"Service": "b", "Targets": [{"Service": "c"}]}}},
            ),
            "has Targets",
        ),
        (("service-resolver", {"Failover": {"*": {"Targets": [{}]}}}), "must not be empty"),
        (destination(Mirror={"Percent": 101}), "Mirror.Percent"),
        (matching(PathRegex="("), r"Route\[0\] PathRegex"),
        (matching(QueryParam=[{"Name": "a", "Regex": "("}]), r"QueryParam\[0\].Regex"),
        (
            ("service-splitter", {"Splits": [{"Weight": 110}, {"Weight": -10, "Service": "c"}]}),
            r"Splits\[1\].Weight",
        ),
        (("service-resolver", {"Subsets": {"v1": {"Filter": "X == 1"}}}), '"v1"].Filter'),
        (destination(RetryOn=["5xx"], RetryBudget={"Percent": -1}), "RetryBudget.Percent"),
        (destination(RetryOn=["5xx"], RetryBudget={"MinPerSecond": 1001}), "MinPerSecond"),
        (destination(RetryOn=["5xx"], RetryBudget={"Disabled": True, "Percent": 5}), "Disabled"),
        (destination(RetryOn=["connect-failure"], RetryBudget={"Percent": 5}), "limits nothing"),
        (destination(Fault={}), "Fault must have"),
        (destination(Fault={"Delay": {}}), "Fault.Delay.Duration"),
        (destination(Fault={"Abort": {"Status": 99}}), "Fault.Abort.Status"),
        (destination(RequestHeaders={"Set": {"a b": "c"}}), "RequestHeaders.Set"),
        (destination(RequestHeaders={"Add": {"a": "b\r\nc: d"}}), "control character"),
        (destination(ResponseHeaders={"Remove": ["Content-Length"]}), "cannot be modified"),
        (
            (
                "service-splitter",
                {"Splits": [{"Weight": 100, "RequestHeaders": {"Set": {"Host": "a"}}}]},
            ),
            r"Splits\[0\].RequestHeaders.Set",
        ),
        (limited(RequestsPerSecond=-1), "InstanceLevel.RequestsPerSecond"),
        (limited(RequestsMaxBurst=1), "InstanceLevel.RequestsMaxBurst needs"),
        (limited(Routes=[{"RequestsPerSecond": 1}]), "single path match"),
        (limited(Routes=[{"PathRegex": "(", "RequestsPerSecond": 1}]), "PathRegex"),
        (("service-defaults", {"MaxRequestHeadersKB": -1}), "MaxRequestHeadersKB"),
        (("service-resolver", {"PrioritizeByLocality": {"Mode": "x"}}), "PrioritizeByLocality"),
        (("proxy-defaults", {"FailoverPolicy": {"Mode": "x"}}), "FailoverPolicy.Mode"),
        (("mesh", {"TLS": {"Incoming": {"TLSMinVersion": "1.3"}}}), "Incoming.TLSMinVersion"),
        (("mesh", {"TLS": {"Outgoing": {"CipherSuites": ["x"]}}}), "Outgoing.CipherSuites"),
        (normalized(HeadersWithUnderscoresAction="x"), "HeadersWithUnderscoresAction"),
        (balancer(Policy="ring_hash", RingHashConfig={"MinimumRingSize": -1}), "MinimumRingSize"),
        (hashed(Field="cookie", FieldValue="a;b"), "not a valid cookie name"),
        (balancer(Policy="x"), 'Policy is "x"'),
        (balancer(Policy="random", RingHashConfig={"MinimumRingSize": 1}), "RingHashConfig needs"),
        (balancer(Policy="random", HashPolicies=[{"SourceIP": True}]), "HashPolicies needs"),
        (hashed(Field="x", FieldValue="y"), 'Field is "x"'),
        (hashed(Field="header"), "in FieldValue"),
        (hashed(Field="header", FieldValue="x", SourceIP=True), "both SourceIP"),
        (hashed(), "one of Field or SourceIP is required"),
        (
            hashed(Field="header", FieldValue="x", CookieConfig={"Path": "/"}),
            "CookieConfig needs",
        ),
        (
            hashed(Field="cookie", FieldValue="x", CookieConfig={"Session": True, "TTL": "1s"}),
            "Session and TTL",
        ),
    ],
    ids=lambda each: str(each)[:50],
)
def test_invalid_newer_fields_are_refused(refused, words):
    kind, problem = refused
    with pytest.raises(Refused, match=words):
        read_entry(kind, {"Name": "a", **problem})


@pytest.mark.parametrize("policy", sorted(POLICIES))
def test_every_policy_of_the_built_in_proxy_can_be_written(policy):
    kind, problem = balancer(Policy=policy)
    assert read_entry(kind, {"Name": "a", **problem}).load_balancer.policy == policy
