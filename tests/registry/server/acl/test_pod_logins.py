"""A Kubernetes node logs in for its own pods, and for no others."""

import json
from datetime import UTC, datetime

import pytest
import trustme
from support import catalog
from support.cases.acl_login_cases import PEM, whole
from support.memory_server import MemoryServer

from lictor.registry.acl.auth.http_client import Forbidden, Missing
from lictor.registry.acl.auth.methods import settings_problem
from lictor.registry.acl.auth.pod_login import MIRROR_ANNOTATION, NODE_CLAIM
from lictor.registry.acl.auth.validator import SERVICE_NAME_ANNOTATION
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model.acl import BindingRule
from lictor.registry.model.commands.acl import SetAuthMethod, SetBindingRule
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.operator.tokens import LogIn
from lictor.registry.server.acl.token_lifecycle import TokenLifecycle
from lictor.runtime.system import system_runtime

META = {"pod": "cart-0", "namespace": "shop", "pod-uid": "uid-1"}
CONFIG = {"Host": "https://k8s", "CACert": PEM, "ServiceAccountJWT": "ours"}
POD = "/api/v1/namespaces/shop/pods/cart-0"
ACCOUNTS = "/api/v1/namespaces/shop/serviceaccounts"


class Kubernetes:
    """An API server with one pod on the node ``n1``, and a leader that asks it."""

    def __init__(self):
        runtime = system_runtime()
        self.clock, self.paths = runtime.clock, []
        self.user = {
            "username": "system:serviceaccount:lictor:lictor-proxy",
            "extra": {NODE_CLAIM: ["n1"]},
        }
        self.init = {"name": "lictor-init", "args": ["wait", '{"name": "owner", "ports": []}']}
        self.pod = {
            "metadata": {"uid": "uid-1"},
            "spec": {"nodeName": "n1", "serviceAccountName": "cart", "initContainers": [self.init]},
            "status": {"phase": "Pending"},
        }
        review = {"status": {"authenticated": True, "user": self.user}}
        self.documents = {
            "/apis/authentication.k8s.io/v1/tokenreviews": review,
            POD: self.pod,
            f"{ACCOUNTS}/cart": {},
            f"{ACCOUNTS}/default": {},
        }
        server = MemoryServer(runtime)
        config = CONFIG | {"NodeServiceAccount": "lictor/lictor-proxy"}
        server.apply(SetAuthMethod(catalog.auth_method("pods", "kubernetes", config)))
        rule = BindingRule(
            id="22222222-0000-0000-0000-000000000002", description="", auth_method="pods",
            selector="", bind_type="service", create_index=0, modify_index=0,
            bind_name="${serviceaccount.name}--${serviceaccount.namespace}",
        )  # fmt: skip
        server.apply(SetBindingRule(rule))
        self.leader = TokenLifecycle(
            server.machine, runtime, server.write, datacenter="dc1", web=self
        )

    async def ask(self, url, *, ca_cert, token="", body=None):
        self.paths.append(url.removeprefix(CONFIG["Host"]))
        found = self.documents.get(self.paths[-1], Missing("404 Not Found"))
        if isinstance(found, Exception):
            raise found
        return found

    def log_in(self, meta=META):
        return self.leader.log_in(LogIn("pods", whole(), meta, SERVER))

    async def service(self, meta=META):
        (identity,) = (await self.log_in(meta)).service_identities
        return identity.service_name

    async def denial(self, meta=META):
        with pytest.raises(PermissionDenied) as caught:
            await self.log_in(meta)
        return str(caught.value)


@pytest.fixture
def kubernetes():
    return Kubernetes()


async def test_a_pod_is_named_by_its_account_or_by_the_annotation_of_that(kubernetes):
    assert await kubernetes.service() == "cart--shop"
    annotations = {SERVICE_NAME_ANNOTATION: "basket"}
    kubernetes.documents[f"{ACCOUNTS}/cart"] = {"metadata": {"annotations": annotations}}
    assert await kubernetes.service() == "basket--shop"


async def test_a_pod_of_the_default_account_is_named_by_its_settings(kubernetes):
    kubernetes.pod["spec"]["serviceAccountName"] = "default"
    assert await kubernetes.service() == "owner--shop"
    names = ("", "Web", "web\n", "a.b", "web-", "a" * 64, 5)
    for last in (*(json.dumps({"name": name}) for name in names), "{}", "[]", "wait", 5):
        kubernetes.init["args"] = ["wait", last]
        assert await kubernetes.denial()


async def test_the_description_has_only_the_confirmed_meta(kubernetes):
    token = await kubernetes.log_in(META | {"Pod-UID": "other", "note": 'x": "y'})
    assert json.loads(token.description.partition(": ")[2]) == META


@pytest.mark.parametrize("key", META)
@pytest.mark.parametrize("value", [None, "", "..", "a/b", "a?b", "a%2Fb", "a\n", "a" * 254])
async def test_a_login_without_a_valid_pod_is_denied_before_any_lookup(kubernetes, key, value):
    meta = {name: given for name, given in (META | {key: value}).items() if given is not None}
    assert key in await kubernetes.denial(meta)
    assert len(kubernetes.paths) == 1


@pytest.mark.parametrize("nodes", [None, [], [""], "n1", ["n1", "n2"]])
async def test_a_token_must_name_one_node(kubernetes, nodes):
    kubernetes.user["extra"][NODE_CLAIM] = nodes
    assert await kubernetes.denial()


@pytest.mark.parametrize(
    ("part", "field", "value"),
    [
        ("metadata", "uid", "uid-2"),
        ("metadata", "annotations", {MIRROR_ANNOTATION: "hash"}),
        ("metadata", "deletionTimestamp", "soon"),
        ("spec", "nodeName", "n2"),
        ("spec", "nodeName", None),
        ("spec", "hostNetwork", True),
        ("spec", "initContainers", None),
        ("spec", "initContainers", [{"name": "lictor-sidecar"}]),
        ("spec", "serviceAccountName", None),
        ("status", "phase", "Succeeded"),
        ("status", "phase", "Failed"),
    ],
)
async def test_only_a_live_mesh_pod_of_the_node_is_confirmed(kubernetes, part, field, value):
    kubernetes.pod[part][field] = value
    assert await kubernetes.denial()


@pytest.mark.parametrize(("ago", "is_allowed"), [(-30, True), (45, True), (61, False)])
async def test_a_deleted_pod_can_log_in_for_another_minute(kubernetes, ago, is_allowed):
    deletion = datetime.fromtimestamp(kubernetes.clock.wall() - ago, UTC)
    kubernetes.pod["metadata"]["deletionTimestamp"] = f"{deletion:%Y-%m-%dT%H:%M:%SZ}"
    assert await (kubernetes.service() if is_allowed else kubernetes.denial())


async def test_a_denial_says_nothing_about_the_pods_of_other_nodes(kubernetes):
    kubernetes.pod["spec"]["nodeName"] = "n2"
    denials = {await kubernetes.denial()}
    kubernetes.pod["status"]["phase"], kubernetes.pod["spec"]["hostNetwork"] = "Failed", True
    denials.add(await kubernetes.denial())
    del kubernetes.documents[POD]
    denials.add(await kubernetes.denial())
    assert len(denials) == 1


async def test_a_login_names_the_permission_for_pods_if_the_reviewer_lacks_it(kubernetes):
    kubernetes.documents[POD] = Forbidden("403 Forbidden")
    with pytest.raises(Refused, match="get pods"):
        await kubernetes.log_in()


async def test_another_account_logs_in_as_itself_whatever_pod_it_names(kubernetes):
    kubernetes.user["username"] = "system:serviceaccount:shop:lictor-proxy"
    kubernetes.documents[f"{ACCOUNTS}/lictor-proxy"] = {}
    assert await kubernetes.service() == "lictor-proxy--shop"
    assert POD not in kubernetes.paths


@pytest.mark.parametrize("account", ["proxy", "/proxy", "lictor/", "a/b/c", "a:b", "A/b"])
def test_the_account_of_the_nodes_needs_a_namespace_and_a_name(account):
    def problem(value):
        config = CONFIG | {"CACert": authority, "NodeServiceAccount": value}
        return settings_problem(catalog.auth_method("pods", "kubernetes", config))

    authority = trustme.CA().cert_pem.bytes().decode()
    assert "NodeServiceAccount" in problem(account)
    assert not problem("lictor/lictor-proxy")
