"""The webhook's server and its certificate, against a stand-in for the API server."""

import asyncio
import json
import ssl
from base64 import b64decode
from copy import deepcopy
from io import BytesIO

import pytest
import trustme
from aiohttp import web

from lictor.runtime.http_client import open_response
from lictor.runtime.system import SystemClock
from lictor.runtime.tls_context import client_context
from lictor.sync.errors import KubernetesError
from lictor.sync.pods.webhook import rotation
from lictor.sync.pods.webhook.api import MAX_OBJECT, ApiServer
from lictor.sync.pods.webhook.lookup import ALIAS
from lictor.sync.pods.webhook.server import Webhook, serving
from lictor.sync.pods.webhook.trust import CONFIGURATION, Trust

SECRET = "/api/v1/namespaces/mesh/secrets/lictor-webhook"


def owned(kind, name, version="apps/v1"):
    owner = {"apiVersion": version, "kind": kind, "name": name, "controller": True}
    return {"ownerReferences": [{"kind": "ConfigMap", "name": "other"}, owner]}


OBJECTS = {
    CONFIGURATION: {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"uid": "1"},
        "webhooks": [{"clientConfig": {}}, {"clientConfig": {}}],
    },
    "/api/v1/namespaces/shop": {"metadata": {"labels": {"lictor.mesh": "tcp"}}},
    "/api/v1/namespaces/shop/serviceaccounts/a": {"metadata": {"annotations": {ALIAS: "api"}}},
    "/apis/apps/v1/namespaces/shop/replicasets/web-1": {"metadata": owned("Deployment", "web")},
    "/apis/apps/v1/namespaces/shop/deployments/web": {"metadata": {}},
    "/apis/apps/v1/namespaces/shop/statefulsets/db-0": {"metadata": owned("Base", "db", "x/v1")},
    "/apis/batch/v1/namespaces/shop/jobs/loop": {"metadata": owned("Job", "loop", "batch/v1")},
}


class Clock(SystemClock):
    passed = 0.0

    def now(self):
        return self.passed

    def wall(self):
        return SystemClock.wall() + self.passed


class Cluster:
    """Objects by their paths, with Kubernetes' rules for conflicting writes."""

    def __init__(self):
        self.objects, self.clock, self.api = deepcopy(OBJECTS), Clock(), None

    async def handle(self, request):
        body = await request.json() if request.method != "GET" else None
        path = request.path + (f"/{body['metadata']['name']}" if request.method == "POST" else "")
        stored = self.objects.get(path)
        if stored is None and request.method != "POST":
            return web.json_response({"message": "not found"}, status=404)
        if body:
            version = body["metadata"].get("resourceVersion", 0)
            if stored and stored["metadata"].get("resourceVersion", 0) != version:
                return web.json_response({"message": "conflict"}, status=409)
            body["metadata"]["resourceVersion"] = version + 1
            self.objects[path] = body
        return web.json_response(self.objects[path])

    @property
    def bundle(self):
        webhooks = self.objects[CONFIGURATION]["webhooks"]
        (text,) = {it["clientConfig"].get("caBundle", "") for it in webhooks}
        return b64decode(text).decode()

    async def rounds(self, replicas, *pauses):
        """Let the replicas race once after each pause. None may present an untrusted pair."""
        for pause in pauses:
            self.clock.passed += pause
            for outcome in await asyncio.gather(
                *(it.renew() for it in replicas), return_exceptions=True
            ):
                assert isinstance(outcome, bool | KubernetesError)
            pairs = filter(None, (it.rotation.presented for it in replicas))
            assert all(it.certificate in self.bundle for it in pairs)


@pytest.fixture
async def cluster(tmp_path):
    cluster, authority, app = Cluster(), trustme.CA(), web.Application()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    (tmp_path / "token").write_text("token")
    app.router.add_route("*", "/{path:.*}", cluster.handle)
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
    cluster.api = ApiServer(f"https://127.0.0.1:{runner.addresses[0][1]}", tmp_path)
    yield cluster
    await runner.cleanup()


@pytest.fixture
async def call(cluster):
    """Call a running webhook as the API server does, and return the status and the body."""
    trust = Trust(cluster.api, "mesh", cluster.clock)
    await cluster.rounds([trust], 0, rotation.SETTLE)
    webhook = Webhook(cluster.api, cluster.clock, image="image")
    async with serving(webhook, trust, "127.0.0.1", 0) as port:

        async def call(path, body=None):
            async with open_response(
                "POST" if body else "GET",
                f"https://127.0.0.1:{port}{path}",
                timeout=10,
                tls=client_context(ca_pem=cluster.bundle),
                server_name="lictor-webhook.mesh.svc",
                data=body and BytesIO(body),
            ) as response:
                return response.status, await response.read()

        yield call


async def review(call, metadata, **spec):
    pod = {"metadata": metadata, "spec": {"containers": [{"name": "app"}], **spec}}
    asked = {"request": {"uid": "7", "namespace": "shop", "object": pod}}
    _, body = await call("/admit", json.dumps(asked).encode())
    response = json.loads(body)["response"]
    assert response["uid"] == "7"
    return response


async def test_a_pod_is_named_by_what_the_cluster_says(call):
    assert (await call("/ready"))[0] == 200
    for metadata, account, name in [
        (owned("ReplicaSet", "web-1"), "default", "web"),
        (owned("StatefulSet", "db-0"), "default", "db"),
        (owned("Job", "loop", "batch/v1"), "default", "loop"),
        (owned("ReplicaSet", "web-1"), "a", "api"),
    ]:
        response = await review(call, metadata, serviceAccountName=account)
        values = {it["path"]: it["value"] for it in json.loads(b64decode(response["patch"]))}
        assert json.loads(values["/spec/initContainers"][0]["args"][-1])["name"] == name


async def test_a_pod_is_refused_if_it_is_unfit_or_its_owner_cannot_be_read(call):
    for response, cause in [
        (await review(call, {"name": "web"}, hostNetwork=True), "hostNetwork"),
        (await review(call, owned("ReplicaSet", "gone")), "not found"),
        (await review(call, owned("ReplicaSet", "../deployments/web")), "valid name"),
    ]:
        assert not response["allowed"]
        assert cause in response["status"]["message"]


async def test_a_malformed_or_huge_request_gets_an_http_error(call):
    assert (await call("/admit", b"{}"))[0] == 400
    assert (await call("/admit", b" " * (MAX_OBJECT + 1)))[0] == 413


@pytest.mark.parametrize("cause", ["deleted", "damaged", "old"])
async def test_two_replicas_replace_their_certificate_while_both_stay_trusted(cluster, cause):
    replicas = [Trust(cluster.api, "mesh", cluster.clock) for _ in range(2)]
    await cluster.rounds(replicas, 0)
    assert not any(it.rotation.is_trusted for it in replicas)
    await cluster.rounds(replicas, 1, 1, 1)
    (first,) = {it.rotation.presented for it in replicas}
    if cause == "deleted":
        del cluster.objects[SECRET]
    elif cause == "damaged":
        cluster.objects[SECRET]["data"]["tls.key"] = ""
    else:
        cluster.clock.passed += rotation.LIFETIME - rotation.RENEW_BEFORE
    await cluster.rounds(replicas, 1, 1, 1, 1, rotation.OVERLAP)
    (second,) = {it.rotation.presented for it in replicas}
    assert first != second
    assert cluster.bundle == second.certificate
    for each in cluster.objects[CONFIGURATION]["webhooks"]:
        each["clientConfig"].clear()
    await cluster.rounds(replicas, 1, 1)
    assert all(it.rotation.is_trusted for it in replicas)
