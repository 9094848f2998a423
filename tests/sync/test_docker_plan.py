"""What the Docker sync decides from a list of containers."""

import msgspec
import pytest
from msgspec.structs import replace
from support.fake_docker import container

from lictor.sync.docker.containers import Config, Container, Details, Listing
from lictor.sync.docker.options import Options
from lictor.sync.docker.plan import AgentState, Check, plan

HOST = "192.0.2.10"
WEB = {"service": "web"}
EMPTY = AgentState({}, {}, HOST)
PASSING = Check("passing")


def planned(*entries, agent=EMPTY, env=None, image="registry:5000/team/redis:7", **flags):
    containers = msgspec.convert(entries, list[Container])
    config = Config(image=image, env=env)
    configs = {} if env is None else {each.id: config for each in containers}
    listing = Listing(containers, configs, set(), {})
    return plan(listing, agent, Options(**{"engine_id": "one"} | flags))


def outcome(*entries, **given):
    steps, problems = planned(*entries, **given)
    services = (step.instance.service for step in steps)
    return [(it.name, it.address, it.port) for it in services], [it.subject for it in problems]


def verbs(*entries, **given):
    return [step.verb for step in planned(*entries, **given)[0]]


def agent_with(*entries, check=PASSING, **flags):
    instances = [step.instance for step in planned(*entries, **flags)[0]]
    checks = {each["CheckID"]: check for it in instances for each in it.checks}
    return AgentState({it.service.id: it.service for it in instances}, checks, HOST)


def composed(name, project="shop", oneoff="False", **more):
    labels = {"service": name, "project": project, "oneoff": oneoff}
    labels = {f"com.docker.compose.{key}": value for key, value in labels.items()}
    return container(f"{project}-{name}", labels=labels, **more)


def test_labels_define_a_service_for_each_port():
    labels = WEB | {"port": "80", "tags": r"a, b\,c", "meta.v": "2", "check": "/@up"}
    labels |= {"90.service": "stats", "90.check": "tcp"}
    steps, problems = planned(container("a", labels, ports={80: 1080, 90: 1090}), container("b"))
    stats, web = (step.instance for step in steps)
    assert (web.service.tags, web.service.meta["v"], problems) == (("a", "b,c"), "2", [])
    assert web.checks[1]["HTTP"] == f"http://{HOST}:1080/@up"
    assert web.checks[1]["DisableRedirects"]
    assert (stats.service.tags, stats.checks[1]["TCP"]) == ((), f"{HOST}:1090")


@pytest.mark.parametrize(
    "labels",
    [
        *({"service": it} for it in ("", "Consul", "a/b", "a.b", "a\n", "a" * 64)),
        *({"port": it} for it in ("0", "65536", "http", "81", "80/udp", "9" * 5000)),
        *({"check": it} for it in ("", "http://a.test/", "https://a.test", "@a.test", "/a\r\nb")),
        *({"check": "/", "check.interval": it} for it in ("1ms", "5", "-1s")),
        *({key: "x"} for key in ("id", "address", "check.script", "check.timeout", "ignore")),
        *({f"meta.{key}": "x"} for key in ("external-docker-sync", "consul-a", "a b")),
        {"90.tags": "a"},
        {f"{n}.{key}": "80" for n in range(64) for key in ("service", "port")},
    ],
)
def test_a_bad_label_costs_only_its_container(labels):
    found = outcome(container("bad", WEB | labels), container("good", WEB))
    assert found == ([("web", HOST, 32768)], ["bad"])


@pytest.mark.parametrize(
    ("fields", "flags", "expected"),
    [
        ({}, {"host_address": "2001:db8::1"}, ("2001:db8::1", 32768)),
        ({}, {"network": "shop"}, ("127.0.1.2", 80)),
        ({}, {"network": "other"}, None),
        ({}, {"agent": AgentState({}, {}, "127.0.1.2")}, None),
        ({"on": [""]}, {}, (HOST, 32768)),
        ({"on": ["::"]}, {}, None),
        ({"on": ["192.0.2.11"]}, {}, ("192.0.2.11", 32768)),
        ({"on": ["192.0.2.11", "192.0.2.12"]}, {}, None),
        ({"on": ["127.0.0.1"]}, {}, None),
        ({"on": ["127.0.0.1"]}, {"host_address": "127.0.0.1"}, ("127.0.0.1", 32768)),
        ({"ports": {80: 0}}, {}, None),
        ({"ports": {}, "HostConfig": {"NetworkMode": "host"}}, {}, (HOST, 80)),
        ({"ports": {}, "HostConfig": {"NetworkMode": "container:b"}}, {}, (HOST, 32768)),
    ],
)
def test_an_address_is_certain_or_reported(fields, flags, expected):
    found = outcome(container("a", WEB | {"port": "80"}, **fields), container("b"), **flags)
    assert found == (([("web", *expected)], []) if expected else ([], ["a"]))


def test_all_takes_the_containers_with_one_port():
    left_out = [composed("job", oneoff="True"), composed("quiet", ports={80: 0})]
    left_out += [container("x", {"ignore": "true"}), container("two", ports={1: 1, 2: 2})]
    found = outcome(composed("db"), container("plain"), *left_out, all=True)
    assert found == ([("db", HOST, 32768), ("plain", HOST, 32768)], ["two"])
    assert outcome(composed("db"), all=True, network="other") == ([], [])


def test_all_does_not_merge_the_services_of_two_projects():
    shop, blog = composed("db"), composed("db", "blog", ports={80: 1})
    assert outcome(shop, blog, all=True) == ([], ["shop-db", "blog-db"])
    agent = agent_with(blog, all=True)
    assert outcome(shop, blog, all=True, agent=agent) == ([("db", HOST, 1)], ["shop-db"])


def test_all_does_not_add_a_container_to_another_projects_labelled_service():
    shop, blog = composed("db"), composed("db", "blog", ports={80: 1})
    blog["Labels"]["lictor.service"] = "db"
    assert outcome(shop, blog, all=True) == ([("db", HOST, 1)], ["shop-db"])


@pytest.mark.parametrize(
    ("env", "names", "problems"),
    [
        (["PATH=/bin", "SERVICE_PASSWORD=x", "SERVICE_NAME"], [], 0),
        (["SERVICE_TAGS=a"], ["redis-80", "redis-90"], 0),
        (["SERVICE_NAME=db", "SERVICE_90_NAME=stats"], ["db-80", "stats"], 0),
        (["SERVICE_80_IGNORE=1", "SERVICE_ID=taken"], ["redis-90"], 1),
        (["SERVICE_8080_NAME=web"], ["redis-80", "redis-90"], 1),
        (["SERVICE_IGNORE=1"], [], 0),
        (["SERVICE_CHECK_SCRIPT=true"], [], 1),
        (["SERVICE_80_CHECK_HTTP=@a.test/"], [], 1),
    ],
)
def test_registrators_variables_name_the_ports(env, names, problems):
    found, reported = outcome(container("a", ports={80: 1, 90: 2}), env=env)
    assert ([name for name, *_ in found], len(reported)) == (names, problems)


@pytest.mark.parametrize("image", ["sha256:" + "1f" * 32, "1f" * 32, "1f" * 6])
def test_an_image_id_does_not_name_a_service(image):
    found, _ = outcome(composed("db"), container("plain"), env=["SERVICE_TAGS=a"], image=image)
    assert [name for name, *_ in found] == ["db", "plain"]


def test_registrators_check_skips_the_udp_port_of_a_container_with_both_kinds():
    dns = container("dns", ports={53: 53})
    dns["Ports"] += [each | {"Type": "udp"} for each in dns["Ports"]]
    steps, _ = planned(dns, env=["SERVICE_53_CHECK_TCP=true", "SERVICE_CHECK_INTERVAL=2s"])
    found = [(step.instance.service.tags, len(step.instance.checks)) for step in steps]
    assert found == [((), 2), (("udp",), 1)]


def test_only_registrators_labels_become_metadata():
    env = ["SERVICE_PASSWORD=hunter2", "KEY=hunter2", "SERVICE_CHECK_HTTPS=/up"]
    [step], problems = planned(container("a", labels={"SERVICE_ZONE": "b"}), env=env)
    assert step.instance.service.meta["zone"] == "b"
    assert step.instance.checks[1]["HTTP"] == f"https://{HOST}:32768/up"
    assert "hunter2" not in repr((step, problems))


@pytest.mark.parametrize(
    ("fields", "verb"),
    [
        ({"Status": "Up 1 second (healthy)"}, "renew"),
        ({"Status": "Up 1 second (unhealthy)"}, "fail"),
        ({"Status": "Up 1 second (health: starting)"}, "fail"),
        ({"State": "paused"}, "fail"),
        ({"ports": {80: 1}}, "update"),
    ],
)
def test_an_instance_follows_its_container(fields, verb):
    assert verbs(container("a", WEB, **fields), agent=agent_with(container("a", WEB))) == [verb]


@pytest.mark.parametrize(
    ("config", "signal", "sent_at", "wall", "expected"),
    [
        ({}, "15", 101, 102, True),
        ({}, "9", 101, 102, True),
        ({}, "1", 101, 102, False),
        ({}, "3", 101, 102, False),
        ({"StopSignal": "SIGQUIT"}, "3", 101, 102, True),
        ({"StopSignal": "3"}, "3", 101, 102, True),
        ({}, "15", 99, 102, False),
        ({}, "15", 101, 200, False),
        ({"StopTimeout": 300}, "15", 101, 400, True),
    ],
)
def test_only_a_recent_stop_signal_is_a_stop(config, signal, sent_at, wall, expected):
    state = {"StartedAt": "1970-01-01T00:01:40Z"}
    details = msgspec.convert({"Config": config, "State": state}, Details)
    assert details.is_stopped_by(signal, sent_at=sent_at, wall=wall) is expected


def test_a_reused_address_leaves_its_old_service_first():
    agent = agent_with(container("old", WEB))
    assert verbs(container("new", {"service": "db"}), agent=agent) == ["remove", "add"]


def test_what_the_sync_did_not_make_is_neither_replaced_nor_removed():
    web = container("a", WEB)
    [service] = agent_with(web).services.values()
    others = replace(service, meta={}), replace(service, id=f"{service.id}-sidecar-proxy")
    assert outcome(web, agent=AgentState({it.id: it for it in others}, {}, HOST)) == ([], ["a"])
    assert verbs(agent=agent_with(web, engine_id="two")) == []


def test_an_instance_from_other_flags_stays_while_its_sync_and_container_run():
    db = container("db")
    assert verbs(db, agent=agent_with(db, all=True, check=Check("critical"))) == []
    assert verbs(agent=agent_with(db, all=True)) == ["remove"]
    expired = Check("critical", "TTL expired")
    assert verbs(db, agent=agent_with(db, all=True, check=expired)) == ["remove"]


@pytest.mark.parametrize(
    "flags",
    [
        {"critical_after": 0},
        {"host_address": "0.0.0.0"},
        {"host_address": "host"},
        {"host_address": HOST, "network": "shop"},
        {"network": "host"},
        {"engine_id": "\x1b"},
    ],
)
def test_a_bad_flag_is_refused_by_name(flags):
    with pytest.raises(ValueError, match=next(iter(flags)).replace("_", "-")):
        Options(**flags)
