"""The units that the labels of containers ask for."""

import msgspec
import pytest
from support.fake_docker import container
from support.labelled_containers import TCP, app, listing

from lictor.connect.units.model import Table
from lictor.sync.docker.containers import Container
from lictor.sync.docker.mesh_plan import Plan
from lictor.sync.docker.options import Options
from lictor.sync.docker.plan import AgentState, plan


def desired(*containers, image=(), before=None, **flags):
    table = before.table if before else Table()
    return Plan(listing(containers), {"": dict(image)}, Options(**flags), table, set())


@pytest.mark.parametrize(
    ("labels", "ports", "port", "public", "problems"),
    [
        ({}, {80: 0}, 80, [], 0),
        ({}, {}, 0, [], 0),
        ({}, {80: 8080}, 80, [], 1),
        ({"port": "none"}, {80: 0}, 0, [], 0),
        ({"port": "81"}, {80: 0, 81: 0}, 81, [], 0),
        ({"public": "true"}, {80: 8080, 21000: 3000}, 80, [80], 0),
        ({"public": "80, 443"}, {80: 80, 443: 443}, 0, [80, 443], 0),
    ],
)
def test_the_port_is_the_only_exposed_one(labels, ports, port, public, problems):
    found = desired(app("web-1", TCP | labels, ports=ports))
    (unit,) = found.units.values()
    assert (unit.name, unit.port, [number for number, _ in unit.public]) == ("web", port, public)
    assert unit.advertised == (("", 3000) if 21000 in ports else ("10.0.97.2", 21000))
    assert len(found.problems) == problems


@pytest.mark.parametrize(
    "labels",
    [
        *({"mesh": it} for it in ("", "true", "https")),
        *({"public": it} for it in ("", "80; accept", "0")),
        *({key: "x y"} for key in ("image", "service", "port", "ignore", "check")),
        {"port": "53/udp"},
        {"closed": "80"},
        {"closed": "all"},
        {"balance": "maybe"},
        {"90.service": "other"},
        {"check": "https:/"},
    ],
)
def test_an_invalid_label_closes_the_ports_and_gives_no_identity(labels):
    found = desired(app("web-1", TCP | labels))
    assert [(it.name, it.public) for it in found.units.values()] == [("", ())]
    assert (len(found.problems), found.table) == (1, Table())


@pytest.mark.parametrize("label", ["mesh=tcp", "service=db", "public=80", "ignore=true"])
def test_an_image_grants_itself_nothing(label):
    key, value = label.split("=")
    found = desired(app("web-1", TCP | {key: value}), image={f"lictor.{key}": value})
    assert [(it.name, it.public) for it in found.units.values()] == [("", ())]
    found = desired(app("web-1", by_compose=False), image={"com.docker.compose.service": "web"})
    assert [it.name for it in found.units.values()] == ["web-1"]


@pytest.mark.parametrize("mode", ["host", "container:other"])
def test_a_shared_network_gets_no_rules(mode):
    found = desired(app("web-1", HostConfig={"NetworkMode": mode}))
    assert (found.units, [it.service for it in found.gaps]) == ({}, ["web"])


@pytest.mark.parametrize("by_compose", [False, True])
def test_a_project_that_only_the_image_names_keeps_no_container_out(by_compose):
    web = app("web-1", project="blog", by_compose=by_compose)
    image = {key: it for key, it in web.labels.items() if "compose" in key}
    found = desired(web, image=image, project="shop", network="a")
    assert [it.name for it in found.units.values()] == ["web-1"]


@pytest.mark.parametrize(
    ("fields", "fails"),
    [
        ({"Health": {"Status": "unhealthy"}}, True),
        ({"Health": {"Status": "starting"}}, True),
        ({"Health": "unhealthy"}, True),
        ({"Health": {"Status": "healthy", "FailingStreak": 0}}, False),
        ({"Health": {"Status": "none"}}, False),
    ],
)
def test_health_is_also_read_from_its_own_field(fields, fails):
    assert bool(app("web-1", **fields).failure(is_stopping=False)) == fails


@pytest.mark.parametrize(("mesh", "problems"), [(False, 1), (True, 0)])
def test_the_label_is_a_problem_without_the_flag(mesh, problems):
    options = Options(mesh=mesh, all=True, network="a")
    steps, found = plan(listing([app("web-1")]), AgentState({}, {}, ""), options)
    assert (steps, len(found)) == ([], problems)


def test_two_projects_do_not_share_a_default_name():
    ours, theirs = app("db-1"), app("db-2", at="b:2", project="blog")
    found = desired(ours, theirs, before=desired(ours))
    assert [it.name for it in found.units.values()] == ["db", ""]
    assert list(desired(ours, theirs, project="blog").units) == [theirs.id]


@pytest.mark.parametrize("project", ["", "blog"])
def test_a_container_that_names_a_service_ousts_none_of_it(project):
    ours, joining = app("db-1"), app("new-1", TCP | {"service": "db"}, at="a:3", project=project)
    found = desired(ours, joining, before=desired(ours) if project else None)
    assert [it.name for it in found.units.values()] == ["db", "db"]


def test_an_old_address_leads_to_its_service_until_it_is_taken():
    new = app("db-2", at="a:3")
    moved = desired(new, before=desired(app("db-1")))

    def at_old(*containers):
        places = desired(*containers, before=moved).table.places
        return [it.service for it in places if it.address.endswith(".2") and not it.is_hidden]

    assert at_old(new) == ["db"]
    assert at_old(new, app("web-1")) == ["web"]
    assert at_old(new, app("plain-1", {})) == at_old() == []
    job = app("job-1", {}, ports={})
    moved = desired(new, job, before=moved)
    assert (at_old(new, job), at_old(new)) == ([], ["db"])


@pytest.mark.parametrize(
    ("labels", "ports", "declared", "others"),
    [
        ({}, [80], 80, ()),
        ({}, [], 0, ()),
        ({}, [80, 81, 82], 0, (80, 81, 82)),
        ({"port": "81"}, [80, 81, 82], 81, (80, 82)),
        ({"closed": "80", "public": "81"}, [80, 81, 82], 0, (82,)),
        ({"port": "none"}, [80, 81], 0, ()),
    ],
)
def test_callers_learn_the_declared_port_and_the_others(labels, ports, declared, others):
    found = desired(app("db-1", TCP | labels, ports=dict.fromkeys(ports, 0)))
    (member,) = found.table.members
    assert (member.port, member.other_ports, found.problems) == (declared, others, [])


@pytest.mark.parametrize(
    ("on", "labels", "for_host"),
    [
        (["127.0.0.1", "::1"], {}, (80,)),
        (["127.0.0.1", "0.0.0.0"], {}, ()),
        (["10.0.0.1"], {}, ()),
        (["127.0.0.1"], {"port": "none"}, ()),
    ],
)
def test_only_a_port_that_is_published_on_loopback_alone_admits_the_host(on, labels, for_host):
    found = desired(app("db-1", TCP | labels, ports={80: 8080}, on=on))
    assert [it.for_host for it in found.units.values()] == [for_host]
    assert len(found.problems) == (not for_host)


@pytest.mark.parametrize(
    ("key", "gaps"),
    [("lictor.mseh", 1), ("Lictor.Mesh", 1), ("lictor_mesh", 1), ("lictor.check", 0), ("mesh", 0)],
)
def test_a_misspelled_label_is_a_gap(key, gaps):
    entry = msgspec.convert(container("web", labels={key: "tcp"}), Container)
    assert len(desired(entry).gaps) == gaps


def test_with_project_names_two_projects_each_have_a_db():
    named = app("old-1", TCP | {"service": "db"}, at="a:3")
    apps = app("db-1"), app("db-2", at="b:2", project="blog"), named, app("x-1", by_compose=False)
    found = desired(*apps, project_names=True)
    assert [it.name for it in found.units.values()] == ["db--shop", "db--blog", "db--shop", "x"]
    assert (found.problems, found.gap(named, "").service) == ([], "db--shop")


@pytest.mark.parametrize(
    ("flags", "networks", "by_compose", "instance"),
    [
        ({}, "admin shop_default", True, ("web--shop", "10.0.1.2", 80)),
        ({}, "renamed", True, ("web--shop", "10.0.0.2", 80)),
        ({}, "bridge", False, ("web", "10.0.0.2", 80)),
        ({"network": "admin"}, "admin shop_default", True, ("web--shop", "10.0.0.2", 80)),
        ({"host_address": "192.0.2.1"}, "shop_default", True, ("web--shop", "192.0.2.1", 8080)),
    ],
)
def test_with_project_names_dns_has_the_address_in_the_project(
    flags, networks, by_compose, instance
):
    joined = {name: {"IPAddress": f"10.0.{at}.2"} for at, name in enumerate(networks.split())}
    labels = app("web-1", {"service": "web"}, by_compose=by_compose).labels
    entry = container(
        "web-1", labels=labels, ports={80: 8080}, NetworkSettings={"Networks": joined}
    )
    found, options = (
        listing([msgspec.convert(entry, Container)]),
        Options(project_names=True, **flags),
    )
    ((_, (service, *_)),), _ = plan(found, AgentState({}, {}, "127.0.0.1"), options)
    assert (service.name, service.address, service.port) == instance


@pytest.mark.parametrize(("labels", "instances"), [({}, 0), ({"service": "web"}, 1)])
def test_a_list_of_callers_outside_the_mesh_is_reported_and_changes_nothing(labels, instances):
    found = listing([app("web-1", labels | {"allow": "api"})])
    steps, (problem,) = plan(found, AgentState({}, {}, ""), Options(mesh=True, network="a"))
    assert (len(steps), "lictor.allow" in problem.reason) == (instances, True)
