"""Who gets a pod's identity, and for how long."""

from __future__ import annotations

import json

from containers.comparison import Call
from containers.shell import run
from containers.story import expect

from kube import manifests
from kube.mesh import shop
from kube.namespace import MESHED, RESTRICTED, Namespace, Pod
from kube.node import FIRST, SECOND
from kube.story import Story


def log_in(story: Story) -> None:
    pods, proxy = shop.of(story), Namespace(story, "lictor").pod("lictor-proxy", FIRST)
    with story.steps("a node logs in for its own pod, and not for a pod of another node"):
        bound = "--bound-object-kind=Pod", f"--bound-object-name={proxy.name}"
        token = story.kubectl("create", "token", "lictor-proxy", "--audience=lictor", *bound)
        statuses = [_login_status(story, token, pods.pod("api", it)) for it in (FIRST, SECOND)]
        expect(statuses == ["200", "403"], f"a login and a refusal, and not {statuses}")
    with story.steps("the token that an application can read does not log in"):
        path = "/var/run/secrets/kubernetes.io/serviceaccount/token"
        status = _login_status(story, pods.execute("client", "cat", path), pods.pod("client"))
        expect(status == "403", f"a refusal, and not {status}")


def end_tokens(story: Story) -> None:
    pods, deletions = shop.of(story), {"brief": (), "forced": ("--force",)}
    with story.steps("a pod's token ends with the pod, also after a deletion by force"):
        pods.start(*(manifests.pod(name, manifests.server()) for name in deletions))
        lasting = _tokens(story, "redis")
        expect(all(_tokens(story, it) for it in (*deletions, "redis")), "a token for each pod")
        for name, flags in deletions.items():
            pods.kubectl("delete", "pod", name, "--wait=false", *flags)
        story.until(
            "the end of the tokens",
            lambda: [name for name in deletions if _tokens(story, name)],
            lambda it: not it,
            seconds=60,
        )
        expect(lasting <= _tokens(story, "redis"), "the tokens of other pods stay")


def other_namespace(story: Story) -> None:
    pods, other = shop.of(story), Namespace(story, "other")
    with story.steps("the doctor names a pod that ran before its namespace got the label"):
        other.create(RESTRICTED)
        other.start(manifests.pod("early", manifests.server()))
        other.create(RESTRICTED | MESHED)
        other.start(manifests.pod("client", manifests.idle(), on=FIRST))
        story.until("a finding", story.doctor, lambda it: "other/early" in it, seconds=45)
    with story.steps("a pod of another namespace with the same name is another service"):
        story.lictor("intention", "create", "-replace", "-allow", "client--shop", "redis--shop")
        story.lictor("intention", "create", "-replace", "-deny", "*", "redis--shop")
        call = [Call("redis.shop", 6379, "any")]
        story.until(
            "a deny",
            lambda: other.ask("client", call) + pods.ask("client", call),
            lambda it: it == ["reset", "open"],
            seconds=15,
        )
        story.lictor("intention", "delete", "*", "redis--shop")
    other.kubectl("delete", "--wait=false", "namespace", other.name)


def _login_status(story: Story, token: str, pod: Pod) -> str:
    """The servers' HTTP status for a login with ``token`` on behalf of ``pod``."""
    metadata, ca_file = pod.manifest["metadata"], story.folder / "ca.pem"
    meta = {"pod": pod.name, "namespace": metadata["namespace"], "pod-uid": metadata["uid"]}
    body = json.dumps({"AuthMethod": "pods", "BearerToken": token.strip(), "Meta": meta})
    ca_file.write_bytes(story.secret("lictor-management")["ca.pem"])
    address = story.get("service", "lictor")["spec"]["clusterIP"]
    return run(
        *("curl", "-sS", "-o/dev/null", "-w%{http_code}", "--json", "@-", "--cacert", ca_file),
        *("--connect-to", f"::{address}:", "https://server.dc1.consul:8501/v1/acl/login"),
        stdin=body,
        seconds=30,
    )


def _tokens(story: Story, prefix: str) -> set[str]:
    """The accessor IDs of the tokens of the pods whose names begin with ``prefix``."""
    listed = json.loads(story.lictor("acl", "token", "list", "-format=json"))
    marker = f'"pod":"{prefix}'
    return {it["AccessorID"] for it in listed if marker in it["Description"].replace(" ", "")}
