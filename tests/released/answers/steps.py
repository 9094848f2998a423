"""The requests and commands that are recorded, mostly the samples of the comparisons with Consul.

A request has the fields of a ``Step``. With ``until``, it is repeated until its body has that text.
"""

import json
import re

from support.cases import acl_cases, acl_matrix, http_cases, http_cases_entries, http_cases_txn

CALLERS = ("anonymous", "mixed", "services", "management")
"""The narrow ones come first, so that their writes find the records."""

STORIES = (
    *http_cases.FILTERS, *http_cases.KV, *http_cases.CATALOG, *http_cases.INTENTIONS,
    *http_cases_txn.STORIES, *http_cases_entries.STORIES, *acl_cases.STORIES,
)  # fmt: skip
UNSUITABLE = re.compile(r"/v1/agent/(join|reload)|[?&](index|wait)=")
MAX_BODY = 8192

ANY = {"Services": [{"Name": "*"}]}
HTTP = {"protocol": "http"}
PROXY = {
    "DestinationServiceName": "web",
    "Upstreams": [{"DestinationName": "db", "LocalBindPort": 3}],
}
EJECTION = {"Defaults": {"PassiveHealthCheck": {"Interval": "5s"}}}
DATA = (
    ("/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": HTTP}),
    ("/v1/config", {"Kind": "service-defaults", "Name": "api", "UpstreamConfig": EJECTION}),
    ("/v1/config", {"Kind": "ingress-gateway", "Name": "in",
                    "Listeners": [{"Port": 80, "Protocol": "http"} | ANY]}),
    ("/v1/agent/service/register",
     {"Kind": "connect-proxy", "Name": "web-proxy", "Port": 4, "Proxy": PROXY}),
)  # fmt: skip
KEPT = ("web-db", "any-api", "db-web", "db-cache", "qweb", "other", "qheld")
"""The names of what the matrix creates with ``POST``."""

READS = (
    *acl_matrix.READS,
    "/v1/agent/service/web-proxy",
    "/v1/config/service-defaults/api",
    "/v1/discovery-chain/api",
    "/v1/catalog/gateway-services/in",
    "/v1/catalog/services?filter=Node==n3",
    "/v1/health/connect/web?merge-central-config",
    "/v1/session/info/malformed",
    "/v1/config/service-intentions",
    "/v1/connect/intentions/exact?source=db&destination=web",
    "/v1/acl/templated-policies",
    "/v1/operator/usage",
    "/v1/lictor/datacenters",
    "/v1/lictor/flows",
    "/v1/lictor/health/service/web",
    "/v1/lictor/history/kv/a/x",
    "/v1/lictor/history/config/service-defaults/web",
    "/v1/lictor/intentions/explain?source=db&destination=web",
    "/v1/lictor/kv/search?text=x",
    "/v1/lictor/proxies",
)
WRITES = (
    ("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "web", "Config": HTTP}),
    ("DELETE", "/v1/config/proxy-defaults/web", b""),
    ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "*"}),
    ("PUT", "/v1/acl/policy", {"Name": "twice", "Rules": 'acl = "deny" acl = "write"'}),
    ("POST", "/v1/connect/intentions",
     {"SourceNS": "x", "SourceName": "y", "DestinationName": "z", "Action": "deny"}),
    ("POST", "/v1/acl/logout", b""),
)  # fmt: skip
"""They come last, because later answers would depend on whether they are refused."""

TOKEN = "44444444-0000-0000-0000-000000000001"
FILES = {
    "entry.hcl": 'Kind = "service-resolver" Name = "web" ConnectTimeout = "3s"',
    "agent.hcl": 'data_dir = "data" bind_addr = "127.0.0.1"',
    "acl.conf": "acl { enabled = true }",
    "keys.json": '[{"key": "w", "value": "MQ=="}]',
}
COMMANDS = f"""
catalog datacenters
catalog services -tags
catalog services -node=n2
catalog nodes -service=web
members
kv get a/x
kv get nope
kv get -detailed a/x
kv get -recurse
kv get -keys -recurse
kv export a/
kv put -flags=3 a/w 2
kv put -cas -modify-index=1 a/w 3
kv delete a/w
kv import -prefix=a/ @keys.json
config list -kind=service-defaults
config read -kind=service-defaults -name=api
config write entry.hcl
config read -kind=service-resolver -name=web
config delete -kind=service-resolver -name=web
intention create -deny cli web
intention check cli web
intention match web
intention list
intention delete cli web
services register -name=web -id=cli
maint -enable -service=cli -reason=test
maint
maint -disable -service=cli
services deregister -id=cli
event -name=deploy
watch -type=key -key=a/x
watch -type=services
keyring -list
operator autopilot get-config
operator usage instances
acl policy create -name=cli -rules='operator = "read"'
acl policy update -name=cli -description=new
acl policy list
acl role create -name=cli -policy-name=cli
acl role read -name=cli -format=json
acl token create -accessor={TOKEN} -policy-name=cli -role-name=cli
acl token read -id={TOKEN} -format=json
acl token list
acl token update -id={TOKEN} -description=new -format=json
acl token delete -id={TOKEN}
acl token read -self
acl role delete -name=cli
acl policy delete -name=cli
validate agent.hcl
validate agent.hcl acl.conf
""".strip().splitlines()


def request(method, path, body=b"", *, caller="management", **more):
    text = body.decode() if isinstance(body, bytes) else json.dumps(body)
    given = {name: value for name, value in more.items() if value}
    return {"caller": caller, "method": method, "path": path, "body": text} | given


def all_steps():
    yield from _population()
    for caller in CALLERS:
        yield from (request("GET", path, caller=caller) for path in READS)
    for caller, name in (("mixed", "lictor"), ("management", "lictor"), ("management", "consul")):
        for line in COMMANDS:
            files = {file: text for file, text in FILES.items() if file in line}
            yield {"caller": caller, "command": f"{name} {line}", "files": files}
    writes = [each for each in acl_matrix.WRITES if not UNSUITABLE.search(each[1])]
    yield from (request(*each, caller=caller) for caller in CALLERS for each in writes)
    for step in (step for story in STORIES for step in story.steps):
        body = step.body or b""
        if body.isascii() and len(body) <= MAX_BODY and not UNSUITABLE.search(step.path):
            yield request(step.method, step.path, body, headers=step.headers, keep=step.keep)
    yield from (request(*each, caller=caller) for caller in CALLERS for each in WRITES)


def _population():
    names = iter(KEPT)
    for method, path, body in (*acl_matrix.made(), *acl_matrix.DATA):
        body = body.replace(acl_matrix.MANAGEMENT.encode(), acl_cases.MANAGEMENT.encode())
        yield request(method, path, body, keep=next(names) if method == "POST" else "")
    yield from (request("PUT", *each) for each in DATA)
    yield request("PUT", "/v1/session/create", keep="session")
    yield request("GET", "/v1/catalog/node/n1", until="web-proxy")
    yield request("GET", "/v1/event/list", until="hidden")
