"""The admission of a pod, as a function from the pod to a patch or a refusal."""

import json
from copy import deepcopy
from random import Random

import msgspec
import pytest

from lictor.connect.units.labels import Unusable
from lictor.connect.units.model import MAX_PROBES, USER, Probe, Unit
from lictor.sync.pods.admission import Context, admit
from lictor.sync.pods.json_patch import without_nulls

HTTP_PORT = {"name": "http", "containerPort": 80}
PROBES = {
    "readinessProbe": {
        "httpGet": {
            "path": "/up?x=$(HOME)",
            "port": "http",
            "scheme": "HTTPS",
            "httpHeaders": [
                {"name": "host", "value": "a"},
                {"name": "x-a", "value": "1"},
                {"name": "X-A", "value": "2"},
            ],
        },
        "timeoutSeconds": 4,
    },
    "livenessProbe": {"tcpSocket": {"port": 81}},
    "startupProbe": {"exec": {"command": ["true"]}},
}


def pod(annotations=(), container=(), metadata=(), **spec):
    return {
        "metadata": {"name": "web", "annotations": dict(annotations), **dict(metadata)},
        "spec": {"containers": [{"name": "app", "ports": [HTTP_PORT], **dict(container)}], **spec},
    }


def decided(given, **context):
    known = {"namespace": "shop", "image": "image", "protocol": "http"}
    return admit(given, Context(**known | context))


def patched(document, patch):
    """Apply ``patch`` as strictly as RFC 6902 asks."""
    document = json.loads(json.dumps(document))
    for step in json.loads(json.dumps(patch)):
        parent, key = [document], 0
        for word in step["path"].split("/")[1:]:
            parent, word = parent[key], word.replace("~1", "/").replace("~0", "~")
            key = int(word) if isinstance(parent, list) else word
        if step["op"] == "add":
            assert isinstance(parent, dict)
        elif step["op"] == "remove":
            del parent[key]
            continue
        else:
            assert parent[key] is not None
        parent[key] = step["value"]
    return document


def admitted(given, **context):
    return patched(given, decided(given, **context).patch)


def settings(result):
    return msgspec.json.decode(result["spec"]["initContainers"][0]["args"][-1], type=Unit)


@pytest.mark.parametrize(
    ("given", "protocol"),
    [
        (pod(), None),
        (pod({"lictor.ignore": "true", "lictor.prot": "x"}, hostNetwork=True), "tcp"),
        (pod({"lictor.mesh": "tcp"}, initContainers=[{"name": "lictor-sidecar"}]), "tcp"),
    ],
)
def test_a_pod_that_does_not_ask_or_has_a_sidecar_stays_as_it_is(given, protocol):
    assert decided(given, protocol=protocol) == ([], [])


@pytest.mark.parametrize("label", [None, "tcp", "wrong"])
def test_the_annotation_overrides_the_namespaces_label(label):
    assert settings(admitted(pod({"lictor.mesh": "grpc"}), protocol=label)).protocol == "grpc"


def test_probes_lead_to_the_relay_which_knows_the_originals():
    result = admitted(pod(container=PROBES))
    assert settings(result).pod.probes == (
        Probe(80, "/up?x=$(HOME)", 4, (("Host", "a"), ("X-A", "1"), ("X-A", "2")), has_tls=True),
        Probe(81, "tcp", 1),
    )
    (app,) = result["spec"]["containers"]
    assert app["livenessProbe"] == {
        "httpGet": {"path": "/probes/1", "port": 15020, "scheme": "HTTP"}
    }
    assert app["startupProbe"] == PROBES["startupProbe"]
    assert "$" not in result["spec"]["initContainers"][0]["args"][-1]
    assert settings(result).public == ()


def test_a_probe_or_hook_of_a_public_port_stays_as_written():
    own = PROBES | {"lifecycle": {"preStop": {"httpGet": {"port": "http"}}}}
    result = admitted(pod({"lictor.public": "80"}, own))
    (app,) = result["spec"]["containers"]
    assert (app["readinessProbe"], app["lifecycle"]) == (own["readinessProbe"], own["lifecycle"])
    assert settings(result).pod.probes == (Probe(81, "tcp", 1),)


def test_a_repeated_admission_covers_what_another_webhook_added():
    once = admitted(pod(container=PROBES))
    spec, probes = once["spec"], settings(once).pod.probes
    spec["initContainers"][0]["image"] = "mirror/image"
    spec["initContainers"].insert(0, {"name": "vault"})
    spec["containers"].insert(0, {"name": "logs", "livenessProbe": {"grpc": {"port": 90}}})
    twice = admitted(once)
    first = [(it["name"], it.get("image")) for it in twice["spec"]["initContainers"]]
    assert first == [("lictor-init", "mirror/image"), ("vault", None)]
    assert settings(twice).pod.probes == (Probe(90, "grpc:", 1), *probes)
    assert twice["spec"]["containers"][1]["livenessProbe"]["httpGet"]["path"] == "/probes/2"


def test_a_copy_of_a_pod_keeps_its_name_without_its_owner():
    once = admitted(pod(metadata={"name": "api-5d8f-x"}), owner="api")
    assert decided(once).patch == []


@pytest.mark.parametrize(
    ("given", "context", "name"),
    [
        (pod(), {}, "web"),
        (pod(metadata={"name": None, "generateName": "job-"}), {}, "job"),
        (pod(serviceAccountName="default"), {"owner": "front"}, "front"),
        (pod({"lictor.service": "api"}), {"owner": "front.v1"}, "api"),
        (pod(serviceAccountName="till"), {"owner": "front"}, "till"),
        (pod(serviceAccountName="api-lictor"), {"account_alias": "api"}, "api"),
        (pod({"lictor.service": "api"}, serviceAccountName="a"), {"account_alias": "api"}, "api"),
    ],
)
def test_the_account_or_else_the_owner_names_the_service(given, context, name):
    result = admitted(given, **context)
    assert settings(result).name == name
    assert result["spec"].get("serviceAccountName") == given["spec"].get("serviceAccountName")


@pytest.mark.parametrize(
    ("annotations", "labels", "version"),
    [
        ({}, {}, None),
        ({}, {"version": "c", "app.kubernetes.io/version": ""}, "c"),
        ({}, {"version": "c", "app.kubernetes.io/version": "b"}, "b"),
        ({"lictor.meta.version": "a"}, {"app.kubernetes.io/version": "b"}, "a"),
    ],
)
def test_the_version_is_the_annotation_or_else_a_label(annotations, labels, version):
    result = admitted(pod(annotations, metadata={"labels": labels}))
    assert settings(result).meta.get("version") == version


@pytest.mark.parametrize(
    ("text", "allowed"),
    [
        ("", ""),
        ("front:80, api--other", "api--other, front--shop:80"),
        ("backup--", "backup"),
        ("*--monitoring, *", "*--monitoring, *--shop"),
    ],
)
def test_a_bare_caller_belongs_to_the_pods_namespace(text, allowed):
    result = admitted(pod({"lictor.allow": text}))
    assert (settings(result).name, settings(result).allow) == ("web", allowed)


@pytest.mark.parametrize(
    ("given", "sleeps"),
    [
        (pod(), True),
        (pod(container={"lifecycle": {"stopSignal": "SIGQUIT", "preStop": None}}), True),
        (pod(container={"lifecycle": {"preStop": {"exec": {"command": ["a"]}}}}), False),
        (pod(terminationGracePeriodSeconds=0), False),
        (pod(restartPolicy="Never"), False),
        (pod({"lictor.port": "none"}), False),
    ],
)
def test_a_server_sleeps_before_its_stop(given, sleeps):
    (app,) = admitted(given)["spec"]["containers"]
    assert ("sleep" in app.get("lifecycle", {}).get("preStop", {})) == sleeps


@pytest.mark.parametrize(
    ("of_pod", "of_container", "user"),
    [(None, None, 65534), (0, 0, 65534), (1000, 7, 1000), (0, 7, 7), (USER, None, 65534)],
)
def test_the_init_container_takes_a_user_of_the_pod(of_pod, of_container, user):
    own = {"securityContext": {"runAsUser": of_container}}
    result = admitted(pod(container=own, securityContext={"runAsUser": of_pod}))
    assert result["spec"]["initContainers"][0]["securityContext"]["runAsUser"] == user


@pytest.mark.parametrize(
    ("limits", "copied"),
    [(["900M", "1Gi", "5e8"], "1Gi"), (["1Gi", None], None), (["8Mi"], "32Mi")],
)
def test_the_init_container_gets_the_memory_of_the_largest_container(limits, copied):
    containers = [{"name": "a", "resources": {"limits": {"memory": it}}} for it in limits]
    resources = admitted(pod(containers=containers))["spec"]["initContainers"][0]["resources"]
    assert resources.get("limits", {}).get("memory") == copied


@pytest.mark.parametrize(
    ("given", "count"),
    [
        (pod(), 0),
        (pod(container={"ports": None}), 0),
        (pod(container={"ports": [HTTP_PORT, {"containerPort": 81}]}), 1),
        (pod({"prometheus.io/port": "9090"}), 1),
        (pod({"prometheus.io/port": "9090", "lictor.public": "9090"}), 0),
    ],
)
def test_an_undeclared_port_and_a_closed_scrape_get_a_warning(given, count):
    assert len(decided(given).warnings) == count


MANY_PROBES = [{"livenessProbe": {"tcpSocket": {"port": 1}}}] * (MAX_PROBES + 1)


@pytest.mark.parametrize(
    ("given", "context", "cause"),
    [
        (pod({"lictor.mesh": "udp"}), {}, "lictor.mesh"),
        (pod(), {"protocol": "true"}, "namespace shop"),
        (pod(), {"protocol": ""}, "namespace shop"),
        (pod({"lictor.allow": "a"}), {"protocol": None}, "lictor.mesh"),
        (pod(metadata={"labels": {"lictor.mesh": "tcp"}}), {"protocol": None}, "annotation"),
        (pod({"lictr.mesh": "tcp"}), {}, "lictr.mesh"),
        (pod({"lictor.prot": "80"}), {}, "annotation 'lictor.prot'"),
        (pod({"lictor.ignore": "yes"}), {}, "lictor.ignore"),
        (pod({"lictor.allow": "a b"}), {}, "annotation lictor.allow"),
        (pod({"lictor.public": "true"}), {}, "lictor.public"),
        (pod({"lictor.balance": "true"}), {}, "lictor.balance"),
        (pod({"lictor.service": "api"}, serviceAccountName="till"), {}, "lictor.service"),
        (pod(), {"owner": "api.v1"}, "lictor.service"),
        (pod(), {"owner": "a" * 64}, "lictor.service"),
        (pod(), {"owner": "consul"}, "lictor.service"),
        (pod(serviceAccountName="a.b"), {}, "service account"),
        (pod(), {"namespace": "a--b"}, "namespace"),
        (pod(hostNetwork=True), {}, "lictor.ignore"),
        (pod(os={"name": "windows"}), {}, "lictor.ignore"),
        (pod(containers=None), {}, "container"),
        (pod(container={"ports": [{"containerPort": 15007}]}), {}, "15007"),
        (pod({"lictor.public": "15020"}), {}, "15020"),
        (pod(container={"livenessProbe": {"httpGet": {"port": 15020}}}), {}, "15020"),
        (pod(container={"livenessProbe": {"httpGet": {"port": "none"}}}), {}, "none"),
        (pod(containers=MANY_PROBES), {}, "probes"),
        (pod(container={"ports": [{}]}), {}, "port"),
        (pod(container={"lifecycle": {"preStop": {"httpGet": {"port": 80}}}}), {}, "preStop"),
        (pod(initContainers=[{"name": "lictor-init"}]), {}, "lictor-init"),
    ],
)
def test_what_would_have_no_effect_or_a_wrong_one_is_refused(given, context, cause):
    with pytest.raises(Unusable, match=cause):
        decided(given, **context)


def random_container(rng, name, is_guaranteed):
    def amounts():
        cpu, memory = rng.choice(["100m", "2"]), rng.choice(["16Mi", "64Mi", "1G"])
        return {"cpu": cpu, "memory": memory}

    equal = dict.fromkeys(("requests", "limits"), amounts())
    others = [None, {}, {"requests": amounts(), "limits": None}, {"limits": {"x.io/gpu": "1"}}]
    actions = [{"httpGet": {"port": 80, "path": None}}, {"grpc": {"port": 9}, "httpGet": None}]
    return {
        "name": name,
        "future": {"a/b~": None, "c": [1]},
        "ports": rng.choice([None, [], [{"containerPort": 80, "protocol": None}]]),
        "resources": equal if is_guaranteed else rng.choice([*others, equal]),
        "lifecycle": rng.choice([None, {"stopSignal": "SIGQUIT"}, {"preStop": None}]),
        "securityContext": rng.choice([None, {"runAsUser": rng.choice([None, 0, 5])}]),
        **{key: rng.choice([None, *actions]) for key in PROBES},
    }


def random_pod(rng):
    is_guaranteed = rng.random() < 0.3
    first = [random_container(rng, f"i{n}", is_guaranteed) for n in range(rng.randrange(3))]
    apps = [random_container(rng, f"c{n}", is_guaranteed) for n in range(rng.randint(1, 3))]
    return {
        "metadata": {
            "name": "web",
            "labels": rng.choice([None, {"a/b": "c"}]),
            "annotations": rng.choice([None, {"lictor.public": "80", "lictor.port": None}]),
        },
        "spec": {
            "containers": apps,
            "initContainers": first or None,
            "securityContext": None,
            "hostPID": rng.choice([None, True]),
            "shareProcessNamespace": rng.choice([None, True]),
            "terminationGracePeriodSeconds": rng.choice([None, 0, 60]),
        },
    }


def class_of_service(spec):
    amounts = [
        [it.get("resources", {}).get(kind, {}).get(key) for kind in ("requests", "limits")]
        for it in spec.get("initContainers", []) + spec["containers"]
        for key in ("cpu", "memory")
    ]
    if not any(map(any, amounts)):
        return "BestEffort"
    return "Guaranteed" if all(low and low == high for low, high in amounts) else "Burstable"


def test_any_pod_keeps_its_class_and_its_fields_and_is_admitted_once():
    classes = set()
    for seed in range(300):
        given = random_pod(Random(seed))
        untouched = deepcopy(given)
        result = admitted(given)
        assert given == untouched
        assert decided(result).patch == [], seed
        before, after = without_nulls(given)["spec"], without_nulls(result)["spec"]
        assert admitted(without_nulls(given)) == without_nulls(result), seed
        assert class_of_service(after) == class_of_service(before), seed
        classes.add(class_of_service(after))
        assert after.keys() == before.keys() | {"initContainers"}
        added, *others = after["initContainers"] + after["containers"]
        assert all(it["future"] == {"c": [1]} for it in others)
        assert result["metadata"]["labels"]["lictor-mesh"] == "true"
        context = added["securityContext"]
        assert context["runAsUser"] > 0
        assert (context["runAsNonRoot"], context["allowPrivilegeEscalation"]) == (True, False)
        assert context["capabilities"] == {"drop": ["ALL"]}
        assert context["seccompProfile"] == {"type": "RuntimeDefault"}
    assert len(classes) == 3
