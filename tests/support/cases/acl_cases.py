"""Cases for tokens, policies, roles and related objects, sent with a management token."""

from __future__ import annotations

import json
from typing import Any

from support.differential import Step, Story

MANAGEMENT = "11111111-aaaa-bbbb-cccc-000000000001"
"""The secret of a token that both agents are started with."""

GLOBAL = "00000000-0000-0000-0000-000000000001"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
MISSING = "99999999-9999-9999-9999-999999999999"


def uid(number: int) -> str:
    """An identifier of a test's own."""
    return f"22222222-0000-0000-0000-{number:012}"


def acl_request(
    method: str,
    path: str,
    body: Any = None,
    keep: str = "",
    *,
    token: str = MANAGEMENT,
    differs: str = "",
) -> Step:
    """A request with a token; ``body`` is sent as JSON unless it is bytes."""
    sent = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    headers = {"X-Consul-Token": token} if token else {}
    return Step(method, f"/v1/acl/{path}", sent, headers, keep=keep, differs=differs)


def story_of(name: str, *steps: Step | tuple[Any, ...]) -> Story:
    """A story of such requests."""
    made = tuple(step if isinstance(step, Step) else acl_request(*step) for step in steps)
    return Story(name, made, free_indexes="leaders write other things when they take office")


READ = 'key_prefix "" { policy = "read" }'

POLICIES = [
    story_of(
        "policies-there",
        ("GET", "policies"),
        ("GET", "policies?pretty"),
        ("GET", "policies?index=1&wait=1s"),
        ("GET", "policies?index=x"),
        ("GET", "policies?stale"),
        ("GET", "policies?stale&consistent"),
        ("GET", "policies?dc=dc1"),
        ("GET", "policies?dc=nope"),
        ("GET", "policies?ns=foo"),
        ("GET", "policies?filter="),
        ("GET", f"policy/{GLOBAL}"),
        ("GET", "policy/name/global-management"),
        ("GET", "policy/name/nope"),
        ("GET", "policy/name/"),
        ("GET", "policy/"),
        ("GET", "policy/zz"),
        ("GET", f"policy/{MISSING}"),
        ("GET", f"policy/{MISSING}?dc=nope"),
        ("POST", "policy", {}),
        ("PUT", "policies", {}),
        ("GET", "policy"),
        ("OPTIONS", "policy"),
        ("OPTIONS", "policy/x"),
    ),
    story_of(
        "policy-made",
        ("PUT", "policy", {"Name": "p1", "Rules": READ, "Description": "d<>"}, "p1"),
        ("GET", "policy/{p1}"),
        ("GET", "policy/name/p1"),
        ("GET", "policy/name/P1"),
        ("GET", "policies"),
        ("PUT", "policy", {"Name": "p1"}),
        ("PUT", "policy", {"Name": "P1"}, "other"),
        ("DELETE", "policy/{other}"),
        ("PUT", "policy/{p1}", {"Name": "p1", "Rules": READ, "Datacenters": ["dc1"]}),
        ("PUT", "policy/{p1}", {"ID": "{p1}", "Name": "p1-new"}),
        ("PUT", "policy/{p1}", {"ID": MISSING, "Name": "p1-new"}),
        ("PUT", "policy/{p1}", {"Description": "nameless"}),
        ("PUT", "policy/{p1}", {"Name": "global-management"}),
        ("PUT", f"policy/{MISSING}", {"Name": "zz"}),
        ("PUT", "policy/zz", {"Name": "zz"}),
        ("PUT", "policy/", {"Name": "zz"}),
        ("PUT", "policy/", {"Name": "made-so"}, "so"),
        ("DELETE", "policy/{so}"),
        ("GET", "policy/{p1}"),
        ("DELETE", "policy/{p1}"),
        ("DELETE", "policy/{p1}"),
        ("GET", "policy/{p1}"),
        ("DELETE", "policy/zz"),
        ("DELETE", "policy/"),
        ("GET", "policies"),
    ),
    story_of(
        "policy-refused",
        ("PUT", "policy", b""),
        ("PUT", "policy", b"{"),
        ("PUT", "policy", b"null"),
        ("PUT", "policy", b"[]"),
        ("PUT", "policy", {}),
        ("PUT", "policy", {"Name": 1}),
        ("PUT", "policy", {"Name": "a b"}),
        ("PUT", "policy", {"Name": "a" * 128}, "long"),
        ("DELETE", "policy/{long}"),
        ("PUT", "policy", {"Name": "a" * 129}),
        ("PUT", "policy", {"ID": MISSING, "Name": "x"}),
        ("PUT", "policy", {"ID": "x", "Name": "x"}),
        ("PUT", "policy", {"Name": "x", "Bogus": 1}),
        ("PUT", "policy", {"Name": "x", "Datacenters": ["a b"]}, "odd"),
        ("DELETE", "policy/{odd}"),
        ("PUT", "policy", {"Name": "x", "Datacenters": []}, "odd"),
        ("DELETE", "policy/{odd}"),
        ("PUT", "policy", {"Name": "x", "Rules": 'acl = "list"'}),
        ("PUT", "policy", {"name": "x", "rules": "bogus = 1", "Hash": "aGk="}, "odd"),
        ("DELETE", "policy/{odd}"),
        ("PUT", "policy", {"Name": "x", "CreateIndex": 7, "ModifyIndex": -1}),
        ("PUT", "policy", {"Name": "x", "CreateIndex": 7}, "odd"),
        ("DELETE", "policy/{odd}"),
        ("PUT", "policy?dc=nope", {"Name": "x"}, "odd"),
        ("DELETE", "policy/{odd}?dc=nope"),
        ("DELETE", "policy/{odd}"),
        ("PUT", "policy?ns=x", {"Name": "x"}),
        ("PUT", "policy", {"Name": "x", "Namespace": "x"}),
        ("PUT", f"policy/{GLOBAL}", {"Name": "global-management", "Rules": READ}),
        ("PUT", f"policy/{GLOBAL}", {"Name": "global-management", "Datacenters": ["dc1"]}),
        ("PUT", f"policy/{GLOBAL}", {"Name": "renamed"}),
        ("DELETE", f"policy/{GLOBAL}"),
        ("GET", f"policy/{GLOBAL}"),
    ),
]

TOKENS = [
    story_of(
        "tokens-there",
        ("GET", "tokens?policy=" + MISSING),
        ("GET", f"token/{ANONYMOUS}"),
        ("GET", "token/self"),
        ("GET", "token/anonymous"),
        ("GET", "token/"),
        ("GET", "token/zz"),
        ("GET", f"token/{MISSING}"),
        ("GET", f"token/{ANONYMOUS}?index=1&wait=1s"),
        ("GET", "token/self?index=1&wait=1s"),
        ("GET", "tokens?dc=nope"),
        ("GET", f"token/{ANONYMOUS}?dc=nope"),
        ("GET", "token"),
        ("PUT", "token/self", {}),
        ("PUT", "token/self/clone", {}),
        ("PUT", "tokens", {}),
        ("OPTIONS", "token/self"),
        ("OPTIONS", "token/x"),
    ),
    story_of(
        "token-made",
        ("PUT", "policy", {"Name": "tp1", "Rules": READ}, "tp1"),
        ("PUT", "policy", {"Name": "tp2", "Rules": READ}, "tp2"),
        (
            "PUT",
            "token",
            {
                "AccessorID": uid(1),
                "SecretID": uid(2),
                "Description": "one",
                "Policies": [{"Name": "tp2"}, {"ID": "{tp1}"}, {"Name": "tp1"}],
                "ServiceIdentities": [
                    {"ServiceName": "db"},
                    {"ServiceName": "web", "Datacenters": ["dc2", "dc1", "dc2"]},
                    {"ServiceName": "db"},
                    {"ServiceName": "web", "Datacenters": ["dc3"]},
                ],
                "NodeIdentities": [
                    {"NodeName": "n1", "Datacenter": "dc1"},
                    {"NodeName": "n1", "Datacenter": "dc1"},
                    {"NodeName": "n1", "Datacenter": "dc2"},
                ],
            },
        ),
        ("GET", f"token/{uid(1)}"),
        acl_request("GET", "token/self", token=uid(2)),
        ("GET", "tokens?policy={tp1}"),
        ("GET", "tokens?policy={tp2}&role=" + MISSING),
        ("GET", "tokens?policy=zz"),
        ("GET", "tokens?role=zz"),
        ("GET", "tokens?role=" + MISSING),
        ("GET", "tokens?authmethod=nope"),
        ("GET", "tokens?policy={tp1}&authmethod=nope"),
        ("PUT", "token", {"AccessorID": uid(1)}),
        ("PUT", "token", {"AccessorID": uid(9), "SecretID": uid(2)}),
        ("PUT", f"token/{uid(1)}", {"Description": "changed"}),
        ("PUT", f"token/{uid(1)}", {"AccessorID": uid(1), "SecretID": uid(3)}),
        ("PUT", f"token/{uid(1)}", {"AccessorID": uid(3)}),
        ("PUT", f"token/{uid(1)}", {"Local": True}),
        ("PUT", f"token/{uid(1)}", {"ExpirationTTL": "1h"}),
        ("PUT", f"token/{uid(1)}", {"ExpirationTime": "2036-01-02T03:04:05Z"}),
        ("PUT", f"token/{uid(1)}", {"AuthMethod": "x"}),
        ("PUT", f"token/{uid(1)}", {"Policies": [{"Name": "tp1"}]}),
        ("PUT", f"token/{uid(1)}", {"Rules": READ}),
        ("PUT", "policy/{tp1}", {"Name": "tp1-renamed", "Rules": READ}),
        ("GET", f"token/{uid(1)}"),
        ("DELETE", "policy/{tp1}"),
        ("GET", f"token/{uid(1)}"),
        ("DELETE", f"token/{uid(1)}"),
        ("GET", f"token/{uid(1)}"),
        ("DELETE", f"token/{uid(1)}"),
        acl_request("GET", "token/self", token=uid(2)),
        ("DELETE", "policy/{tp2}"),
    ),
    story_of(
        "token-cloned",
        (
            "PUT",
            "token",
            {
                "AccessorID": uid(1),
                "SecretID": uid(2),
                "Description": "one",
                "ServiceIdentities": [{"ServiceName": "web"}],
                "Local": True,
                "ExpirationTTL": "1h",
            },
        ),
        ("PUT", f"token/{uid(1)}/clone", {"Description": "two"}),
        ("PUT", f"token/{uid(1)}/clone", {}),
        ("PUT", f"token/{uid(1)}/clone", b""),
        ("PUT", f"token/{uid(1)}/clone", b"{"),
        ("PUT", f"token/{uid(1)}/clone", {"AccessorID": uid(4)}),
        ("PUT", f"token/{uid(1)}/clone", {"AccessorID": uid(1), "SecretID": uid(5)}),
        ("PUT", f"token/{MISSING}/clone", {}),
        ("PUT", "token/zz/clone", {}),
        ("PUT", f"token/{ANONYMOUS}/clone", {}),
        ("DELETE", f"token/{uid(1)}"),
    ),
    story_of(
        "token-refused",
        ("PUT", "token", b""),
        ("PUT", "token", b"{"),
        ("PUT", "token", {"Description": 1}),
        ("PUT", "token", {"AccessorID": "zz"}),
        ("PUT", "token", {"SecretID": "zz"}),
        ("PUT", "token", {"SecretID": "anonymous"}),
        ("PUT", "token", {"AccessorID": ANONYMOUS}),
        ("PUT", "token", {"SecretID": GLOBAL}),
        ("PUT", "token", {"AccessorID": GLOBAL}),
        ("PUT", "token", {"Bogus": 1, "AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", "token", {"Policies": [{"Name": "nope"}]}),
        ("PUT", "token", {"Policies": [{"ID": MISSING}]}),
        ("PUT", "token", {"Policies": [{"ID": "zz"}]}),
        ("PUT", "token", {"Policies": [{}]}),
        ("PUT", "token", {"Roles": [{"Name": "nope"}]}),
        ("PUT", "token", {"Roles": [{"ID": MISSING}]}),
        ("PUT", "token", {"Roles": [{}]}),
        ("PUT", "token", {"ServiceIdentities": [{"ServiceName": "a b"}]}),
        ("PUT", "token", {"ServiceIdentities": [{"ServiceName": "WEB"}]}),
        ("PUT", "token", {"ServiceIdentities": [{"ServiceName": "-web"}]}),
        ("PUT", "token", {"ServiceIdentities": [{}]}),
        (
            "PUT",
            "token",
            {"Local": True, "ServiceIdentities": [{"ServiceName": "api", "Datacenters": ["dc1"]}]},
        ),
        ("PUT", "token", {"NodeIdentities": [{}]}),
        ("PUT", "token", {"NodeIdentities": [{"NodeName": "n"}]}),
        ("PUT", "token", {"NodeIdentities": [{"Datacenter": "n"}]}),
        ("PUT", "token", {"NodeIdentities": [{"NodeName": "a b", "Datacenter": "dc1"}]}),
        ("PUT", "token", {"NodeIdentities": [{"NodeName": "A", "Datacenter": "dc1"}]}),
        ("PUT", "token", {"NodeIdentities": [{"NodeName": "a", "Datacenter": "DC1"}]}),
        ("PUT", "token", {"ExpirationTTL": "10s"}),
        ("PUT", "token", {"ExpirationTTL": "59s"}),
        ("PUT", "token", {"ExpirationTTL": "-1h"}),
        ("PUT", "token", {"ExpirationTTL": "x"}),
        ("PUT", "token", {"ExpirationTTL": True}),
        ("PUT", "token", {"ExpirationTTL": 3600000000000, "AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", "token", {"ExpirationTTL": "1h", "ExpirationTime": "2036-01-02T03:04:05Z"}),
        acl_request(
            "PUT", "token", {"ExpirationTime": "2016-01-02T03:04:05Z"}, differs="how long ago"
        ),
        ("PUT", "token", {"ExpirationTime": "x"}),
        ("PUT", "token", {"CreateTime": "x"}),
        ("PUT", "token", {"CreateTime": "2016-01-02T03:04:05Z", "AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", "token", {"AuthMethod": "x"}),
        ("PUT", "token", {"Rules": READ}),
        ("PUT", "token", {"Type": "client"}),
        ("PUT", "token", {"ID": uid(7), "AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", "token", {"Hash": "aGk=", "AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", "token?dc=nope", {"AccessorID": uid(1)}),
        ("PUT", "token?dc=nope", {"AccessorID": uid(1), "Local": True}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", f"token/{MISSING}", {}),
        ("PUT", "token/zz", {}),
        ("PUT", "token/", {"AccessorID": uid(1)}),
        ("DELETE", f"token/{uid(1)}"),
        ("PUT", f"token/{ANONYMOUS}", {"Description": "nobody"}),
        ("PUT", f"token/{ANONYMOUS}", {"Description": "Anonymous Token"}),
        ("DELETE", f"token/{ANONYMOUS}"),
        ("DELETE", "token/"),
        ("DELETE", "token/zz"),
        ("PUT", "token", {"AccessorID": uid(1), "SecretID": uid(2), "Policies": [{"ID": GLOBAL}]}),
        acl_request("DELETE", f"token/{uid(1)}", token=uid(2)),
        ("DELETE", f"token/{uid(1)}"),
    ),
]

ROLES = [
    story_of(
        "roles",
        ("GET", "roles"),
        ("PUT", "policy", {"Name": "rp1", "Rules": READ}, "rp1"),
        (
            "PUT",
            "role",
            {
                "Name": "r1",
                "Description": "d",
                "Policies": [{"Name": "rp1"}],
                "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
                "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
            },
            "r1",
        ),
        ("GET", "roles"),
        ("GET", "roles?policy={rp1}"),
        ("GET", f"roles?policy={MISSING}"),
        ("GET", "roles?policy=zz"),
        ("GET", "role/{r1}"),
        ("GET", "role/name/r1"),
        ("GET", "role/name/R1"),
        ("GET", "role/name/nope"),
        ("GET", "role/name/"),
        ("GET", "role/"),
        ("GET", "role/zz"),
        ("GET", f"role/{MISSING}"),
        ("GET", f"role/{MISSING}?index=1&wait=1s"),
        ("PUT", "role", {"Name": "r1", "Policies": [{"Name": "rp1"}]}),
        ("PUT", "role", {"Name": "r2"}, "r2"),
        ("PUT", "role", {"Name": "r2", "ServiceIdentities": [{"ServiceName": "x"}]}, "r2"),
        ("PUT", "role/{r2}", {"Name": "r1", "ServiceIdentities": [{"ServiceName": "x"}]}),
        ("PUT", "role/{r1}", {"Description": "nameless"}),
        ("PUT", "role/{r1}", {"Name": "r1", "Policies": [{"ID": "{rp1}", "Name": "zz"}]}),
        ("PUT", "role/{r1}", {"ID": MISSING, "Name": "r1"}),
        ("PUT", f"role/{MISSING}", {"Name": "r1"}),
        ("PUT", f"role/{MISSING}", {"Name": "rx", "ServiceIdentities": [{"ServiceName": "x"}]}),
        ("PUT", "role/zz", {"Name": "zz"}),
        ("PUT", "role/", {"Name": "zz"}),
        ("PUT", "token", {"AccessorID": uid(1), "Roles": [{"Name": "r1"}, {"ID": "{r1}"}]}),
        ("GET", "tokens?role={r1}"),
        ("DELETE", "role/{r1}"),
        ("GET", f"token/{uid(1)}"),
        ("DELETE", "role/{r1}"),
        ("DELETE", "role/{r2}"),
        ("DELETE", "role/zz"),
        ("DELETE", "role/"),
        ("DELETE", f"token/{uid(1)}"),
        ("DELETE", "policy/{rp1}"),
    ),
    story_of(
        "role-refused",
        ("PUT", "role", b""),
        ("PUT", "role", {}),
        ("PUT", "role", {"Name": "a b"}),
        ("PUT", "role", {"Name": "a" * 257}),
        ("PUT", "role", {"Name": "x", "ID": MISSING}),
        ("PUT", "role", {"Name": "x", "Policies": [{"Name": "nope"}]}),
        ("PUT", "role", {"Name": "x", "Policies": [{"ID": MISSING}]}),
        ("PUT", "role", {"Name": "x", "Policies": [{}]}),
        ("PUT", "role", {"Name": "x", "ServiceIdentities": [{}]}),
        ("PUT", "role", {"Name": "x", "ServiceIdentities": [{"ServiceName": "a b"}]}),
        ("PUT", "role", {"Name": "x", "NodeIdentities": [{"NodeName": "a"}]}),
        ("PUT", "role", {"Name": "x", "NodeIdentities": [{"Datacenter": "a"}]}),
        ("PUT", "role", {"Name": "x", "NodeIdentities": [{"NodeName": "a b", "Datacenter": "a"}]}),
    ),
]

OTHERS = [
    story_of(
        "replication-and-bootstrap",
        ("GET", "replication"),
        ("GET", "replication?dc=nope"),
        acl_request("GET", "replication", token=""),
        ("PUT", "bootstrap"),
        ("PUT", "bootstrap?dc=nope"),
        ("PUT", "bootstrap", b"{"),
        ("GET", "bootstrap"),
        ("GET", "nothing"),
        ("GET", ""),
    ),
    story_of(
        "legacy-routes",
        ("POST", "rules/translate", b'key "" { policy = "read" }'),
        ("GET", f"rules/translate/{ANONYMOUS}"),
        ("PUT", "create", {"Name": "old"}),
        ("PUT", "update", {"ID": uid(5), "Name": "old"}),
        ("PUT", "clone/anonymous"),
        ("PUT", f"destroy/{uid(5)}"),
        ("GET", "info/anonymous"),
        ("GET", "list"),
    ),
]


def authorizing(*checks: Any) -> Step:
    """What the management token is asked to be allowed."""
    return Step(
        "POST",
        "/v1/internal/acl/authorize",
        json.dumps(list(checks)).encode(),
        {"X-Consul-Token": MANAGEMENT},
    )


def check(resource: str, access: str, segment: str | None = None) -> dict[str, str]:
    """One thing to be allowed."""
    asked = {"Resource": resource, "Access": access}
    return asked if segment is None else {**asked, "Segment": segment}


RESOURCES = (
    "acl", "agent", "event", "intention", "key", "keyring", "node", "operator", "query",
    "service", "session",
)  # fmt: skip

AUTHORIZING = [
    story_of(
        "authorize",
        authorizing(),
        authorizing(*(check(one, "read", "x") for one in RESOURCES)),
        authorizing(*(check(one, "write", "x") for one in RESOURCES)),
        authorizing(check("key", "list", "x"), check("key", "read")),
        *(authorizing(check(one, "bogus", "x")) for one in RESOURCES),
        *(authorizing(check(one, "list", "x")) for one in RESOURCES),
        authorizing(check("bogus", "read", "x")),
        authorizing(check("key", "", "x")),
        authorizing({}),
        authorizing({"Bogus": 1}),
        Step("POST", "/v1/internal/acl/authorize", b"{", {"X-Consul-Token": MANAGEMENT}),
        Step("POST", "/v1/internal/acl/authorize", b"", {"X-Consul-Token": MANAGEMENT}),
        Step("POST", "/v1/internal/acl/authorize", b"null", {"X-Consul-Token": MANAGEMENT}),
        Step("PUT", "/v1/internal/acl/authorize", b"[]", {"X-Consul-Token": MANAGEMENT}),
        authorizing(*(check("key", "read", "x") for _ in range(65))),
    ),
]

STORIES = [*POLICIES, *TOKENS, *ROLES, *OTHERS, *AUTHORIZING]
