"""The command line of ``lictor run``, and the registration that it leads to."""

import pytest

from lictor.connect.proxycfg.registrations import OWN_PROXY
from lictor.connect.sidecar import launch
from lictor.run.definition import Definition
from lictor.run.firewall import lasting_tables

pytestmark = pytest.mark.needs_linux

DEFINITION = """
service {
  id = "blue"  name = "web"  port = 80  tags = ["a"]  meta { team = "shop" }
  check { id = "disk"  name = "disk"  ttl = "1m" }
  connect { sidecar_service { proxy {
    upstreams = [{ destination_name = "db", local_bind_port = 5432 }]
  } } }
}
"""


@pytest.fixture(autouse=True)
def plans(monkeypatch):
    ran = []
    monkeypatch.setattr(launch, "exec_module", lambda _, given, *__, **___: ran.append(given[1]))
    return ran


@pytest.fixture(autouse=True)
def settled(monkeypatch):
    """What the command has asked of the firewall, which no test here may change."""
    uses = []
    monkeypatch.setattr(lasting_tables, "settle", lambda use: uses.append(use) or [])
    monkeypatch.setattr(lasting_tables, "existing", list)
    return uses


def defined(plan, suffix="1"):
    return Definition(plan.service, plan.data_plane, suffix=suffix, address="")


def test_flags_add_to_a_definition_and_copies_share_no_id(lictor, plans, tmp_path):
    (file := tmp_path / "web.hcl").write_text(DEFINITION)
    lictor("run", f"-definition={file}", "-port=81", "-tag=b", "-meta=v=2", "-upstream=mq:5672")
    first, second = (defined(plans[0], suffix) for suffix in "12")
    body = first.body()
    assert (body["ID"], body["Port"], body["Tags"]) == ("blue-1", 81, ["a", "b"])
    assert first.sidecar["Meta"] == {"team": "shop", "v": "2", OWN_PROXY: "builtin"}
    assert {at.port: name for at, name in first.upstreams.items()} == {5432: "db", 5672: "mq"}
    assert len({it["CheckID"] for each in (first, second) for it in each.body()["Checks"]}) == 4


def test_an_empty_sidecar_in_a_definition_joins_the_mesh(lictor, plans, tmp_path):
    (file := tmp_path / "a.hcl").write_text('service { name="a" connect { sidecar_service {} } }')
    lictor("run", f"-definition={file}", "-port=80")
    assert plans[0].data_plane == "builtin"


def test_outside_the_mesh_there_is_no_sidecar_and_a_job_is_not_registered(lictor, plans):
    lictor("run", "-name=web", "-port=80")
    lictor("run", "-name=job", "--", "true", "-h", "\udcff")
    assert "Connect" not in defined(plans[0]).body()
    assert defined(plans[1]).body() is None
    assert plans[1].command == (b"true", b"-h", b"\xff")


@pytest.mark.parametrize(
    ("line", "plane"),
    [("-close-port", "builtin"), ("-protocol=http", "builtin"), ("-mesh -protocol=grpc", "envoy")],
)
def test_a_protocol_or_a_closed_port_chooses_the_sidecar(lictor, plans, monkeypatch, line, plane):
    monkeypatch.setattr("lictor.connect.envoy.launch.find_binary", lambda _: "envoy")
    lictor("run", "-name=web", "-port=80", *line.split())
    assert plans[0].data_plane == plane


@pytest.mark.parametrize(
    ("line", "closes"),
    [
        ("-port=80 -mesh", True),
        ("-port=80 -node-proxy", True),
        ("-port=auto -upstream=db -- true", True),
        ("-port=80 -protocol=http -public", False),
        ("-port=80", False),
        ("-upstream=db:1 -- true", False),
    ],
)
def test_the_port_of_a_program_in_the_mesh_is_closed_by_default(lictor, plans, line, closes):
    lictor("run", "-name=web", *line.split())
    assert (plans[0].closes_port, plans[0].must_close_port) == (closes, False)


@pytest.mark.parametrize(
    ("is_new", "flag", "closes"),
    [(True, "-mesh", True), (False, "-mesh", False), (False, "-close-port", True)],
)
def test_early_rules_close_only_a_port_that_the_units_run_can_pass(
    lictor, settled, monkeypatch, is_new, flag, closes
):
    monkeypatch.setenv("LICTOR_RUN_UNIT", "db")
    if is_new:
        monkeypatch.setenv("LICTOR_UNIT_CLOSES_PORTS", "1")
    assert lictor("run", "-rules-only", "-name=db", "-port=80", flag).code == 0
    assert [each.is_closed for each in settled] == [closes]


def test_a_run_that_cannot_start_closes_the_port_of_a_running_program(lictor, settled):
    assert lictor("run", "-name=db", "-port=80", "-mesh", "-token-file=/missing").code == 1
    assert {each.is_closed for each in settled} == {True}


@pytest.mark.parametrize(
    ("fields", "starts"),
    [
        ('port = 80  check { http = "http://localhost/up"  interval = "1s" }', True),
        ('port = 80  connect { sidecar_service { proxy { config { protocol = "tcp" } } } }', False),
        ('socket_path = "/run/web"', False),
    ],
)
def test_a_definition_must_suit_the_inbound_flags(lictor, plans, tmp_path, fields, starts):
    (file := tmp_path / "a.hcl").write_text(f'service {{ name = "a"  {fields} }}')
    outcome = lictor("run", f"-definition={file}", "-close-port", "-protocol=http")
    assert bool(plans) is starts
    assert starts or "-close-port" in outcome.stderr or "-protocol" in outcome.stderr


def test_the_last_of_two_ports_counts_with_a_warning(lictor, plans):
    assert "-port" in lictor("run", "-name=web", "-port=80", "-port=81").stderr
    assert plans[0].service["Port"] == 81


@pytest.mark.parametrize(
    ("line", "code", "named"),
    [
        ("-name= -port=1", 1, "-name"),
        ("-definition=/dev/null", 1, "-definition"),
        ("-mesh", 1, "-port"),
        ("-- no-such-program", 127, "no-such-program"),
        ("-- /dev/null", 126, "/dev/null"),
        ("-port=65536", 1, "65536"),
        ("-upstream=db:65536", 1, "65536"),
        ("-port=1 -upstream=db:1", 1, "db"),
        ("-port=any -- true", 1, "auto"),
        ("-port=auto", 1, "program"),
        ("-port=1 -upstream=db", 1, "program"),
        ("-upstream= -- true", 1, "-upstream"),
        ("-upstream=a-b -upstream=a_b:0 -- true", 1, "A_B_ADDR"),
        ("-port=1 -check=tcp -check-command=true", 1, "-check-command"),
        ("-check-command=true -- true", 1, "-port"),
        ("-port=1 -check=health", 1, "-check"),
        ("-check=/health -- true", 1, "-port"),
        ("-port=1 -protocol=udp", 1, "-protocol"),
        ("-protocol=http -- true", 1, "-port"),
        ("-close-port -- true", 1, "-port"),
        ("-public -- true", 1, "-port"),
        ("-port=1 -public -close-port", 1, "-public"),
        ("-port=1 -public -close-port -rules-only", 1, "-public"),
        ("-port=1 -protocol=grpc -node-proxy", 1, "-node-proxy"),
        ("-port=1 -envoy -node-proxy", 1, "-node-proxy"),
        ("-port=1 -node-proxy -credential-grace=1s", 1, "-credential-grace"),
        ("-port=1 -mesh -grpc-addr=:1", 1, "-grpc-addr"),
        ("-port=1 -stop-signal=NICELY", 1, "-stop-signal"),
        ("-port=1 -stop-timeout=-1s", 1, "-stop-timeout"),
        ("-port=1 -check-interval=0s", 1, "-check-interval"),
        ("-port=1 -env-prefix=a", 1, "-env-prefix"),
        ("-env-prefix= -- true", 1, "-env-prefix"),
        ("-env-prefix=a -env-prefix=a/ -- true", 1, "-env-prefix"),
        ("-env-restart -- true", 1, "-env-prefix"),
        ("-env-prefix=a -env-allow=PATH,HOME -- true", 1, "-env-allow"),
        ("-env-prefix=a -env-restart-timeout=1s -- true", 1, "-env-restart"),
        ("-env-prefix=a -env-restart -env-restart-timeout=0s -- true", 1, "-env-restart-timeout"),
        ("-name=.. -env-prefix=a -env-restart -- true", 1, "-name"),
        ("-login-method=a -- true", 1, "-login-bearer-token-file"),
        ("-login-method=a -login-bearer-token-file=b -token=c -- true", 1, "-login-method"),
    ],
)
def test_a_bad_command_line_starts_nothing(lictor, plans, line, code, named):
    outcome = lictor("run", "-name=web", *line.split())
    assert (outcome.code, outcome.stdout, plans) == (code, "", [])
    assert named in outcome.stderr
