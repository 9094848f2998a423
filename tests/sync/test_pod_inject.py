"""``lictor connect inject``, as a function from manifests to manifests."""

import msgspec
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.units.model import Probe, Unit
from lictor.sync.pods.inject import Injection

OTHERS = "# a comment\nkind: Service\nspec: {ports: [{port: 0x50}]}   # stays\n"
PROBES = {
    "readinessProbe": {
        "httpGet": {
            "path": "/up?x=$(HOME)",
            "port": "http",
            "scheme": "HTTPS",
            "httpHeaders": [{"name": "host", "value": "a"}],
        },
        "timeoutSeconds": 4,
    },
    "livenessProbe": {"tcpSocket": {"port": 81}},
    "startupProbe": {"exec": {"command": ["true"]}},
}


def pod(annotations=(), container=(), **spec):
    ports = [{"name": "http", "containerPort": 80}]
    return {
        "metadata": {"annotations": {"lictor.mesh": "http", **dict(annotations)}},
        "spec": {"containers": [{"name": "app", "ports": ports, **dict(container)}], **spec},
    }


def workload(template=None, kind="Deployment", **metadata):
    template = template or pod()
    whole = {"spec": {"template": template}}
    if kind == "CronJob":
        whole = {"spec": {"jobTemplate": whole}}
    whole = template if kind == "Pod" else whole
    return whole | {
        "kind": kind,
        "metadata": whole.get("metadata", {}) | {"name": "web"} | metadata,
    }


def injected(document):
    """The added documents, the pod's spec and the sidecar's settings."""
    *added, found = yaml.safe_load_all(Injection("image").run(yaml.safe_dump(document)))
    found = found.get("items", [found])[0]
    for key in ("jobTemplate", "template"):
        found = found["spec"].get(key, found)
    spec = found["spec"]
    return added, spec, msgspec.json.decode(spec["initContainers"][1]["args"][-1], type=Unit)


@pytest.mark.parametrize("kind", ["Pod", "Deployment", "CronJob", "Rollout"])
@pytest.mark.parametrize("is_listed", [False, True])
def test_a_second_run_changes_nothing_and_other_documents_stay(kind, is_listed):
    own = workload(pod(container=PROBES, initContainers=[{"name": "migrate"}]), kind)
    own = {"kind": "List", "items": [own]} if is_listed else own
    once = Injection("image").run(f"{OTHERS}---\n{yaml.safe_dump(own)}--- \n{OTHERS}")
    assert once.startswith(OTHERS)
    assert once.endswith(f"--- \n{OTHERS}")
    assert Injection("image").run(once) == once
    assert Injection("newer").run(once) == once.replace("image: image", "image: newer")
    names = [it["name"] for it in injected(own)[1]["initContainers"]]
    assert names == ["lictor-rules", "lictor-sidecar", "migrate"]


@pytest.mark.parametrize("text", ["y", "1e3", "22:22", "0440", "2020-01-01", "=", "1_000", "on"])
@pytest.mark.parametrize("quote", ["", '"'])
def test_a_scalar_keeps_whether_it_was_quoted(text, quote):
    given = yaml.safe_dump(workload()) + f"value: {quote}{text}{quote}\n"
    quote = quote and "'"
    assert f"\nvalue: {quote}{text}{quote}\n" in Injection("image").run(given)


@given(st.text())
def test_a_string_keeps_its_text(text):
    assert injected(workload(pod(container={"args": [text]})))[1]["containers"][0]["args"] == [text]


def test_probes_lead_to_the_sidecar_which_knows_the_originals():
    _, spec, settings = injected(workload(pod(container=PROBES)))
    assert settings.pod.probes == (
        Probe(80, "/up?x=$(HOME)", 4, {"Host": "a"}, has_tls=True),
        Probe(81, "tcp", 1),
    )
    (app,) = spec["containers"]
    assert app["livenessProbe"] == {"httpGet": {"path": "/probes/1", "port": 15020}}
    assert app["startupProbe"] == PROBES["startupProbe"]
    assert "$" not in spec["initContainers"][1]["args"][-1]
    assert (settings.public, "volumeMounts" in app) == ((), False)


@pytest.mark.parametrize(
    ("annotations", "spec", "name", "account"),
    [
        ({}, {}, "web", "web-lictor"),
        ({"lictor.service": "api"}, {"serviceAccountName": "default"}, "api", "api-lictor"),
        ({}, {"serviceAccountName": "shop"}, "shop", "shop"),
    ],
)
def test_the_service_account_names_the_service(annotations, spec, name, account):
    added, spec, settings = injected(workload(pod(annotations, **spec), namespace="team"))
    assert (settings.name, spec["serviceAccountName"]) == (name, account)
    assert spec.get("serviceAccount") == (account if added else None)
    assert [(it["metadata"]["name"], it["metadata"]["namespace"]) for it in added] == (
        [] if name == account else [(account, "team")]
    )


@pytest.mark.parametrize("limits", [{}, {"memory": "1Gi"}, {"cpu": 2, "memory": "1Gi"}])
def test_the_added_containers_have_the_kinds_of_limits_that_a_quota_may_require(limits):
    _, spec, _ = injected(workload(pod(container={"resources": {"limits": limits}})))
    assert [set(it["resources"].get("limits", ())) for it in spec["initContainers"]] == [
        {*limits}
    ] * 2


@pytest.mark.parametrize(("ports", "count"), [([80], 0), ([80, 81], 1)])
def test_a_protocol_without_a_declared_port_gets_a_note(ports, count):
    container = {"ports": [{"containerPort": it} for it in ports]}
    injection = Injection("image")
    injection.run(yaml.safe_dump(workload(pod(container=container, serviceAccountName="web"))))
    assert len(injection.notes) == count


def test_workloads_that_share_an_account_get_a_note():
    both = [workload(pod(serviceAccountName="shop"), name=it) for it in ("front", "back")]
    (injection := Injection("image")).run(yaml.safe_dump_all(both))
    (note,) = injection.notes
    assert {"front", "back"} <= {*note.split()}


def test_the_annotations_may_be_the_workloads():
    own = workload({"spec": pod()["spec"]}, annotations={"lictor.mesh": "tcp", "lictor.public": 80})
    assert injected(own)[2].public == ((80, "tcp"),)


@pytest.mark.parametrize(
    "document",
    [
        workload(pod({"lictor.mesh": "udp"})),
        workload(pod({"lictor.prot": "80"})),
        workload(pod({"lictor.public": "true"})),
        workload(pod({"lictor.balance": "true"})),
        workload(pod({"lictor.service": "api"}, serviceAccountName="shop")),
        workload(pod({"lictor.service": "Api.v1"})),
        workload(pod(hostNetwork=True)),
        workload(pod(shareProcessNamespace=True)),
        workload(pod(container={"ports": [{"containerPort": 15020}]})),
        workload(pod(container={"ports": [{}]})),
        workload(pod(container={"lifecycle": {"preStop": {"httpGet": {"port": 80}}}})),
        workload(pod(container={"volumeMounts": [{"name": "lictor-private"}]})),
        workload(namespace="a--b"),
        workload({"spec": {}}, annotations={"lictor.mseh": "tcp"}),
        workload({"spec": {}}, labels={"lictor.mesh": "tcp"}),
        workload({"spec": pod()["spec"]}, annotations={"lictor.port": "80"}),
        {"kind": "Namespace", "metadata": {"annotations": {"lictor.mesh": "tcp"}}},
    ],
)
def test_what_would_have_no_effect_or_a_wrong_one_is_refused(document):
    with pytest.raises(ValueError, match=document["kind"]):
        injected(document)


@pytest.mark.parametrize("text", ["a: [", "&a [*a]", yaml.safe_dump(workload()) + "kind: Job\n"])
def test_invalid_yaml_is_refused(text):
    with pytest.raises(ValueError, match=r"\w"):
        Injection("image").run(text)
