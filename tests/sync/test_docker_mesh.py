"""The sidecars that labels ask for, and what they learn. tests/containers has a real engine."""

import socket
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count
from unittest.mock import Mock

import msgspec
import pytest
from support.fake_docker import container

from lictor.client.errors import BadConnectionSettings
from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.firewall.connections import TcpSocket
from lictor.connect.intentions.gaps import ALL, Gap
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import Address, Cluster, Endpoint, Neighbor, Upstream
from lictor.connect.units.model import CLOSED, Table
from lictor.run.container.builtin_proxy import calls_unready_neighbor
from lictor.run.container.instance import (
    application_host,
    gone_hosts,
    listening_hosts_by_netlink,
    neighbors_of,
)
from lictor.sync.docker.containers import Config, Container, Image, Listing
from lictor.sync.docker.engine import Event
from lictor.sync.docker.mesh import Mesh
from lictor.sync.docker.mesh_folder import Folder
from lictor.sync.docker.mesh_plan import OWNER, SUFFIX, Sidecars, Template
from lictor.sync.docker.mesh_report import MeshReport
from lictor.sync.docker.observer import Observer
from lictor.sync.docker.options import Options
from lictor.sync.docker.plan import AgentState, Check, plan
from lictor.sync.errors import EngineError

TEMPLATE = Template("image", "/agent", "socket", "/sync", "lictor")
TCP = {"mesh": "tcp"}


def app(
    name, lictor=TCP, at="a:2", ports=None, project="shop", start="1", by_compose=True, **fields
):
    """``at`` has a network and the last number of the address in it, for each network."""
    networks = {
        it[0]: {"NetworkID": it[0], "IPAddress": f"10.0.{ord(it[0])}.{it[2:]}", "EndpointID": start}
        for it in at.split()
    }
    labels = {"com.docker.compose.project": project, "com.docker.compose.service": name[:-2]}
    labels |= {"com.docker.compose.config-hash": "1"} if by_compose else {}
    ports = {80: 0} if ports is None else ports
    entry = container(name, lictor, labels=labels, ports=ports, **fields)
    return msgspec.convert(entry | {"NetworkSettings": {"Networks": networks}}, Container)


def listing(containers):
    ports = {it.id: {f"{each.private_port}/tcp": {} for each in it.ports} for it in containers}
    configs = {id_: Config(image="app", exposed_ports=it) for id_, it in ports.items()}
    return Listing(list(containers), configs, set(), {})


def desired(*containers, image=(), before=None, **flags):
    table = before.table if before else Table()
    return Sidecars(listing(containers), {"": dict(image)}, Options(**flags), table, set())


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
    (it,) = found.settings.values()
    assert (it.name, it.port, [number for number, _ in it.public]) == ("web", port, public)
    assert it.advertised == (("", 3000) if 21000 in ports else ("10.0.97.2", 21000))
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
    assert [(it.name, it.public) for it in found.settings.values()] == [("", ())]
    assert (len(found.problems), found.table) == (1, Table())


@pytest.mark.parametrize("label", ["mesh=tcp", "service=db", "public=80", "ignore=true"])
def test_an_image_grants_itself_nothing(label):
    key, value = label.split("=")
    found = desired(app("web-1", TCP | {key: value}), image={f"lictor.{key}": value})
    assert [(it.name, it.public) for it in found.settings.values()] == [("", ())]
    found = desired(app("web-1", by_compose=False), image={"com.docker.compose.service": "web"})
    assert [it.name for it in found.settings.values()] == ["web-1"]


@pytest.mark.parametrize("mode", ["host", "container:other"])
def test_a_shared_network_gets_no_rules(mode):
    found = desired(app("web-1", HostConfig={"NetworkMode": mode}))
    assert (found.settings, [it.service for it in found.gaps]) == ({}, ["web"])


@pytest.mark.parametrize("by_compose", [False, True])
def test_a_project_that_only_the_image_names_keeps_no_container_out(by_compose):
    web = app("web-1", project="blog", by_compose=by_compose)
    image = {key: it for key, it in web.labels.items() if "compose" in key}
    found = desired(web, image=image, project="shop", network="a")
    assert [it.name for it in found.settings.values()] == ["web-1"]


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
    assert [it.name for it in found.settings.values()] == ["db", ""]
    assert list(desired(ours, theirs, project="blog").settings) == [theirs.id]


@pytest.mark.parametrize("project", ["", "blog"])
def test_a_container_that_names_a_service_ousts_none_of_it(project):
    ours, joining = app("db-1"), app("new-1", TCP | {"service": "db"}, at="a:3", project=project)
    found = desired(ours, joining, before=desired(ours) if project else None)
    assert [it.name for it in found.settings.values()] == ["db", "db"]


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
    ("ports", "successors", "instances", "is_refused"),
    [
        ([80], [], 0, True),
        ([80], [], 1, False),
        ([80, 81], [], 1, True),
        ([], [], 0, True),
        ([80], [app("db-1")], 0, False),
        ([80, 81], [app("plain-1", {})], 0, False),
        ([80, 81], [app("job-1", TCP | {"port": "none", "public": "90"})], 0, False),
    ],
)
def test_an_address_is_refused_while_nothing_can_answer_for_it(
    ports, successors, instances, is_refused
):
    web = app("web-1", at="a:9")
    before = desired(web, app("db-1", ports=dict.fromkeys(ports, 0)))
    found = desired(web, *successors, before=before)
    cluster = Mock(endpoints=[Mock()] * instances)
    upstream = Mock(containers=(), clusters={"db": cluster})
    upstream.name = "db"
    gone = gone_hosts(found.settings[web.id], found.table, Mock(upstreams=[upstream]))
    assert gone == ({"10.0.97.2"} if is_refused else set())


def test_a_caller_uses_the_network_that_it_shares():
    web, db = app("web-1", at="b:9"), app("db-1", at="a:2 b:2")
    found = desired(web, db)
    neighbors = neighbors_of(found.settings[web.id], found.table)
    assert Neighbors.parse(msgspec.json.encode(neighbors).decode()) == neighbors
    (container,) = neighbors.containers["db"]
    assert (container.hosts, container.port) == (("10.0.98.2",), 80)
    assert neighbors.sidecars[container.proxy_id] == Address(host="10.0.98.2", port=21000)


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
    assert [it.for_host for it in found.settings.values()] == [for_host]
    assert len(found.problems) == (not for_host)


@pytest.mark.parametrize(
    ("listening", "host"),
    [("::", "10.0.0.2"), ("127.0.0.1 10.0.1.2", "10.0.1.2"), ("::1", "::1")],
)
def test_the_application_sees_loopback_only_if_it_listens_only_there(listening, host):
    assert application_host(listening.split(), "10.0.0.2") == host


def test_a_port_has_the_hosts_of_its_listeners_and_none_of_a_connection():
    with socket.create_server(("127.0.0.2", 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(("127.0.0.2", port)), server.accept()[0]:
            assert "127.0.0.2" in listening_hosts_by_netlink(port)
            server.close()
            assert "127.0.0.2" not in listening_hosts_by_netlink(port)


@pytest.mark.parametrize(
    ("caller", "port", "endpoints", "waits"),
    [(3, 80, 0, True), (3, 80, 1, False), (3, 81, 0, False), (2, 80, 0, False)],
)
def test_first_calls_wait_only_for_a_called_neighbor(monkeypatch, caller, port, endpoints, waits):
    id_ = bytes([9, 9, 0, port, 10, 0, 0, caller, *bytes(12), 10, 0, 0, 2])
    call, at = TcpSocket(socket.AF_INET, id_), Address(host="10.0.0.2", port=80)
    monkeypatch.setattr("lictor.run.container.builtin_proxy.tcp_sockets", lambda _: [call])
    listed = (Endpoint(host=at.host, port=21000, identity=""),) * endpoints
    clusters = {"db": Cluster(name="db", sni="", endpoints=listed)}
    db = Upstream(name="db", bind=at, clusters=clusters, order=("db",), neighbor_addresses=(at,))
    assert calls_unready_neighbor([db]) == waits


@pytest.mark.parametrize(("listed", "waits"), [("former", True), ("running", False)])
def test_first_calls_wait_while_the_catalog_lacks_the_called_container(monkeypatch, listed, waits):
    call = TcpSocket(socket.AF_INET, bytes([9, 9, 0, 80, 10, 0, 0, 3, *bytes(12), 10, 0, 0, 2]))
    monkeypatch.setattr("lictor.run.container.builtin_proxy.tcp_sockets", lambda _: [call])
    at = Address(host="10.0.0.2", port=80)
    endpoint = Endpoint(host="10.0.0.9", port=21000, identity="", service_id=listed)
    clusters = {"db": Cluster(name="db", sni="", endpoints=(endpoint,))}
    db = Upstream(name="db", bind=at, clusters=clusters, order=("db",))
    running = Neighbor(proxy_id="running", hosts=(at.host,), port=80)
    neighbors = Neighbors({"db": (at,)}, containers={"db": (running,)})
    upstreams = neighbors.applied(db, ServiceIdentity("a.consul", "dc1", "web"), "web")
    assert calls_unready_neighbor(list(upstreams)) == waits


class Engine:
    """Runs a sync against a list in memory."""

    def __init__(self, folder):
        self.apps, self.others, self.started, self.error = [], {}, 0, None
        self.folder, self.time, self.output = Folder(folder), 0.0, CLOSED
        self.images = {"image": {}, "": {}}
        self.token = Mock(return_value="secret")
        self.restart_sync()

    def restart_sync(self):
        observer = Observer(self, lambda: self.time)
        observer.listing = lambda **_: listing(self.apps)
        given = {"template": lambda: TEMPLATE, "connect": lambda: self, "token": self.token}
        self.mesh = Mesh(
            observer,
            Options(project="shop", network="a"),
            self.folder,
            now=count(0, 5).__next__,
            **given,
        )

    def sync(self):
        for _ in range(2):
            with ThreadPoolExecutor(1) as executor:
                self.mesh.sync(executor)
        return self.started, sorted(self.others)

    def names(self):
        """The identities that the sidecars have."""
        self.sync()
        return [it.removesuffix("-sidecar-proxy")[:-13] for it in self.mesh.status.proxies]

    def gaps(self):
        self.sync()
        return [it.service for it in self.mesh.status.gaps]

    def labelled(self, label):
        return list(self.others.values()) if label == OWNER else self.apps

    def image(self, name):
        if name not in self.images:
            return None
        return msgspec.convert({"Id": name, "Config": {"Labels": self.images[name]}}, Image)

    def log(self, _):
        return self.output

    def start(self, name, config):
        if self.error:
            raise self.error
        assert name not in self.others
        assert config.get("Image", "image") in self.images
        assert "secret" not in str(config)
        self.started += 1
        self.others[name] = msgspec.convert(container(name) | config | {"Id": name}, Container)

    def remove(self, id_):
        del self.others[id_]

    def close(self):
        pass


def test_a_sidecar_follows_its_container_and_outlasts_the_sync(tmp_path):
    engine, names = Engine(tmp_path), [f"web-1{SUFFIX}"]
    engine.apps, engine.error = [app("web-1")], EngineError(500, "full")
    assert engine.sync() == (0, [])
    assert engine.gaps() == ["web"]
    engine.error = None
    assert (engine.sync(), engine.gaps(), engine.mesh.status.problems) == ((1, names), [], [])
    engine.restart_sync()
    assert engine.sync() == (1, names)
    engine.apps = [app("web-1", start="2")]
    assert engine.sync() == (2, names)
    engine.apps = []
    assert engine.sync() == (2, [])
    assert engine.folder.path.parent.stat().st_mode & 0o077 == 0


def test_a_misspelled_label_reaches_the_check_that_the_doctor_reads(tmp_path):
    engine, agent, client = Engine(tmp_path), AgentState({}, {}, ""), Mock()
    engine.sync()
    _, problems = plan(listing([app("web-1", {"mseh": "tcp"})]), agent, Options(mesh=True))
    assert MeshReport(client, engine.mesh, float).send(agent, problems) == problems
    check = client.http.put.call_args.kwargs["body"]["Check"]
    assert check["Status"] == "warning"
    assert "lictor.mseh" in check["Notes"]


def test_only_its_own_sidecars_are_removed(tmp_path):
    engine, joined = Engine(tmp_path), {"HostConfig": {"NetworkMode": "container:x"}}
    engine.start("poser", {"Labels": {OWNER: TEMPLATE.owner}} | joined)
    engine.start(f"web-1{SUFFIX}", {"Labels": {OWNER: "another"}} | joined)
    engine.apps = [app("web-1")]
    assert engine.sync() == (2, ["poser", f"web-1{SUFFIX}"])
    assert len(engine.mesh.status.problems) == 1


@pytest.fixture
def engine(tmp_path):
    engine = Engine(tmp_path / "data")
    engine.apps = [app("web-1")]
    return engine


@pytest.mark.parametrize(
    ("action", "name", "hurries"),
    [("start", f"a{SUFFIX}", False), ("die", f"a{SUFFIX}", True), ("start", "a", True)],
)
def test_only_the_start_of_a_sidecar_does_not_hurry_the_next_list(engine, action, name, hurries):
    actor, observer = {"Attributes": {"name": name, OWNER: "sync"}}, engine.mesh.observer
    observer.receive(msgspec.convert({"Action": action, "Actor": actor}, Event))
    assert observer.changed.is_set() == hurries


def test_a_container_that_restarts_while_its_sidecar_starts_waits_for_no_interval(engine):
    starting = Future()
    for start in "23":
        engine.apps = [app("web-1", start=start)]
        engine.mesh.sync(Mock(submit=Mock(return_value=starting)))
    starting.set_result("")
    assert engine.mesh.observer.changed.is_set()


def test_after_a_build_new_sidecars_get_the_new_image_and_running_ones_stay(engine):
    engine.sync()
    engine.images = {"lictor": {}}
    engine.apps.append(app("db-1", at="a:3"))
    assert (engine.sync()[0], engine.gaps()) == (2, [])


def test_without_an_image_closed_containers_stay_closed_and_new_ones_are_reported(engine):
    engine.sync()
    del engine.images["image"]
    engine.apps.append(app("db-1", at="a:3"))
    assert (engine.sync(), engine.gaps()) == ((1, [f"web-1{SUFFIX}"]), [ALL, "db"])


@pytest.mark.parametrize("is_remembered", [True, False])
@pytest.mark.parametrize(("inherited", "names"), [({"lictor.service": "bank"}, []), ({}, ["bank"])])
def test_a_rebuilt_image_grants_what_it_did_before(engine, is_remembered, inherited, names):
    engine.apps, engine.images[""] = [app("web-1", TCP | {"service": "bank"})], inherited
    if is_remembered:
        assert engine.names() == names
    del engine.images[""]
    engine.images["app"] = {} if is_remembered else inherited
    engine.restart_sync()
    assert engine.names() == names


def test_labels_of_unknown_origin_only_close_the_ports(engine):
    engine.apps = [app("web-1", TCP | {"public": "80", "ignore": "true"})]
    del engine.images[""]
    assert (engine.names(), engine.started, len(engine.mesh.status.problems)) == ([], 1, 1)


def test_ports_are_closed_without_a_token_and_the_last_token_stays(engine):
    engine.token.side_effect = BadConnectionSettings("no file")
    assert (engine.sync()[0], (engine.folder.path / "token").read_text()) == (1, "")
    engine.token.side_effect = ["secret", *[BadConnectionSettings("no file")] * 3]
    engine.sync()
    assert (engine.folder.path / "token").read_text() == "secret"


def test_ports_are_closed_although_the_folder_cannot_be_written(engine, tmp_path):
    (tmp_path / "data").touch()
    assert (engine.sync()[0], engine.gaps(), len(engine.mesh.status.problems)) == (1, [], 1)


@pytest.mark.parametrize(("output", "at_once"), [("Error: no nftables\n", ["web"]), ("", [])])
def test_a_sidecar_that_does_not_close_the_ports_is_a_gap(engine, output, at_once):
    engine.output = output
    assert engine.gaps() == at_once
    engine.time = 10
    assert engine.gaps() == ["web"]
    assert output.strip() in engine.mesh.status.gaps[0].cause
    engine.output = CLOSED
    assert engine.gaps() == []


@pytest.mark.parametrize(
    ("key", "gaps"),
    [("lictor.mseh", 1), ("Lictor.Mesh", 1), ("lictor_mesh", 1), ("lictor.check", 0), ("mesh", 0)],
)
def test_a_misspelled_label_is_a_gap(key, gaps):
    entry = msgspec.convert(container("web", labels={key: "tcp"}), Container)
    assert len(desired(entry).gaps) == gaps


@pytest.mark.parametrize("place", [{"project": "blog"}, {"at": "b:2", "by_compose": False}])
def test_a_labelled_container_that_no_sync_claims_is_a_gap(engine, place):
    engine.apps = [app("web-1", **place)]
    engine.sync()
    engine.time = 10
    assert (engine.gaps(), engine.mesh.status.is_closed) == (["web"], True)
    joined = {"HostConfig": {"NetworkMode": "container:x"}}
    engine.start(f"web-1{SUFFIX}", {"Labels": {OWNER: "another"}} | joined)
    assert engine.gaps() == []


def test_a_sync_is_starting_until_its_sidecars_have_registered(engine):
    report = MeshReport(Mock(), engine.mesh, float)
    engine.sync()
    report.send(AgentState({}, {}, ""), [])
    assert report.is_starting()
    services = {id_: Mock(meta={}) for id_ in engine.mesh.status.proxies}
    report.send(AgentState(services, {}, ""), [])
    assert not report.is_starting()


def test_a_sync_reports_before_it_has_reached_its_engine(engine):
    client = Mock()
    report = MeshReport(client, engine.mesh, float)
    engine.mesh.failure = "permission denied"
    report.send(AgentState({}, {}, ""), [])
    first = client.http.put.call_args.kwargs["body"]
    assert Gap.parse(first["Check"]["Notes"])[1:] == (ALL, "permission denied")
    engine.mesh.failure = ""
    engine.sync()
    report.send(AgentState({}, {first["ID"]: Check("warning")}, ""), [])
    client.agent.deregister.assert_called_once_with(first["ID"])
    assert client.http.put.call_args.kwargs["body"]["Check"]["Status"] == "passing"
    report.stop()
    assert client.agent.update_check.call_args.args[1] == "critical"
