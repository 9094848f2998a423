"""``lictor init`` writes complete folders, refuses bad input whole, and overwrites nothing."""

import fcntl
import json
import os
import shutil
import stat
import subprocess
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

import pytest
import trustme
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from lictor.cli.commands.doctor import Check, Diagnosis, Finding
from lictor.cli.commands.init.directory import Directory
from lictor.cli.commands.init.plan import plan
from lictor.cli.commands.init.problems import Cause, Problem, explain, faults
from lictor.cli.main import run
from lictor.client.errors import Unreachable
from lictor.daemon.host_env import load_on_host

HOSTS = (
    *("-server", "s1=10.0.0.1", "-server", "s2=10.0.0.2", "-server", "s3=10.0.0.3"),
    *("-client", "app=10.0.0.4"),
)


def init(*words):
    return run(["init", *map(str, words)])


def contents(directory):
    paths = sorted(directory.rglob("*"))
    return {str(it.relative_to(directory)): it.is_file() and it.read_bytes() for it in paths}


def changed(before, directory):
    now = contents(directory)
    return {path for path in before if now.get(path) != before[path]}


def config_of(folder, **options):
    return load_on_host(paths=[folder], **options).config


def certificate(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


@pytest.fixture
def cluster(tmp_path):
    assert init(tmp_path / "my cluster", *HOSTS) == 0
    return tmp_path / "my cluster"


@pytest.mark.parametrize("name", ["s1", "app"])
def test_a_folder_is_a_secured_configuration_wherever_it_is(cluster, tmp_path, monkeypatch, name):
    moved = shutil.move(cluster / name, tmp_path / "elsewhere")
    shutil.rmtree(cluster)
    monkeypatch.chdir(tmp_path)
    assert run(["validate", "elsewhere"]) == 0
    config = config_of(moved.relative_to(tmp_path))
    assert config.data_dir == str(moved / "data")
    rpc = config.tls.internal_rpc
    assert (rpc.verify_incoming, rpc.verify_outgoing, rpc.verify_server_hostname) == (True,) * 3
    assert (config.acl.enabled, config.acl.default_policy) == (True, "deny")
    assert all([config.encrypt, config.connect.enabled, config.ui_config.enabled])
    plain = (*config.listeners.http, *config.listeners.dns, *config.listeners.grpc)
    assert {each.host for each in plain} == {"127.0.0.1"}
    assert {each.host for each in config.listeners.https} == {"127.0.0.1", config.bind_addr}


def test_paths_are_relative_to_the_file_only_where_it_says_so(cluster):
    (cluster / "app/local.hcl").write_text('data_dir = "state"')
    assert config_of(cluster / "app").data_dir == "state"
    (cluster / "app/local.hcl").write_text(
        'file_relative_paths = true data_dir = "/state" log_file = "logs/"'
    )
    config = config_of(cluster / "app")
    assert (config.data_dir, config.log_file) == ("/state", f"{cluster}/app/logs/")


def test_the_directory_may_stand_anywhere_among_the_flags(tmp_path):
    assert init(*HOSTS, tmp_path / "a") == init(*HOSTS[:2], tmp_path / "b", *HOSTS[2:]) == 0
    assert contents(tmp_path / "a").keys() == contents(tmp_path / "b").keys()


@pytest.mark.parametrize("umask", [0, 0o277])
def test_secrets_are_private_and_only_where_they_are_needed(tmp_path, capsys, umask):
    before = os.umask(umask)
    try:
        assert init(tmp_path, *HOSTS) == 0
    finally:
        os.umask(before)
    stored = json.loads((tmp_path / "init.json").read_text())
    management, ca_key = stored["management"]["secret"], (tmp_path / "ca-key.pem").read_text()
    secrets = [management, stored["gossip_key"], stored["metrics"]["secret"], "PRIVATE KEY"]
    secrets += [host[kind]["secret"] for host in stored["hosts"] for kind in ("agent", "dns")]
    printed = "".join(capsys.readouterr())
    assert not any(each in printed for each in secrets)
    for path in (each for each in tmp_path.rglob("*") if each.is_file()):
        text = path.read_text()
        if any(each in text for each in secrets):
            assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
        assert ca_key not in text or path == tmp_path / "ca-key.pem"
        assert management not in text or not path.is_relative_to(tmp_path / "app")


@pytest.mark.needs_git
def test_git_takes_nothing_of_the_directory(cluster, tmp_path):
    def git(*words):
        environment = {"PATH": os.environ["PATH"]}
        return subprocess.check_output(["git", *words], cwd=tmp_path, env=environment, text=True)

    git("init", "--quiet")
    (tmp_path / "other").touch()
    assert git("add", "--all", "--dry-run") == "add 'other'\n"
    (cluster / ".gitignore").unlink()  # as an older release left it
    assert init(cluster) == 0
    assert git("add", "--all", "--dry-run") == "add 'other'\n"


def test_a_shell_reads_the_operators_variables_also_after_a_move(cluster, tmp_path):
    moved = cluster.rename(tmp_path / "it's $HOME")
    assert init(moved) == 0
    script = '. "$1"; cat "$CONSUL_CACERT"; printenv CONSUL_HTTP_ADDR'
    output = subprocess.check_output(["sh", "-ec", script, "sh", moved / "operator.env"], text=True)
    assert output == (moved / "ca.pem").read_text() + "https://10.0.0.1:8501\n"


@pytest.mark.parametrize(
    ("address", "subject"),
    [
        ("10.0.0.1", x509.IPAddress(ip_address("10.0.0.1"))),
        ("[FD00::1]", x509.IPAddress(ip_address("fd00::1"))),
        ("::ffff:10.0.0.1", x509.IPAddress(ip_address("10.0.0.1"))),
        ("localhost", x509.DNSName("localhost")),
        ("S1.example.com.", x509.DNSName("s1.example.com")),
    ],
)
def test_a_strict_client_accepts_the_certificate_for_the_address(tmp_path, address, subject):
    assert init(tmp_path, "-server", f"s1={address}") == 0
    behind = datetime.now(UTC) - timedelta(minutes=30)
    policy = PolicyBuilder().store(Store([certificate(tmp_path / "ca.pem")])).time(behind)
    for name in (subject, x509.DNSName("server.dc1.consul")):
        policy.build_server_verifier(name).verify(certificate(tmp_path / "s1/tls/cert.pem"), [])


BAD_ADDRESSES = (
    *("", "10.0.0", "10.0.0.256", "010.0.0.9", "10.0.0.9:8301", "10.0.0.0/8", "0.0.0.0", "::"),
    *("224.0.0.1", "fe80::1", "http://a", "a b", 'a"b', "a\n", "\u212a.example", "{{ a }}"),
    *("server.dc1.consul", "10.0.0.1", "127.0.0.2", "fd00::1"),
)
BAD_HOSTS = [
    *(("-client", f"new={address}") for address in BAD_ADDRESSES),
    *(("-client", f"{name}=10.0.0.9") for name in ("s1", "S1", "", "..", "a/b", "a.b", "x" * 64)),
    ("-client", "new"),
    ("-client", "New=10.0.0.9"),
    ("-remove", "unknown"),
    ("-remove", "app", "-finish"),
    ("-recreate-tokens",),
    ("-client", "new=10.0.0.8", "-server", "new=10.0.0.9"),
    ("-client", "new=10.0.0.9", "-client", "new=10.0.0.9"),
    ("-client", "new=10.0.0.9", "-datacenter", "a.b"),
    ("-client", "new=10.0.0.9", "-finish"),
    ("-client", "new=10.0.0.9", "surplus"),
]


@pytest.mark.parametrize("words", BAD_HOSTS, ids=" ".join)
def test_a_bad_host_is_refused_and_nothing_is_written(cluster, tmp_path, capsys, words):
    before = contents(tmp_path)
    assert init(tmp_path / "new", *HOSTS, *words) == init(cluster, *words) == 1
    assert "Traceback" not in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_a_datacenter_needs_a_server(cluster, tmp_path):
    before = contents(tmp_path)
    assert init(tmp_path / "new") == init(tmp_path / "new", "-client", "a=10.0.0.9") == 1
    assert init(cluster, "-datacenter", "dc2", "-client", "a=10.0.0.9") == 1
    assert init("-finish", tmp_path / "new") == 1
    assert contents(tmp_path) == before


@pytest.mark.parametrize("path", ["other", "other/notes", "other/init.json", "my cluster/new/a"])
def test_a_folder_that_init_did_not_write_is_refused(cluster, tmp_path, capsys, path):
    (tmp_path / path).parent.mkdir(exist_ok=True)
    (tmp_path / path).write_text("{}")
    before, directory = contents(tmp_path), tmp_path / path.partition("/")[0]
    assert init(directory, "-server", "new=10.0.0.9") == 1
    assert str(directory) in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_two_runs_exclude_each_other(cluster):
    descriptor = os.open(cluster, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    assert init(cluster, "-client", "new=10.0.0.9") == 1
    os.close(descriptor)
    assert init(cluster, "-client", "new=10.0.0.9") == 0


def test_the_same_command_changes_nothing_and_completes_a_folder(cluster):
    before = contents(cluster)
    (cluster / "app/secrets.hcl").unlink()
    assert init(cluster, *HOSTS) == 0
    assert contents(cluster) == before


def test_added_servers_reach_every_file_that_was_not_edited_or_moved(cluster, capsys):
    for path in ("s1/agent.hcl", "s2/cluster.hcl", "operator.env"):
        with (cluster / path).open("a") as file:
            file.write("# mine\n")
    shutil.rmtree(cluster / "s3")
    before = contents(cluster)
    assert init(cluster, "-server", "s4=10.0.0.5", "-server", "s5=10.0.0.6") == 0
    assert changed(before, cluster) == {"init.json", "s1/cluster.hcl", "app/cluster.hcl"}
    assert "s2/cluster.hcl" in capsys.readouterr().out
    assert not (cluster / "s3").exists()
    old, new = config_of(cluster / "s1"), config_of(cluster / "s5")
    assert (old.bootstrap_expect, len(old.retry_join)) == (5, 5)
    assert (new.bootstrap_expect, new.retry_join, new.encrypt) == (5, old.retry_join, old.encrypt)


def test_a_second_datacenter_is_a_secondary_of_the_first(cluster):
    before = contents(cluster)
    assert init(cluster, "-datacenter=DC2", "-server=t1=10.1.0.1", "-client=d1=10.1.0.2") == 0
    assert changed(before, cluster) == {"init.json"}
    server, client = config_of(cluster / "t1"), config_of(cluster / "d1")
    assert (server.datacenter, server.primary_datacenter) == ("dc2", "dc1")
    assert server.retry_join_wan == config_of(cluster / "s1").retry_join
    assert client.retry_join == ("10.1.0.1",)
    assert server.acl.tokens.replication
    assert server.acl.tokens.initial_management == client.acl.tokens.replication == ""


def test_renewal_replaces_only_our_certificates_and_keeps_their_keys(cluster):
    trustme.CA().issue_cert("s3").cert_chain_pems[0].write_to_path(cluster / "s3/tls/cert.pem")
    before = contents(cluster)
    assert init(cluster, "-renew") == 0
    assert changed(before, cluster) == {f"{name}/tls/cert.pem" for name in ("s1", "s2", "app")}
    assert run(["validate", str(cluster / "app")]) == 0


@pytest.mark.parametrize(("days", "renewed"), [(270, 0), (280, 4), (400, 4)])
def test_any_run_renews_the_certificates_that_are_due(cluster, days, renewed):
    directory, now = Directory(cluster), datetime.now(UTC) + timedelta(days=days)
    planned = plan(
        directory.inventory(),
        directory=cluster,
        read=directory.read,
        named=(),
        renew=False,
        now=now,
    )
    assert [file.path.endswith("/cert.pem") for file in planned.files] == [True] * renewed


def test_a_missing_ca_key_is_never_replaced(cluster):
    (cluster / "ca-key.pem").unlink()
    before = contents(cluster)
    assert init(cluster) == 0
    assert init(cluster, "-client", "new=10.0.0.9") == init(cluster, "-renew") == 1
    assert contents(cluster) == before


def test_a_host_that_was_deleted_by_hand_can_be_added_with_another_address(cluster):
    stored = json.loads((cluster / "init.json").read_text())
    stored["hosts"] = [host for host in stored["hosts"] if host["name"] != "s3"]
    stored["finished"]["hosts"] = ["s1", "s3"]
    (cluster / "init.json").write_text(json.dumps(stored))
    shutil.rmtree(cluster / "s3")
    assert init(cluster, "-server", "s3=10.0.0.9") == 0
    assert config_of(cluster / "app").retry_join == ("10.0.0.1", "10.0.0.2", "10.0.0.9")
    assert Directory(cluster).inventory().finished.hosts == ("s1",)


def test_the_new_folder_of_a_corrected_host_is_not_to_be_deleted(cluster, capsys):
    shutil.rmtree(cluster / "s3")
    assert init(cluster, "-remove=s3", "-remove=app", "-server=s3=10.0.0.9") == 0
    steps = capsys.readouterr().out.rpartition("Next:")[2]
    assert (str(cluster / "app") in steps, str(cluster / "s3") in steps) == (True, False)


def test_a_removed_host_keeps_its_folder_and_its_tokens_are_to_be_deleted(cluster):
    s1, before = Directory(cluster).inventory().hosts[0], contents(cluster)
    assert init(cluster, "-remove=s1", "-remove=s2", "-remove=s3") == 1
    assert init(cluster, "-remove", "S1") == 0
    assert not any(path.startswith("s1") for path in changed(before, cluster))
    assert config_of(cluster / "s2").bootstrap_expect == 2
    assert "10.0.0.2" in (cluster / "operator.env").read_text()
    assert set(Directory(cluster).inventory().removed) == {s1.agent.accessor, s1.dns.accessor}


def test_the_replication_token_goes_with_the_last_host_of_its_datacenter(cluster):
    assert init(cluster, "-datacenter=dc2", "-server=t1=10.1.0.1") == 0
    token = Directory(cluster).inventory().replication["dc2"]
    assert init(cluster, "-remove=t1") == 0
    after = Directory(cluster).inventory()
    assert (after.replication, token.accessor in after.removed) == ({}, True)


def test_missing_files_and_an_old_gossip_key_are_named(cluster, capsys):
    (cluster / "s1/tls/key.pem").unlink()
    shutil.rmtree(cluster / "s3")
    secrets = cluster / "s2/secrets.hcl"
    secrets.write_text(secrets.read_text().replace(config_of(cluster / "s2").encrypt, "old"))
    capsys.readouterr()
    assert init(cluster) == 0
    first, second = (it for it in capsys.readouterr().out.splitlines() if "Warning" in it)
    assert ("tls/key.pem" in first, "s2/secrets.hcl" in second) == (True, True)


def test_an_empty_directory_that_others_can_write_becomes_private(tmp_path):
    tmp_path.chmod(0o777)
    assert init(tmp_path, *HOSTS) == 0
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o700


def test_the_agents_of_one_machine_have_their_own_sidecar_ports(tmp_path):
    assert init(tmp_path, "-server=s=127.0.0.1", "-client=a=127.0.0.2", "-client=b=127.0.0.3") == 0
    assert init(tmp_path, "-remove=a", "-client=c=127.0.1.3", "-client=d=127.0.1.1") == 0
    ranges = [config_of(tmp_path / name).ports for name in "sbcd"]
    ports = [port for it in ranges for port in range(it.sidecar_min_port, it.sidecar_max_port + 1)]
    assert len(set(ports)) == len(ports) == 4 * 256


def test_a_lone_server_is_blamed_only_if_another_one_runs(cluster):
    inventory = Directory(cluster).inventory()
    s1, s2, s3, _ = inventory.hosts
    alone, down = Problem(Cause.NOT_JOINED, "alone"), Unreachable("connection refused")
    waiting = "\n".join(explain(inventory, {s1: alone, s2: down, s3: down}))
    assert ("Missing: s2, s3" in waiting, Cause.NOT_JOINED.value in waiting) == (True, False)
    assert f"s1, s2: {Cause.NOT_JOINED.value}" in explain(
        inventory, {s1: alone, s2: alone, s3: down}
    )


@pytest.mark.parametrize(
    ("subject", "reason", "concerned"),
    [
        ("old, new", "", {"new"}),
        ("old", "", set()),
        ("a, b, c and 2 more", "", {"new", "newer"}),
        ("", "new: it has not reported", {"new"}),
        ("", "old: it is down", set()),
        ("", "there is no leader", {"new", "newer"}),
    ],
)
def test_a_fault_that_the_doctor_sees_holds_back_the_agents_it_may_concern(
    subject, reason, concerned
):
    findings = (Finding("error", subject, "cause", "fix"),) if subject else ()
    check = Check(
        "dns-not-answering", "", "", "error" if subject else "skipped", findings, 0, reason
    )
    assert [names for names, _ in faults(Diagnosis((check,)), {"new", "newer"})] == [concerned]


def test_removing_a_host_warns_of_a_token_that_was_replaced_by_hand(cluster, capsys):
    secret = Directory(cluster).inventory().hosts[-1].dns.secret
    path = cluster / "app/secrets.hcl"
    path.write_text(path.read_text().replace(secret, "replacement"))
    (cluster / "s3/secrets.hcl").write_text("acl {")
    capsys.readouterr()
    assert init(cluster, "-remove", "app", "-remove", "s3", "-remove", "s2") == 0
    output = capsys.readouterr().out
    assert ("app/secrets.hcl" in output, output.count("secrets.hcl")) == (True, 1)


def test_a_promoted_datacenter_gives_up_its_replication_token(cluster):
    assert init(cluster, "-datacenter", "dc2", "-server", "t1=10.1.0.1") == 0
    path = cluster / "init.json"
    stored = json.loads(path.read_text())
    path.write_text(json.dumps({**stored, "primary": "dc2"}))
    assert init(cluster, *(f"-remove={name}" for name in ("s1", "s2", "s3", "app"))) == 0
    inventory = Directory(cluster).inventory()
    assert not inventory.replication
    assert stored["replication"]["dc2"]["accessor"] in inventory.removed


def test_the_ca_certifies_later_hosts_by_name_only_in_the_domain_of_the_first(tmp_path):
    assert init(tmp_path, "-server", "s1=s1.corp.example") == 0
    assert init(tmp_path, "-server", "s2=s2.corp.example") == 0
    assert "CONSUL_TLS_SERVER_NAME" not in (tmp_path / "operator.env").read_text()
    assert init(tmp_path, "-server", "s3=mail.example") == 0
    assert "CONSUL_TLS_SERVER_NAME=server.dc1.consul" in (tmp_path / "operator.env").read_text()
    ca = certificate(tmp_path / "ca.pem")
    permitted = ca.extensions.get_extension_for_class(x509.NameConstraints).value.permitted_subtrees
    assert {each.value for each in permitted} == {"consul", "localhost", "corp.example"}
    for host, name in (("s2", "s2.corp.example"), ("s3", "server.dc1.consul")):
        verifier = PolicyBuilder().store(Store([ca])).build_server_verifier(x509.DNSName(name))
        assert verifier.verify(certificate(tmp_path / host / "tls/cert.pem"), [])
