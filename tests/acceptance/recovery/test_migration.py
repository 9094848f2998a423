"""Moving from Consul with real processes: the command line, DNS, and leaves of both CAs."""

import shlex
import socket
import ssl
import subprocess
from contextlib import suppress

import pytest
from dnslib import DNSRecord
from support import processes
from support.consul_snapshots import INDEXES, NODE, SERVICE, archive, entry, intentions, record
from support.markdown import ROOT, blocks
from support.polling import wait_for
from support.processes import MESH

from lictor.connect.ca.certificates import make_key

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.slow,
    pytest.mark.needs_consul,
]


@pytest.fixture
def ours(make_agent):
    agent = make_agent(arguments=[MESH])
    agent.start()
    return agent


@pytest.fixture
def start_consul(tmp_path):
    agents = []

    def start(*arguments):
        name = f"consul-{len(agents)}"
        agents.append(processes.consul(tmp_path / name, name=name, arguments=[MESH, *arguments]))
        agents[-1].start()
        return agents[-1]

    yield start
    for agent in agents:
        agent.kill()


def restore(agent, content, *flags):
    file = agent.directory / "consul.snap"
    file.write_bytes(content)
    words = ["snapshot", "restore", f"-http-addr={agent.address}", *flags, str(file)]
    command = [*processes.lictor_command(), *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def addresses(agent, name):
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(5)
        udp.sendto(DNSRecord.question(name).pack(), (agent.host, agent.ports.dns))
        return [str(each.rdata) for each in DNSRecord.parse(udp.recv(4096)).rr]


def test_a_modern_snapshot_is_refused_and_then_accepted(ours):
    proxy = {**SERVICE["Proxy"], "DestinationServiceName": "db", "Mode": "transparent"}
    sidecar = {**SERVICE, "ID": "p", "Service": "p", "Kind": "connect-proxy", "Proxy": proxy}
    redirect = {"Kind": "service-resolver", "Redirect": {"Peer": "east"}}
    snapshot = archive(
        record(32, {**INDEXES, "Service": {"ServiceName": {"Name": "db"}}, "IP": b"\0\0\0\7"}),
        record(0, {**NODE, "Service": SERVICE}),
        record(0, {**NODE, "Service": sidecar}),
        record(0, {**NODE, "Service": SERVICE, "Address": "10.9.9.9", "PeerName": "east"}),
        intentions("*", "*:deny"),
        *(entry({**redirect, "Name": f"r{number}"}) for number in range(3000)),
    )
    refused, dry = restore(ours, snapshot), restore(ours, snapshot, "-dry-run")
    assert (refused.returncode, dry.returncode, dry.stderr) == (1, 1, refused.stderr)
    assert refused.stderr.count("service-resolver/r") == 3000
    assert addresses(ours, "db.service.consul") == []

    assert restore(ours, snapshot, "-accept-loss").returncode == 0
    assert addresses(ours, "db.service.consul") == ["10.0.0.9"]
    assert addresses(ours, "db.virtual.consul") == ["240.0.0.7"]
    assert ours.get("/v1/connect/intentions/check?source=x&destination=db") == {"Allowed": False}


def test_the_guides_commands_try_an_import_and_then_make_it(ours, start_consul, tmp_path):
    theirs = start_consul()
    theirs.put("/v1/kv/color", "blue")
    ((_, block),) = blocks(ROOT / "docs/guides/snapshot-import.md", "sh")
    block = block.replace("OLD_SERVER:8500", theirs.address).replace(
        "NEW_SERVER:8500", ours.address
    )
    programs = {"consul": [processes.consul_binary()], "lictor": processes.lictor_command()}
    for text, status in ((block, 404), (block.replace(" -dry-run", ""), 200)):
        for program, *words in map(shlex.split, text.splitlines()):
            subprocess.run([*programs[program], *words], cwd=tmp_path, check=True, timeout=60)
        assert ours.request("GET", "/v1/kv/color").status == status


def identity(agent, service):
    """A leaf of ``agent``, and the roots that it trusts now."""
    leaf = agent.get(f"/v1/agent/connect/ca/leaf/{service}")
    file = agent.directory / f"{service}.pem"
    file.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    return file, "".join(root["RootCert"] for root in agent.get("/v1/connect/ca/roots")["Roots"])


def handshake(client, server):
    """Mutual TLS between two identities; raises ``SSLError`` if one rejects the other."""
    pipes, ends = (ssl.MemoryBIO(), ssl.MemoryBIO()), []
    for is_server, (file, roots) in enumerate((client, server)):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
        context.load_cert_chain(file)
        context.load_verify_locations(cadata=roots)
        ends.append(context.wrap_bio(pipes[is_server], pipes[1 - is_server], bool(is_server)))
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return all(end.getpeercert() for end in ends)


def test_leaves_of_consul_and_lictor_trust_each_other_across_a_rotation(ours, start_consul):
    theirs = start_consul()
    before = identity(theirs, "before")
    config = theirs.get("/v1/connect/ca/configuration")
    config["Config"] |= {"PrivateKey": make_key("rsa", 2048), "PrivateKeyType": "rsa"}
    config["Config"]["PrivateKeyBits"] = 2048
    theirs.put("/v1/connect/ca/configuration", config)
    after, roots = identity(theirs, "after"), theirs.get("/v1/connect/ca/roots")
    assert len(roots["Roots"]) == 2

    done = restore(ours, theirs.request("GET", "/v1/snapshot").body)
    assert (done.returncode, done.stderr) == (0, "")
    kept = ours.get("/v1/connect/ca/roots")
    assert (kept["ActiveRootID"], kept["TrustDomain"]) == (
        roots["ActiveRootID"],
        roots["TrustDomain"],
    )
    new = identity(ours, "new")
    assert handshake(before, new)
    assert handshake(new, after)

    generated = {"PrivateKey": "", "PrivateKeyType": "ec"}
    ours.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": generated})
    wait_for("the new root", lambda: len(ours.get("/v1/agent/connect/ca/roots")["Roots"]) == 3)
    assert handshake(after, identity(ours, "rotated"))


def test_leaves_of_a_migrated_secondary_are_trusted_in_the_primary(ours, start_consul):
    primary = start_consul("-datacenter=dc0", '-hcl=primary_datacenter = "dc0"')
    secondary = start_consul(
        '-hcl=primary_datacenter = "dc0"', f"-retry-join-wan=127.0.0.1:{primary.ports.serf_wan}"
    )
    local = identity(secondary, "local")
    done = restore(ours, secondary.request("GET", "/v1/snapshot").body)
    assert (done.returncode, "CA root key" in done.stderr) == (0, True)
    new = identity(ours, "new")
    assert handshake(local, new)
    assert handshake(new, identity(primary, "remote"))


def test_a_migrated_secondary_follows_its_migrated_primary(make_agent, start_consul):
    def arguments(name, earlier):
        joins = [f"-retry-join-wan=127.0.0.1:{it.ports.serf_wan}" for it in earlier.values()]
        return [f"-datacenter={name}", '-hcl=primary_datacenter = "dc1"', *joins]

    theirs, ours = {}, {}
    for name in ("dc1", "dc2"):
        theirs[name] = start_consul(*arguments(name, theirs))
        ours[name] = make_agent(name, arguments=[MESH, *arguments(name, ours)])
        ours[name].start()
    old = identity(theirs["dc2"], "old")
    for name, agent in ours.items():
        assert restore(agent, theirs[name].request("GET", "/v1/snapshot").body).returncode == 0

    def active(agent):
        roots = agent.get("/v1/connect/ca/roots")["Roots"]
        return next((root["ID"], root["SigningKeyID"]) for root in roots if root["Active"])

    assert active(ours["dc2"]) == active(theirs["dc2"])
    assert handshake(identity(ours["dc2"], "new"), identity(theirs["dc1"], "remote"))
    config = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
    ours["dc1"].put("/v1/connect/ca/configuration", config)
    wait_for("the new root", lambda: active(ours["dc2"])[0] == active(ours["dc1"])[0])
    assert handshake(old, identity(ours["dc2"], "rotated"))
