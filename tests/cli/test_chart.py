"""The Helm chart's set-up, without Kubernetes. ``tests/kube`` runs the chart on a real node."""

from contextlib import closing
from pathlib import Path

import msgspec
import pytest
import yaml

from lictor import __version__, phrases, testing
from lictor.cli.image.chart import access, pod_tokens
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.registry.model.host_api import NewInvitation

CHART = Path(__file__).parents[2] / "deploy/helm/lictor"
DAY = 24 * 3600
READ, WRITE = (f'service "a" {{ policy = "{it}" }}' for it in ("read", "write"))


@pytest.fixture
def cluster():
    with testing.cluster(1, acls=True) as servers:
        settings = ConnectionSettings(address=servers.leader.address, token=servers.token)
        with closing(HTTPClient(settings)) as client:
            yield client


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
    config = {"JWKSURL": "https://127.0.0.1/keys", "ClaimMappings": {"sub": "sub"}}
    method = {"Name": "pods", "Type": "jwt", "Config": config}
    web, api = ({"BindName": it, "Selector": f"value.sub == {it}"} for it in ("web", "api"))
    access.ensure_login(cluster, method, [web, api])
    own = {"AuthMethod": "pods", "BindType": "service", "BindName": "own"}
    cluster.put("/v1/acl/binding-rule", body=own)
    access.ensure_login(cluster, method, [api])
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
