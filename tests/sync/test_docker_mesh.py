"""What the sync tells the parent, and what it reports. tests/containers has a real engine."""

import socket
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from unittest.mock import Mock, call

import msgspec
import pytest
from support.fake_docker import container
from support.labelled_containers import TCP, app, exposed, listing

from lictor.client.errors import BadConnectionSettings
from lictor.connect.intentions import stopped_services
from lictor.connect.intentions.gaps import ALL, Gap
from lictor.connect.units import control
from lictor.connect.units.control import Desired, Status
from lictor.registry.config.validation import META_PAIRS, META_VALUE
from lictor.sync.docker import mesh_report
from lictor.sync.docker.containers import Container, Details, Image
from lictor.sync.docker.engine import Event
from lictor.sync.docker.instances import CONTAINER_ID, Service
from lictor.sync.docker.mesh import Mesh
from lictor.sync.docker.mesh_folder import Folder, Home, find_home
from lictor.sync.docker.mesh_plan import OWNER
from lictor.sync.docker.mesh_report import MeshReport
from lictor.sync.docker.observer import Observer
from lictor.sync.docker.old_sidecars import SUFFIX, OldSidecars
from lictor.sync.docker.options import Options
from lictor.sync.docker.parent_link import NoParent, ParentLink, advice, is_privileged
from lictor.sync.docker.plan import AgentState, Check, plan
from lictor.sync.docker.tracker import Tracker
from lictor.sync.errors import EngineError


class Immediate:
    """An executor without threads."""

    def submit(self, function, *arguments):
        future = Future()
        try:
            future.set_result(function(*arguments))
        except EngineError as error:
            future.set_exception(error)
        return future


class Host:
    """A sync between an engine and a parent in memory."""

    def __init__(self, folder):
        self.folder, self.time, self.token = Folder(folder), 0.0, Mock(return_value="secret")
        self.apps, self.stopped, self.images = [], [], {"": {}}
        self.modes, self.stuck, self.requests, self.is_down = {}, set(), [], False
        self.sent, self.has_parent, self.answer = [], True, {}
        self.restart_sync()

    def restart_sync(self, inspections=None, **flags):
        self.observer = Observer(self, lambda: self.time)
        self.mesh = Mesh(
            Tracker(self, self.observer, lambda: self, inspections or Immediate()),
            self,
            OldSidecars(lambda: self, Immediate(), self.folder.path / "token"),
            Options(**{"project": "shop", "network": "a"} | flags),
            self.folder,
            agent_socket="/agent/socket",
            home=lambda: Home("ours", is_container=False),
            token=self.token,
            now=lambda: self.time,
        )

    def sync(self, seconds=4):
        self.time += seconds
        self.mesh.sync()
        return self.mesh.state

    def emit(self, action, entry, **attributes):
        actor, nanos = {"ID": entry.id, "Attributes": attributes}, int(self.time * 1e9)
        event = msgspec.convert({"Action": action, "Actor": actor, "timeNano": nanos}, Event)
        self.observer.receive(event)
        self.mesh.tracker.receive(event)

    def names(self):
        """The identities that the parent is told of."""
        self.sync()
        return [placed.unit.name for placed in self.sent[-1].units]

    def gaps(self, seconds=4):
        self.sync(0)
        return [gap.service for gap in self.sync(seconds).gaps]

    def exchange(self, message, **_):
        if not self.has_parent:
            raise NoParent("none runs")
        self.sent.append(message)
        ids = frozenset(placed.unit.container for placed in message.units)
        return Status(**{"closed": ids, "serving": ids} | self.answer)

    def ping(self):
        if self.is_down:
            raise EngineError(0, "down")

    def containers(self, ids=()):
        self.ping()
        self.requests.append(("list", *ids))
        return [entry for entry in self.apps if not ids or entry.id in ids]

    def inspect(self, id_):
        self.requests.append(("inspect", id_))
        if id_ in self.stuck:
            raise EngineError(0, "timed out")
        (entry,) = (it for it in self.apps if it.id == id_)
        details = {
            "Config": {"Image": "app", "ExposedPorts": exposed(entry)},
            "State": {"StartedAt": "1970-01-01T00:00:00Z", "Pid": 100 + int(entry.endpoints[0])},
            "HostConfig": {"NetworkMode": self.modes.get(id_, entry.host_config.network_mode)},
        }
        return msgspec.convert(details, Details)

    def labelled(self, label):
        key, _, value = label.partition("=")
        found = (it for it in (*self.apps, *self.stopped) if key in it.labels)
        return [it for it in found if value in {"", it.labels[key]}]

    def image(self, name):
        if name not in self.images:
            return None
        return msgspec.convert({"Id": name, "Config": {"Labels": self.images[name]}}, Image)

    def remove(self, id_):
        self.apps = [entry for entry in self.apps if entry.id != id_]

    def close(self):
        pass


WEB, DB = app("web-1"), app("db-1", at="a:3")


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path / "data")
    host.apps = [WEB]
    return host


def ids(processes):
    return {process.container for process in processes}


def old_sidecar(of):
    joined = {"HostConfig": {"NetworkMode": f"container:{of.id}"}, "NetworkSettings": {}}
    return msgspec.convert(container(of.name + SUFFIX, labels={OWNER: "ours"}, **joined), Container)


def test_each_container_with_a_network_is_a_unit_outside_or_foreign(host):
    plain, ignored = app("plain-1", {}), app("ignored-1", TCP | {"ignore": "true"})
    other, on_host = (
        app("db-1", project="blog"),
        app("top-1", {}, HostConfig={"NetworkMode": "host"}),
    )
    host.apps += [plain, ignored, other, on_host]
    assert host.sync().is_closed
    (sent,) = host.sent
    ((unit, process),) = map(msgspec.structs.astuple, sent.units)
    assert process == control.Process(WEB.id, 101, WEB.id)
    assert (unit.name, unit.meta[OWNER], unit.meta[CONTAINER_ID]) == ("web", "ours", WEB.id)
    assert (ids(sent.outside), ids(sent.foreign)) == ({plain.id, ignored.id}, {other.id})
    assert host.folder.path.parent.stat().st_mode & 0o077 == 0


def test_a_start_reads_only_its_own_container(host):
    host.sync()
    host.apps, host.requests = [WEB, DB], []
    host.emit("start", DB)
    host.sync(0.1)
    assert host.requests == [("list", DB.id), ("inspect", DB.id)]
    assert len(host.sent[-1].units) == 2


def test_a_restart_gives_the_new_process_even_without_an_event(host):
    host.sync()
    host.apps = [app("web-1", start="2")]
    host.sync()
    assert host.sent[-1].units[0].process.pid == 102


def test_a_container_that_is_being_stopped_gets_no_traffic(host):
    host.sync()
    host.emit("kill", WEB, signal="15")
    host.sync(0.1)
    assert host.sent[-1].table.failures[WEB.id]


def test_the_hold_is_renewed_only_while_the_engine_answers(host):
    host.sync()
    host.requests.clear()
    host.sync(1)
    assert (len(host.sent), host.requests) == (2, [])
    host.is_down = True
    for _ in range(2):
        with pytest.raises(EngineError):
            host.sync(0.1)
    assert len(host.sent) == 2
    host.apps, host.is_down = [DB], False
    host.sync(0.1)
    assert [ids(it.process for it in sent.units) for sent in host.sent[2:]] == [{DB.id}]


def test_the_hold_goes_on_while_an_answer_of_the_engine_is_awaited(host):
    def answer_late():
        host.time += 4
        host.mesh.hold_for_engine()
        raise EngineError(0, "timed out")

    host.sync()
    host.ping, host.renew_hold = answer_late, Mock()
    with pytest.raises(EngineError):
        host.sync(1)
    host.time += 4
    host.mesh.hold_for_engine()
    host.renew_hold.assert_called_once()


def test_a_list_without_the_network_mode_makes_no_unit_of_the_host(host):
    host.modes[WEB.id] = "host"
    assert (host.names(), host.gaps()) == ([], ["web"])


def test_a_container_that_cannot_be_inspected_has_no_entry_until_it_can(host):
    plain = app("plain-1", {})
    host.apps, host.stuck = [WEB, plain], {WEB.id, plain.id}
    assert (host.names(), host.gaps()) == ([], ["web"])
    assert host.sent[-1].outside == ()
    host.stuck = set()
    assert (host.names(), host.gaps(), ids(host.sent[-1].outside)) == (["web"], [], {plain.id})


def test_a_unit_stays_while_it_joins_a_network_and_cannot_be_inspected(host):
    host.sync()
    host.apps, host.stuck = [app("web-1", at="a:2 b:2")], {WEB.id}
    assert host.names() == ["web"]


def test_a_hanging_inspection_delays_no_other_container(host):
    released, inspect, late = threading.Event(), host.inspect, app("late-1", at="a:4")
    host.inspect = lambda id_: (id_ != late.id or released.wait()) and inspect(id_)
    with ThreadPoolExecutor(1) as thread:
        executor = Mock()
        executor.submit = lambda ask, it: (thread if it is late else Immediate()).submit(ask, it)
        host.restart_sync(executor)
        host.sync()
        host.apps += [late, DB]
        names = host.names()
        released.set()
    assert (sorted(names), host.mesh.tracker.changed.is_set()) == (["db", "web"], True)
    assert "late" in host.names()


def test_former_addresses_outlast_the_sync(host):
    host.apps.append(DB)
    host.sync()
    host.apps = [WEB]
    host.restart_sync()
    host.sync()
    assert {place.service for place in host.sent[-1].table.places} == {"web", "db"}


@pytest.mark.parametrize("is_remembered", [True, False])
@pytest.mark.parametrize(("inherited", "name"), [({"lictor.service": "bank"}, ""), ({}, "bank")])
def test_a_rebuilt_image_grants_what_it_did_before(host, is_remembered, inherited, name):
    host.apps, host.images[""] = [app("web-1", TCP | {"service": "bank"})], inherited
    if is_remembered:
        assert host.names() == [name]
    del host.images[""]
    host.images["app"] = {} if is_remembered else inherited
    host.restart_sync()
    assert host.names() == [name]


def test_labels_of_unknown_origin_only_close_the_ports(host):
    host.apps = [app("web-1", TCP | {"public": "80", "ignore": "true"})]
    del host.images[""]
    assert (host.names(), len(host.mesh.state.problems)) == ([""], 1)
    assert host.sent[-1].units[0].unit.public == ()


def test_ports_are_closed_without_a_token(host):
    host.token.side_effect = BadConnectionSettings("no file")
    assert (host.names(), host.sent[-1].token) == (["web"], None)


def test_ports_are_closed_although_the_table_cannot_be_written(host, tmp_path):
    (tmp_path / "data").touch()
    assert (host.names(), host.gaps(), len(host.mesh.state.problems)) == (["web"], [], 1)


def test_a_unit_that_stays_open_is_a_gap_with_the_parents_reason(host):
    host.answer = {"closed": frozenset(), "errors": {WEB.id: "no nftables"}}
    assert (host.gaps(1), host.mesh.state.is_starting) == ([], True)
    state = host.sync()
    assert (state.gaps, state.is_closed) == ([Gap("web-1", "web", "no nftables")], False)
    host.answer = {"errors": {WEB.id: "no Envoy"}, "problems": ("no hold",)}
    state = host.sync()
    assert (state.is_closed, {it.reason for it in state.problems}) == (
        True,
        {"no Envoy", "no hold"},
    )


def test_without_a_parent_the_sync_is_not_ready_and_soon_says_why(host):
    host.has_parent = False
    assert (host.gaps(1), host.mesh.state.is_closed) == ([], False)
    assert (host.gaps(10), host.mesh.state.is_closed) == ([ALL], False)
    host.has_parent = True
    assert (host.gaps(0), host.mesh.state.is_closed) == ([], True)


def test_an_old_sidecar_goes_only_once_the_parent_has_closed_its_unit(host):
    other = app("db-1", project="blog")
    kept, token = [WEB, other, old_sidecar(other)], host.folder.path / "token"
    host.apps, host.has_parent = [*kept, old_sidecar(WEB)], False
    host.sync()
    token.touch()
    host.has_parent, host.answer = True, {"closed": frozenset({other.id})}
    host.sync()
    assert len(host.apps) == 4
    host.answer = {}
    host.sync()
    assert (host.apps, host.gaps(10)) == (kept, [])
    host.apps = [WEB]
    host.restart_sync()
    host.sync()
    assert not token.exists()


def test_an_old_sidecar_that_cannot_be_removed_is_reported(host):
    host.apps.append(old_sidecar(WEB))
    host.remove = Mock(side_effect=EngineError(500, "busy"))
    host.sync()
    assert [problem.subject for problem in host.sync().problems] == [f"web-1{SUFFIX}"]


@pytest.mark.parametrize("place", [{"project": "blog"}, {"at": "b:2", "by_compose": False}])
def test_a_labelled_container_that_no_lictor_closes_is_a_gap(host, place):
    host.apps = [app("web-1", **place)]
    assert (host.gaps(1), host.gaps(10), host.mesh.state.is_closed) == ([], ["web"], True)
    host.answer = {"closed": frozenset({WEB.id})}
    assert host.gaps() == []


@pytest.mark.parametrize(("flag", "names"), [("-project=shop", []), ("-project-names", ["web"])])
def test_a_sync_for_the_host_leaves_out_a_project_with_its_own(host, flag, names):
    host.stopped = [app("lictor-sync-1", {}, Command=f"sync docker -mesh {flag}", State="exited")]
    host.restart_sync(project="")
    assert (host.names(), len(host.sent[-1].foreign)) == (names, 1 - len(names))


@pytest.mark.parametrize(
    ("at", "labels", "is_named"),
    [("a:3", {}, True), ("b:3", {}, False), ("a:3", {"public": "80"}, False)],
)
def test_a_neighbor_in_another_mesh_is_named(host, at, labels, is_named):
    posts = app("posts-1", TCP | labels, at=at, project="blog")
    host.apps, host.answer = [WEB, posts], {"closed": frozenset({WEB.id, posts.id})}
    assert [problem.subject for problem in host.sync().problems] == ["posts-1"] * is_named


def test_a_misspelled_label_reaches_the_check_that_the_doctor_reads(host):
    agent, client, host.apps = AgentState({}, {}, ""), Mock(), []
    host.sync()
    _, problems = plan(listing([app("web-1", {"mseh": "tcp"})]), agent, Options(mesh=True))
    assert MeshReport(client, host.mesh, float).send(agent, problems) == problems
    check = client.http.put.call_args.kwargs["body"]["Check"]
    assert check["Status"] == "warning"
    assert "lictor.mseh" in check["Notes"]


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize("is_registered", [False, True])
def test_a_sync_is_starting_until_its_units_are_served_and_registered(
    host, is_served, is_registered
):
    report = MeshReport(Mock(), host.mesh, lambda: host.time)
    host.answer = {} if is_served else {"serving": frozenset()}
    services = {id_: Mock(meta={}) for id_ in host.sync().proxies if is_registered}
    assert report.send(AgentState(services, {}, ""), []) == []
    assert report.is_starting() != (is_served and is_registered)
    host.sync(mesh_report.START_TIME + 1)
    assert len(report.send(AgentState(services, {}, ""), [])) == report.is_starting()


def test_only_the_instances_of_its_own_former_containers_are_removed(host):
    client, (proxy_id,) = Mock(), host.sync().proxies
    owners = {proxy_id: "ours", "gone": "ours", "theirs": "another"}
    services = {
        id_: Service(id_, "web", meta={OWNER: owners[id_], CONTAINER_ID: "1"}) for id_ in owners
    }
    MeshReport(client, host.mesh, float).send(AgentState(services, {}, ""), [])
    client.agent.deregister.assert_called_once_with("gone")


def test_a_sync_has_the_name_that_its_folder_gave_it_in_the_last_release():
    engine = Mock(inspect=Mock(side_effect=EngineError(404, "no such container")))
    home = find_home(engine, "/var/lib/lictor-sync-docker/private/sidecars")
    assert home == Home("7cd3660dce1b7f16", is_container=False)


def test_a_sync_reports_before_it_has_reached_its_engine(host):
    client = Mock()
    report = MeshReport(client, host.mesh, float)
    host.mesh.failure = "permission denied"
    report.send(AgentState({}, {}, ""), [])
    first = client.http.put.call_args.kwargs["body"]
    assert Gap.parse(first["Check"]["Notes"])[1:] == (ALL, "permission denied")
    host.mesh.failure = ""
    host.sync()
    report.send(AgentState({}, {first["ID"]: Check("warning")}, ""), [])
    client.agent.deregister.assert_called_once_with(first["ID"])
    assert client.http.put.call_args.kwargs["body"]["Check"]["Status"] == "passing"
    report.stop()
    assert client.agent.update_check.call_args.args[1] == "critical"


NOTHING = Desired(version="1", owner="ours", agent_socket="/agent/socket")


def test_the_parents_answer_comes_through_its_socket(tmp_path):
    status = Status(closed=frozenset({"web"}))

    def answer(server):
        with server.accept()[0] as link, link.makefile("rb") as lines:
            assert msgspec.json.decode(lines.readline(), type=Desired) == NOTHING
            link.sendall(msgspec.json.encode(status) + b"\n")

    with (
        control.control_address(tmp_path) as address,
        socket.create_server(address, family=socket.AF_UNIX) as server,
        ThreadPoolExecutor(1) as executor,
    ):
        executor.submit(answer, server)
        link = ParentLink(tmp_path, float, can_start=False)
        assert link.exchange(NOTHING, is_in_container=False) == status


@pytest.mark.parametrize(("can_start", "starts"), [(False, [0] * 4), (True, [1, 1, 2, 2])])
def test_a_privileged_sync_starts_a_parent_whenever_none_runs(
    tmp_path, monkeypatch, can_start, starts
):
    child, now, counts = Mock(pid=1), Mock(), []
    monkeypatch.setattr(control, "start_parent", start := Mock(return_value=child))
    link = ParentLink(tmp_path, now, can_start=can_start)
    for now.return_value, child.poll.return_value in ((0, None), (5, None), (6, 1), (6.1, 1)):
        with pytest.raises(NoParent):
            link.exchange(NOTHING, is_in_container=False)
        counts.append(start.call_count)
    assert counts == starts


@pytest.mark.parametrize(
    ("capabilities", "suffice"),
    [("0", False), ("a80425fb", False), ("2810e0", True), ("1ffffffffff", True)],
)
def test_root_in_a_container_or_a_unit_lacks_the_privileges(capabilities, suffice):
    assert is_privileged(f"CapPrm:\tffffffff\nCapEff:\t{capabilities:0>16}\n") == suffice


@pytest.mark.parametrize(
    ("environment", "is_in_container", "cure"),
    [
        ({"INVOCATION_ID": "1"}, False, "`lictor install`"),
        ({}, True, "lictor-proxy"),
        ({}, False, "`lictor sync proxy`"),
    ],
)
def test_the_advice_for_a_missing_parent_fits_the_place(environment, is_in_container, cure):
    assert cure in advice(environment, is_in_container=is_in_container)


def reported_as_stopped(host):
    client = Mock()
    MeshReport(client, host.mesh, float).send(AgentState({}, {}, ""), [])
    return stopped_services.from_meta(client.http.put.call_args.kwargs["body"]["Meta"])


@pytest.mark.parametrize(("project_names", "suffix"), [(False, ""), (True, "--shop")])
def test_the_stopped_containers_that_would_be_units_are_reported(host, project_names, suffix):
    host.stopped = [
        app("seed-1", State="exited"),
        app("job-1", TCP | {"service": "migrate"}, State="exited"),
        app("foreign-1", project="blog", State="exited"),
        app("ignored-1", TCP | {"ignore": "true"}, State="exited"),
        app("invalid-1", TCP | {"service": "a b"}, State="exited"),
    ]
    host.restart_sync(project_names=project_names)
    host.sync()
    assert reported_as_stopped(host) == ([f"migrate{suffix}", f"seed{suffix}"], False)


def test_a_stopped_container_of_a_project_with_its_own_lictor_is_not_reported(host):
    sync = app("lictor-sync-1", {}, Command="sync docker -mesh -project=shop", State="exited")
    host.apps, host.stopped = [], [sync, app("seed-1", State="exited")]
    host.restart_sync(project="")
    assert not host.sync().stopped


def test_a_container_is_reported_as_stopped_in_the_round_that_ends_its_unit(host):
    host.sync()
    host.apps = []
    host.emit("die", WEB)
    assert host.sync(0.1).stopped == {"web"}
    assert not host.sync(10).stopped  # it was removed


def test_stopped_containers_are_listed_only_after_the_parent_has_answered_and_after_an_exit(host):
    def lists():
        return host.labelled.call_args_list.count(call("lictor.mesh"))

    seed, host.has_parent = app("seed-1", State="exited"), False
    host.labelled = Mock(wraps=host.labelled)
    host.sync()
    host.sync(10)
    assert lists() == 0
    host.has_parent = True
    host.sync()
    host.emit("die", app("plain-1", {}))
    host.sync(60)
    assert lists() == 1
    host.stopped = [seed]
    for _ in range(4):
        host.emit("die", seed, **seed.labels)
        host.sync(1)
    assert (lists(), host.mesh.state.stopped) == (2, {"seed"})
    host.sync(10)
    host.stopped = []
    host.emit("destroy", seed, **seed.labels)
    assert not host.sync(10).stopped


def test_a_failed_list_of_stopped_containers_is_repeated_and_opens_no_gap(host):
    answers = Mock(side_effect=[EngineError(0, "timed out"), [app("seed-1", State="exited")]])
    host.labelled = lambda label: answers() if label == "lictor.mesh" else []
    assert host.sync().is_closed
    assert host.sync(10).stopped == {"seed"}


def test_a_list_of_stopped_containers_that_exceeds_the_metadata_is_cut():
    meta = stopped_services.as_meta({f"{number:060}-a" for number in range(1000)})
    assert len(meta) <= META_PAIRS
    assert max(map(len, meta.values())) <= META_VALUE
    names, is_cut = stopped_services.from_meta(meta)
    assert (is_cut, {*map(len, names)}) == (True, {62})
