"""The Helm chart's set-up, without Kubernetes. ``tests/kube`` runs the chart on a real node."""

import os
import sys
from contextlib import closing
from copy import deepcopy
from pathlib import Path

import msgspec
import pytest
import yaml

from lictor import __version__, phrases, testing
from lictor.cli.image.chart import access, bootstrap, namespace, pod_tokens, restore, uninstall
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.registry.model.host_api import HostInfo, NewInvitation

CHART = Path(__file__).parents[2] / "deploy/helm/lictor"
DAY = 24 * 3600
READ, WRITE = (f'service "a" {{ policy = "{it}" }}' for it in ("read", "write"))
METHOD = {
    "Name": "pods",
    "Type": "jwt",
    "Config": {"JWKSURL": "https://127.0.0.1/keys", "ClaimMappings": {"sub": "sub"}},
}
OLD_POD, NEW_POD = ({"creationTimestamp": f"2027-01-0{day}T00:00:00Z"} for day in (1, 3))


@pytest.fixture
def cluster():
    with testing.cluster(1, acls=True) as servers:
        settings = ConnectionSettings(address=servers.leader.address, token=servers.token)
        with closing(HTTPClient(settings)) as client:
            yield client


@pytest.fixture
def secrets(monkeypatch):
    """The Secrets of a stand-in for the API server, by name. It has no pod and no volume claim."""
    stored = {"lictor-reviewer": {"metadata": {"creationTimestamp": "2027-01-02T00:00:00Z"}}}

    def request(method, path, body=None):
        name = path.removeprefix("secrets/")
        if "?" in path:
            return {"items": []}
        if method == "POST":
            name = body["metadata"]["name"]
            stored[name] = body
        elif name not in stored:
            raise namespace.Missing(name)
        elif method == "PATCH":
            for key in body["metadata"]["annotations"]:
                del stored[name]["metadata"]["annotations"][key]
        return deepcopy(stored[name])

    monkeypatch.setattr(namespace, "request", request)
    return stored


def test_the_chart_has_the_version_of_the_package():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


def test_a_token_keeps_its_secret_until_it_is_deleted(cluster):
    first = access.ensure_token(cluster, "sync", READ)
    assert access.ensure_token(cluster, "sync", WRITE) == first
    assert cluster.get("/v1/acl/policy/name/sync").value()["Rules"] == WRITE
    assert access.ensure_token(cluster, "sync", "") == b""
    assert first.decode() not in str(cluster.get("/v1/acl/tokens").value())
    assert access.ensure_token(cluster, "sync", WRITE) not in {first, b""}


def test_only_the_charts_binding_rules_are_removed(cluster):
    web, api = ({"BindName": it, "Selector": f"value.sub == {it}"} for it in ("web", "api"))
    access.ensure_login(cluster, METHOD, [web, api])
    own = {"AuthMethod": "pods", "BindType": "service", "BindName": "own"}
    cluster.put("/v1/acl/binding-rule", body=own)
    access.ensure_login(cluster, METHOD, [api])
    rules = cluster.get("/v1/acl/binding-rules").value()
    assert sorted(each["BindName"] for each in rules) == ["api", "own"]


@pytest.mark.parametrize(
    ("listed", "days_left", "signer", "expected"),
    [
        ("old", 16, "ca", b"held"),
        ("old", 14, "ca", b"new"),
        ("old", 16, "next-ca", b"new"),
        ("other", 16, "ca", b"new"),
    ],
)
def test_the_nodes_invitation_is_renewed_if_it_is_old_withdrawn_or_of_another_ca(
    agent, monkeypatch, listed, days_left, signer, expected
):
    monkeypatch.setattr(access, "time", lambda: 0)
    new = NewInvitation(
        id="next", secret="new", datacenter="dc1", server=False, name="", name_prefix="k8s-",
        max_hosts=9, hosts=0, remove_after=0, expires_at=days_left * DAY,
        used_by="",
    )  # fmt: skip
    agent.answers[f"GET {access.INVITATIONS}"] = msgspec.json.encode(
        [msgspec.structs.replace(new, id=listed)]
    )
    agent.answers[f"POST {access.INVITATIONS}"] = msgspec.json.encode(new)
    held = {"invitation-id": b"old ca", "invitation": b"held"}
    with closing(HTTPClient(ConnectionSettings(address=agent.address))) as client:
        assert access.ensure_invitation(client, {}, held, signer)["invitation"] == expected


def test_only_the_tokens_of_pods_that_are_gone_are_deleted(agent, monkeypatch):
    monkeypatch.setattr(pod_tokens, "time", lambda: 100)
    pods = [
        {"uid": "runs"},
        {"uid": "stops", "deletionTimestamp": "1970-01-01T00:01:00Z"},
        {"uid": "on-failed-node", "deletionTimestamp": "1970-01-01T00:00:30Z"},
    ]
    uids = "runs", "stops", "logged-out", "on-failed-node", "gone"
    metas = {it: f': {{"pod-uid":"{it}"}}' for it in uids} | {"a": "", "b": ": {}", "c": ": 1"}
    agent.answers["GET /v1/acl/tokens"] = msgspec.json.encode(
        [{"AccessorID": key, "Description": phrases.LOGIN_TOKEN + it} for key, it in metas.items()]
    )
    deleted = []
    for key in metas.keys() - {"logged-out"}:  # which gets a 404
        agent.answers[f"DELETE /v1/acl/token/{key}"] = lambda key=key: deleted.append(key) or True
    with closing(HTTPClient(ConnectionSettings(address=agent.address))) as client:
        pod_tokens.delete_orphaned_tokens(client, lambda: pods)
    assert deleted == ["on-failed-node", "gone"]


def new_management_secret(monkeypatch, unfinished, started):
    """Set a new cluster up beside these pods, and read its Secret as the next round would."""
    monkeypatch.setattr(bootstrap, "unfinished_pods", lambda: unfinished)
    monkeypatch.setattr(bootstrap, "started_pods", lambda: started)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.defpath}")
    bootstrap.create_secrets(namespace.Secret("lictor-management"), ["-server=a=10.0.0.1"])
    return namespace.Secret("lictor-management")


@pytest.mark.slow
@pytest.mark.usefixtures("secrets")
@pytest.mark.parametrize(
    ("unfinished", "started", "expected"),
    [
        pytest.param([NEW_POD], [], False, id="created with the installation"),
        pytest.param([OLD_POD], [], True, id="older than the installation"),
        pytest.param([NEW_POD], [NEW_POD], True, id="started in a cluster of this installation"),
    ],
)
def test_a_new_cluster_awaits_a_restore_only_beside_pods_of_an_earlier_mesh(
    cluster, monkeypatch, unfinished, started, expected
):
    management = new_management_secret(monkeypatch, unfinished, started)
    assert restore.awaits_restore(cluster, management) is expected


@pytest.mark.slow
@pytest.mark.usefixtures("secrets")
def test_a_restore_of_another_clusters_snapshot_ends_the_wait(cluster, monkeypatch):
    with testing.cluster(1, acls=True) as lost:
        settings = ConnectionSettings(address=lost.leader.address, token=lost.token)
        with closing(HTTPClient(settings)) as client:
            access.ensure_login(client, METHOD, [])
            snapshot = client.get("/v1/snapshot").body
    management = new_management_secret(monkeypatch, [OLD_POD], [OLD_POD])
    access.ensure_token(cluster, "sync", READ)
    assert restore.awaits_restore(cluster, management)
    cluster.put("/v1/snapshot", body=snapshot)
    assert not restore.awaits_restore(cluster, management)
    assert restore.AWAITS_RESTORE not in namespace.Secret("lictor-management").annotations


def test_only_the_absent_node_agents_from_before_the_setup_are_removed(agent):
    earlier = HostInfo(
        name="k8s-a-0a1b2c", datacenter="dc1", server=False, key_id="", tokens={},
        invitation_id="i", enrolled_at=99, remove_after=3600, status="absent", generation=0,
        certificate_expires_at=0, absent_for=0,
    )  # fmt: skip
    others = [
        {"name": "k8s-new-0a1b2c", "enrolled_at": 100},
        {"name": "k8s-alive-0a1b2c", "status": "alive"},
        {"name": "k8s-lasting-0a1b2c", "remove_after": 0},
        {"name": "k8s-bastion"},
    ]
    hosts = [earlier, *(msgspec.structs.replace(earlier, **changes) for changes in others)]
    agent.answers["GET /v1/lictor/hosts"] = msgspec.json.encode(hosts)
    removed = []
    for name in (host.name for host in hosts):
        agent.answers[f"DELETE /v1/lictor/host/{name}"] = lambda it=name: removed.append(it) or True
    with closing(HTTPClient(ConnectionSettings(address=agent.address))) as client:
        restore.remove_earlier_agents(client, 100)
    assert removed == [earlier.name]


def test_an_uninstall_is_refused_for_the_pods_that_stay():
    leaving = {"namespace": "shop", "name": "old", "deletionTimestamp": "2027-01-01T00:00:00Z"}
    staying = [{"namespace": "shop", "name": f"web-{number:03}"} for number in range(500)]
    assert uninstall.refusal([leaving]) is None
    refusal = uninstall.refusal([leaving, *staying])
    assert "shop/web-000" in refusal
    assert "shop/old" not in refusal
    assert len(refusal) < 2048  # what Kubernetes keeps of a log as a termination message
