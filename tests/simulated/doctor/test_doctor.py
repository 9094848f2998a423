"""``/v1/lictor/doctor`` finds each planted fault by its code, and nothing in a healthy cluster."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from support import doctor_faults
from support.doctor_findings import SAFE, findings, finds, intend, put
from support.proxy_reports import received, sent
from support.shells import words_of
from support.simulated_acl import READER, WRITER, with_tokens
from support.simulated_cluster import simulated

from lictor.connect.traffic.telemetry import denied_watches
from lictor.registry.cluster import tags
from lictor.registry.doctor.checks import CHECKS
from lictor.runtime.conditions import PENDING_RESTART

DAY = 86_400


async def register(cluster, name, *upstreams, status="passing"):
    node = {"Node": "apps", "Address": "10.9.0.1"}
    check = {"CheckID": name, "Name": "ping", "ServiceID": name, "Status": status}
    await put(cluster, "catalog/register", node | {"Service": {"Service": name}, "Check": check})
    declared = [
        {"DestinationName": each, "LocalBindPort": 9000 + at} for at, each in enumerate(upstreams)
    ]
    proxy = {"DestinationServiceName": name, "Upstreams": declared}
    sidecar = {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}
    await put(cluster, "catalog/register", node | {"Service": sidecar})


async def report(cluster, **fields):
    proxy = {"ProxyID": "web-proxy", "Service": "web", "DataPlane": "envoy"}
    await put(cluster, "lictor/proxies", proxy | fields)


@simulated(1, **SAFE)
async def test_faults_of_services_and_proxies(cluster, world):
    await register(cluster, "api")
    await register(cluster, "web", "api")
    await report(cluster)
    await finds(cluster)

    await register(cluster, "api", status="critical")
    (found,) = await finds(cluster, "service-no-healthy-instance")
    assert (found["Subject"], found["Severity"]) == ("api", "error")
    await register(cluster, "api")

    await intend(cluster, "*", "*", "deny")
    (found,) = await finds(cluster, "upstream-denied")
    assert found["Subject"] == "web => api"
    await intend(cluster, "web", "api", "deny")
    assert "web => api (deny" in (await finds(cluster, "upstream-denied"))[0]["Cause"]
    await intend(cluster, "web", "api", "allow")
    await intend(cluster, "*", "*", "allow")

    await register(cluster, "web", "api", "alias")
    await finds(cluster, "upstream-not-found")
    redirect = {"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "api"}}
    await put(cluster, "config", redirect)
    await finds(cluster)

    await report(cluster, Unsupported=["EnvoyExtensions"], DataPlane="builtin")
    await finds(cluster, "proxy-unsupported-setting")
    await report(cluster, Unsupported=["a"], DataPlane="builtin", Version="1.0 (node proxy)")
    assert "node proxy" in (await finds(cluster, "proxy-unsupported-setting"))[0]["Subject"]
    await report(cluster, Rejected=["listener public: bad address"])
    await finds(cluster, "proxy-rejected-config")
    await report(cluster, Ejected=["api at 10.0.0.5:21000"])
    assert "10.0.0.5:21000" in (await finds(cluster, "instance-ejected"))[0]["Subject"]
    await report(cluster, Rejected=denied_watches({"/v1/discovery-chain/api": "Permission denied"}))
    await finds(cluster, "proxy-token-denied")
    await report(cluster, CertificateExpiry=int(world.host("s0").runtime.clock.wall()) + 60)
    await finds(cluster, "proxy-certificate-expiring")
    await report(cluster, Stopped=True)
    await finds(cluster)


@simulated(1, **SAFE)
async def test_an_instance_that_a_proxy_cannot_reach_counts_while_it_is_registered(cluster):
    await register(cluster, "api")
    await report(cluster, Unreached=[{"Address": "10.9.0.1", "Port": 21000, "Error": "timed out"}])
    (found,) = await finds(cluster, "instance-unreachable")
    assert (found["Subject"], "timed out" in found["Cause"]) == ("apps/api-proxy", True)
    await put(cluster, "catalog/deregister", {"Node": "apps"})
    assert not await findings(cluster)


@simulated(1, **SAFE)
async def test_a_service_without_a_healthy_instance_has_its_cause(cluster):
    await put(cluster, "agent/service/register", {"Name": "db", "Check": {"TTL": "1h"}})
    await finds(cluster, "service-no-healthy-instance")
    await put(cluster, "agent/check/fail/service:db?note=refused", b"")
    await asyncio.sleep(3)
    (found,) = await finds(cluster, "service-no-healthy-instance")
    assert (found["Severity"], "s0: refused" in found["Cause"]) == ("error", True)

    await put(cluster, "agent/service/maintenance/db?enable=true&reason=vacuum", b"")
    await asyncio.sleep(3)
    (found,) = await finds(cluster, "service-no-healthy-instance")
    assert found["Severity"] == "warning"
    assert all(word in found["Cause"] for word in ("maintenance", "vacuum"))


@simulated(1, **SAFE)
async def test_faults_that_only_the_traffic_shows(cluster):
    async def count(protocol, caller, callee):
        await asyncio.sleep(70)
        edge = {"Source": "web", "Destination": "api", "Protocol": protocol, "Requests": 20}
        ends = [caller | {"Direction": "outbound"}, callee | {"Direction": "inbound"}]
        await report(cluster, Edges=[edge | each for each in ends])

    await count("http", {"Failures": 20}, {})
    assert (await finds(cluster, "traffic-failing"))[0]["Subject"] == "web => api"
    await count("tcp", {}, {"Failures": 20})
    await finds(cluster, "traffic-failing")
    await intend(cluster, "web", "api", "deny")
    await count("http", {"Failures": 5}, {"Denied": 10})
    assert not await findings(cluster)

    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    sources = [{"Name": "web", "Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/v2"}}]}]
    await put(cluster, "config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    assert (await finds(cluster, "traffic-denied"))[0]["Severity"] == "warning"
    await count("http", {}, {"Denied": 20})
    assert (await finds(cluster, "traffic-denied"))[0]["Severity"] == "error"

    await count("http", {"Failures": 20, "Observed": {"tls": 20}}, {})
    (found,) = await finds(cluster, "protocol-mismatch")
    assert (found["Severity"], "set-protocol api tcp" in found["Fix"]) == ("error", True)


@simulated(1, **SAFE)
async def test_failing_calls_begin_with_the_upstream_that_has_no_instance(cluster):
    await register(cluster, "web", "store")
    for source, destination in (("front", "web"), ("web", "store")):
        await put(cluster, "lictor/proxies", sent(source, destination, 20, Failures=20))
    first, second = await finds(cluster, "traffic-failing", "upstream-not-found")
    assert (first["Subject"], second["Subject"]) == ("web => store", "front => web")
    assert "store has no instance" in first["Cause"]
    assert first["Fix"].startswith("Start store")


@pytest.mark.parametrize(
    ("path", "body", "command"),
    [
        ("agent/service/maintenance/api?enable=true&reason=vacuum", b"", "-service=api"),
        (
            "lictor/maintenance",
            {"ServiceName": "api", "Reason": "vacuum", "Force": True},
            "name=api",
        ),
        ("lictor/maintenance", {"Node": "s0", "Reason": "vacuum", "Force": True}, "-node=s0"),
    ],
)
@simulated(1, **SAFE)
async def test_failing_calls_name_a_maintenance(cluster, path, body, command):
    await put(cluster, "agent/service/register", {"Name": "api"})
    await asyncio.sleep(3)
    await put(cluster, path, body)
    await asyncio.sleep(3)
    await put(cluster, "lictor/proxies", sent("web", "api", 20, Failures=20))
    (found,) = (await findings(cluster))["traffic-failing"]
    assert all(word in found["Cause"] for word in ("maintenance", "vacuum"))
    assert command in found["Fix"]


@pytest.mark.parametrize(("failures", "severity"), [(20, "error"), (5, "warning")])
@simulated(1, **SAFE)
async def test_failing_calls_name_an_injected_fault(cluster, failures, severity):
    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    route = {"Match": {"HTTP": {"PathPrefix": "/slow"}}}
    route["Destination"] = {"Fault": {"Abort": {"Status": 500}}}
    await put(cluster, "config", {"Kind": "service-router", "Name": "api", "Routes": [route]})
    assert not await findings(cluster)
    await put(cluster, "lictor/proxies", sent("web", "api", 20, Failures=failures))
    (found,) = await finds(cluster, "traffic-failing")
    assert found["Severity"] == severity
    assert all(word in found["Cause"] for word in ("service-router/api", "Fault", "/slow"))


@simulated(1, **SAFE)
async def test_failing_calls_name_a_denied_call_of_their_destination(cluster):
    await intend(cluster, "web", "store", "deny")
    await put(cluster, "lictor/proxies", sent("front", "web", 20, Failures=20))
    await put(cluster, "lictor/proxies", received("web", "store", 20, Denied=20))
    (found,) = await finds(cluster, "traffic-failing")
    assert found["Subject"] == "front => web"
    assert "intention explain web store" in found["Fix"]


@simulated(1, **SAFE, default_intention_policy="deny")
async def test_advice_has_each_name_as_one_word(cluster):
    names = ["db$(touch${IFS}MARK)", "order service", "a`id`b", "-deny"]
    await register(cluster, "shop", *names)
    found = (await findings(cluster))["upstream-denied"]
    commands = words_of(each["Fix"].split("`")[1] for each in found)
    start = ["lictor", "intention", "create", "-replace"]
    expected = [[*start, "shop", name] for name in names[:-1]] + [[*start, "--", "shop", "-deny"]]
    assert sorted(commands) == sorted(expected)


@simulated(1, **SAFE, default_intention_policy="deny")
async def test_a_dead_end_comes_before_the_denial_at_its_end(cluster):
    await register(cluster, "api")
    await register(cluster, "web", "api")
    await intend(cluster, "web", "api", "allow")
    redirect = {"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "orders"}}
    await put(cluster, "config", redirect)
    found = await findings(cluster)
    assert list(found) == ["upstream-dead-end", "upstream-denied"]
    assert [each["Target"] for each in found["upstream-denied"]] == ["orders"]


@simulated(3, **SAFE, **{"autopilot.max_trailing_logs": 10})
async def test_faults_of_servers(cluster, world):
    await finds(cluster)
    leader, follower = await cluster.leader(), await cluster.follower()
    disk = world.host(follower).disk

    usual, disk.delay = disk.delay, (20.0, 20.0)
    await asyncio.gather(*(cluster.put(leader, f"k{number}") for number in range(30)))
    (found,) = await finds(cluster, "server-lagging", "raft-quorum-margin", at=leader)
    assert found["Subject"] == follower
    disk.delay = usual
    await finds(cluster, at=leader)

    capacity = disk.capacity
    disk.fill()
    await cluster.put(leader, "k")
    await finds(cluster, "server-storage-fault", "raft-quorum-margin", at=leader)
    disk.capacity = capacity
    await finds(cluster, at=leader)

    cluster.crash(follower)
    (found,) = await finds(cluster, "server-unreachable", "raft-quorum-margin", at=leader)
    assert found["Subject"] == follower
    cluster.crash(await cluster.follower())
    await finds(cluster, "raft-no-leader", at=leader)


@pytest.mark.parametrize(("size", "code"), [(2, "raft-quorum-margin"), (4, "raft-even-voters")])
@simulated()
async def test_an_even_number_of_voters(cluster, size, code):
    await cluster.form(size, **SAFE)
    assert (await finds(cluster, code))[0]["Severity"] == "warning"


@simulated(2, **SAFE)
async def test_a_third_server_without_a_vote_is_named(cluster):
    await cluster.start("new", read_replica=True, bootstrap_expect=None, **SAFE)
    await asyncio.sleep(5)
    assert ": new." in (await finds(cluster, "raft-quorum-margin"))[0]["Fix"]


@simulated(1, **SAFE)
async def test_faults_of_client_agents(cluster):
    await cluster.start_client("old", version="1.20.0")
    assert "1.20.0 on old" in (await finds(cluster, "version-skew"))[0]["Cause"]
    cluster.crash("old")
    assert (await finds(cluster, "member-failed"))[0]["Subject"] == "old"
    found = {it["Code"]: it for it in (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]}
    for code in (*CHECKS["agents"].keys() - {"member-failed"}, "agent-certificate-expiring"):
        assert (found[code]["Status"], "old: " in found[code]["Reason"]) == ("skipped", True)


@simulated(1, **SAFE)
async def test_agents_behind_the_newest_release_are_named(cluster, monkeypatch):
    monkeypatch.setattr(tags, "__version__", "0.100.0")
    await cluster.start_client("new")
    monkeypatch.setattr(tags, "FORMAT_VERSION", 10)
    await cluster.start_client("old")
    assert [it["Subject"] for it in await finds(cluster, "version-skew")] == ["old", "s0"]
    nodes = (await cluster.get("s0", "/v1/lictor/releases"))["Nodes"]
    assert (nodes["old"], nodes["new"]) == ("0.5.0 or earlier", "0.100.0")


@simulated(1, **SAFE)
async def test_a_pending_restart_is_named(cluster):
    await cluster.start_client("c")
    cluster.agents["c"].host.reporter.conditions.note(PENDING_RESTART, {}, is_error=False)
    assert (await finds(cluster, "restart-pending"))[0]["Subject"] == "c"


@simulated(3, **SAFE)
async def test_a_server_of_an_older_format_is_version_skew(cluster, monkeypatch):
    cluster.crash("s2")
    monkeypatch.setattr(tags, "FORMAT_VERSION", 13)
    await cluster.start("s2")
    assert (await finds(cluster, "version-skew"))[0]["Subject"] == "s2"


@pytest.mark.parametrize(
    ("flags", "codes"),
    [
        ({"encrypt": None}, ["server-port-open"]),
        ({"encrypt_verify_incoming": False}, ["server-port-open"]),
        ({"http_config.allow_write_http_from": None}, ["http-api-open"]),
        (
            {"connect.ca_config": {"root_cert_ttl": "600h", "intermediate_cert_ttl": "300h"}},
            ["ca-root-expiring"],
        ),
        ({"connect.ca_config": {"private_key": "none"}}, ["ca-not-initialized"]),
    ],
)
@simulated()
async def test_a_servers_configuration_is_diagnosed_through_a_client_agent(cluster, flags, codes):
    await cluster.form(1, **SAFE | flags)
    await cluster.start_client()
    assert await finds(cluster, *codes, at="c")


@pytest.mark.parametrize(
    ("days", "code", "severity"),
    [
        (5, "agent-certificate-expiring", "warning"),
        (-1, "agent-certificate-expiring", "error"),
        (101, "certificate-not-yet-valid", "error"),
    ],
)
@simulated(1, **SAFE)
async def test_an_agent_certificate_at_either_end_of_its_validity(
    cluster, world, tmp_path, days, code, severity
):
    host = world.host("c")
    end = datetime.fromtimestamp(host.runtime.clock.wall() + days * DAY, UTC)
    issued = trustme.CA().issue_cert("c", not_before=end - timedelta(days=100), not_after=end)
    files = {"cert_file": issued.cert_chain_pems[0], "key_file": issued.private_key_pem}
    for name, pem in files.items():
        pem.write_to_path(tmp_path / name)
        host.disk.write_atomic(Path(tmp_path / name), pem.bytes())
    await cluster.start_client(**{f"tls.https.{n}": str(tmp_path / n) for n in files})
    (found,) = await finds(cluster, code, at="c")
    assert found["Severity"] == severity


def install(world, name, directory, **contents):
    """Write files for the agent ``name``, and return them as its HTTPS settings."""
    for setting, pem in contents.items():
        (directory / setting).write_bytes(pem)
        world.host(name).disk.write_atomic(directory / setting, pem)
    return {f"tls.https.{setting}": str(directory / setting) for setting in contents}


def identity(world, days):
    end = datetime.fromtimestamp(world.host("s0").runtime.clock.wall() + days * DAY, UTC)
    issued = trustme.CA().issue_cert("c", not_before=end - timedelta(days=400), not_after=end)
    pems = issued.cert_chain_pems[0], issued.private_key_pem
    return {"cert_file": pems[0].bytes(), "key_file": pems[1].bytes()}


@pytest.mark.parametrize("name", ["s0", "c"])
@simulated(1, **SAFE)
async def test_a_certificate_counts_until_its_replacement_is_loaded(cluster, world, tmp_path, name):
    settings = install(world, name, tmp_path, **identity(world, days=5))
    if name == "s0":
        cluster.crash(name)
    await (cluster.start if name == "s0" else cluster.start_client)(name, **settings)
    install(world, name, tmp_path, **identity(world, days=300))
    await asyncio.sleep(40)
    (found,) = await finds(cluster, "agent-certificate-expiring")
    assert found["Subject"].startswith(f"{name}: {tmp_path}/cert_file")
    await cluster.call(name, "PUT", "/v1/agent/reload")
    await finds(cluster)


@simulated(1, **SAFE)
async def test_a_ca_file_expires_with_the_ca_that_the_agent_needs(cluster, world, tmp_path):
    def authority(name, days):
        key, now = ec.generate_private_key(ec.SECP256R1()), world.host("s0").runtime.clock.wall()
        subject = x509.Name.from_rfc4514_string(f"CN={name}")
        start, end = (datetime.fromtimestamp(now + it * DAY, UTC) for it in (-1, days))
        made = x509.CertificateBuilder(subject, subject, key.public_key(), 1, start, end)
        made = made.add_extension(x509.SubjectKeyIdentifier(name.encode()), critical=False)
        made = made.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        pem = made.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        issued = trustme.CA.from_pem(pem, secret).issue_cert("c")
        pems = issued.cert_chain_pems[0], issued.private_key_pem
        return pem, {"cert_file": pems[0].bytes(), "key_file": pems[1].bytes()}

    (old, of_old), (new, of_new) = authority("old", days=5), authority("new", days=300)
    await cluster.start_client(**install(world, "c", tmp_path, ca_file=old + new, **of_old))
    (found,) = await finds(cluster, "agent-certificate-expiring")
    assert found["Subject"] == f"c: {tmp_path}/ca_file"
    install(world, "c", tmp_path, **of_new)
    await cluster.call("c", "PUT", "/v1/agent/reload")
    await finds(cluster)


@simulated(1, **SAFE)
async def test_a_leaf_from_a_leader_whose_clock_is_ahead(cluster, world):
    await cluster.start_client()
    await finds(cluster, at="c")
    world.host("s0").clock.wall_error = 7200
    await cluster.get("c", "/v1/agent/connect/ca/leaf/web")
    (found,) = await finds(cluster, "certificate-not-yet-valid", "clock-offset", at="c")
    assert (found["Subject"], found["Severity"]) == ("c: leaf of web", "error")
    proxy = {"ProxyID": "web-proxy", "Service": "web", "DataPlane": "builtin"}
    await cluster.start_client("other")
    await cluster.request("c", "PUT", "/v1/lictor/proxies", proxy)
    (found,) = await finds(cluster, "certificate-not-yet-valid", "clock-offset", at="other")
    assert found["Subject"] == "c/web-proxy"
    world.host("s0").clock.wall_error = 0
    await asyncio.sleep(6)
    await cluster.request("c", "PUT", "/v1/lictor/proxies", proxy)
    assert not await findings(cluster, "c")

    world.host("c").clock.wall_error = -DAY
    subjects = [it["Subject"] for it in (await findings(cluster, "c"))["certificate-not-yet-valid"]]
    assert subjects == ["c: leaf of web", "Consul CA Root Cert"]


@simulated(3, **SAFE)
async def test_a_log_that_was_set_aside_is_reported_until_it_is_deleted(cluster, world):
    disk, path = world.host("s2").disk, Path("/data/raft/diverged-1")
    disk.write_atomic(path, b"")
    assert (await finds(cluster, "server-log-diverged"))[0]["Subject"] == "s2"
    disk.remove(path)
    await finds(cluster)


@simulated(1, **SAFE)
async def test_an_agent_of_another_cluster_is_reported_for_a_while(cluster, world):
    await cluster.start("other", bootstrap_expect=1, retry_join=None)
    await cluster.request("other", "PUT", f"/v1/agent/join/{world.host('s0').address}")
    assert "other" in (await finds(cluster, "foreign-cluster"))[0]["Cause"]
    cluster.crash("other")
    await asyncio.sleep(15 * 60)
    await finds(cluster)


def test_every_finding_code_has_a_test_fault():
    source = "".join(path.read_text() for path in Path(__file__).parent.glob("test_doctor*.py"))
    source += Path(doctor_faults.__file__).read_text()
    assert [code for group in CHECKS.values() for code in group if f'"{code}"' not in source] == []


@with_tokens(1)
async def test_a_token_learns_only_what_it_may_read(cluster):
    check = {"Name": "secret", "TTL": "1h"}
    service = {"Name": "hidden", "Check": check}
    await cluster.request("c", "PUT", "/v1/agent/service/register", service, token=WRITER)
    await asyncio.sleep(2)

    status, anonymous = await cluster.request("c", "GET", "/v1/lictor/doctor")
    assert status == 200
    found = [check["Code"] for check in json.loads(anonymous)["Checks"] if check["Findings"]]
    assert found == ["token-reads-nothing"]
    assert b"hidden" not in anonymous.replace(b"hidden instances", b"")
    statuses = {
        check["Code"]: check["Status"]
        for check in (await cluster.get("c", "/v1/lictor/doctor", token=READER))["Checks"]
    }
    assert statuses["service-no-healthy-instance"] == "error"
    assert statuses["server-unreachable"] == "skipped"


@simulated(1, **SAFE)
async def test_faults_of_gateways(cluster, world):
    route = {"Parents": [{"Name": "front"}], "Rules": [{"Services": [{"Name": "api"}]}]}
    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    await put(cluster, "config", {"Kind": "http-route", "Name": "shop", **route})
    assert "GatewayNotFound" in (await finds(cluster, "gateway-entry-invalid"))[0]["Cause"]
    listeners = [{"Name": "a", "Port": 80, "Protocol": "http"}]
    await put(cluster, "config", {"Kind": "api-gateway", "Name": "front", "Listeners": listeners})
    await finds(cluster)

    await intend(cluster, "*", "*", "deny")
    assert (await finds(cluster, "gateway-denied"))[0]["Subject"] == "front => api"
    await intend(cluster, "front", "api", "allow")
    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "tcp"})
    assert (await finds(cluster, "gateway-entry-invalid"))[0]["Subject"] == "http-route/shop"


@simulated(1, **SAFE)
async def test_an_api_gateway_needs_no_intention_for_the_targets_of_a_router(cluster):
    await register(cluster, "api")
    await intend(cluster, "front", "admin", "deny")
    to_admin = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}}
    listener = {"Name": "web", "Port": 8080, "Protocol": "http"}
    route = {"Parents": [{"Name": "front"}], "Rules": [{"Services": [{"Name": "api"}]}]}
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {"Kind": "service-router", "Name": "api", "Routes": [to_admin]},
        {"Kind": "api-gateway", "Name": "front", "Listeners": [listener]},
        {"Kind": "http-route", "Name": "shop", **route},
    ):
        await put(cluster, "config", entry)
    await intend(cluster, "front", "api", "deny")
    (found,) = await finds(cluster, "gateway-denied")
    assert "admin" not in found["Fix"]

    await intend(cluster, "front", "api", "allow")
    await report(cluster, Unsupported=["service-router/api has no effect at an API gateway"])
    assert "http-route" in (await finds(cluster, "proxy-unsupported-setting"))[0]["Fix"]


@simulated(1, **SAFE)
async def test_http_permissions_need_an_http_service(cluster):
    await register(cluster, "api")
    sources = [{"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}]
    await put(cluster, "config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    found, *_ = await finds(cluster, "intention-needs-http")
    assert found["Subject"] == "web => api"
    assert "lictor.port" in found["Fix"]
    await put(cluster, "config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    await finds(cluster)


@simulated(1, **SAFE, **{"history.max_bytes": 256 << 10})
async def test_the_writer_that_cuts_the_history_short_is_named(cluster):
    await cluster.put("s0", "app/pool")
    await finds(cluster)
    for number in range(40):
        await cluster.put("s0", "tf/state", b"%10000d" % number)
    assert '"tf/state"' in (await finds(cluster, "history-short"))[0]["Cause"]


@simulated(1, **{"limits.state_max_bytes": 1})
async def test_a_state_above_its_quota_is_an_error(cluster):
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    assert [each["Status"] for each in checks if each["Code"] == "state-near-quota"] == ["error"]
