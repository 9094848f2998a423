"""The real ``consul`` command prints the same for our agent as for a real one."""

from __future__ import annotations

import difflib
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import has_root, wait_for_own_metadata
from support.cli_output import verdict
from support.differential import OWN_NODE
from support.polling import attempts, wait_for
from support.processes import Agent
from support.todays_consul import as_printed_by_1_8

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

MASKS = [
    (re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"), "<id>"),
    (re.compile(r"((?:Create|Modify|Lock)(?:Index)?\"?:? *(?:Index: *)?)\d+"), r"\1<n>"),
    (re.compile(r"127\.0\.0\.1:\d+"), "<address>"),
    (re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?"), "<instant>"),
    (re.compile(r"\w+day, \d\d-\w\w\w-\d\d \d\d:\d\d:\d\d UTC"), "<instant>"),
    (re.compile(r"(to index |Index +)\d+"), r"\1<n>"),
    (re.compile(r"\d+-\d+-\d{13}"), "<snapshot>"),
    (re.compile(r"\b[0-9a-f]{8}\b"), "<short id>"),
]

SERVICE = """
service { name = "rc-web"  id = "rc-web-1"  port = 80  tags = ["v1", "x"]
  meta = { k = "v" }  check { name = "c"  ttl = "1h"  status = "passing" } }
"""
FILES = {
    "web.hcl": SERVICE,
    "db.json": '{"service": {"name": "rc-db", "port": 81}}',
    "keys.json": '[{"key": "rc-i/a", "flags": 3, "value": "eA=="}, {"key": "rc-i/b", "value": ""}]',
    "wrong.hcl": "service { port = 80 }",
    "value": "from a file",
}

STORIES: dict[str, list[str]] = {
    "keys": [
        "kv put rc/a one",
        "kv put rc/a @value",
        "kv get rc/a",
        "kv get -detailed rc/a",
        "kv get -base64 rc/a",
        "kv get rc/none",
        "kv put -flags=42 rc/b two",
        "kv put rc/c",
        "kv get -recurse rc/",
        "kv get -keys rc/",
        "kv get -keys -separator=x rc",
        "kv get -recurse -detailed rc",
        "kv put -cas -modify-index=1 rc/a x",
        "kv put -cas -modify-index=0 rc/d x",
        "kv delete -cas -modify-index=1 rc/a",
        "kv delete rc/d",
        "kv export rc/",
        "kv import @keys.json",
        "kv get -recurse rc-i/",
        "kv import [",
        "kv delete -recurse rc",
        "kv get -recurse rc",
        "kv get -stale rc/a",
        "kv get -datacenter=nowhere rc/a",
        "kv put",
        "kv get",
    ],
    "catalog": [
        "catalog datacenters",
        "catalog nodes",
        "catalog nodes -detailed",
        "catalog nodes -service=consul",
        "catalog nodes -service=none",
        "catalog nodes -near=n1",
        "catalog nodes -near=_agent",
        "catalog nodes -filter=Node==n1",
        "catalog nodes -filter=Bogus==1",
        "catalog nodes -node-meta=a=b",
        "catalog services",
        "catalog services -tags",
        "catalog services -node=n1",
        "catalog services -node-meta=a=b",
    ],
    "services": [
        "services register web.hcl",
        "services register db.json",
        "services register -name=rc-flag -port=7 -tag=a -tag=b -meta=k=v",
        "services register wrong.hcl",
        "services register nosuch.hcl",
        "services register",
        "catalog services -tags",
        "catalog nodes -service=rc-web",
        "maint",
        "maint -enable -service=rc-web-1 -reason=why",
        "maint",
        "maint -disable -service=rc-web-1",
        "maint -enable",
        "maint",
        "maint -disable",
        "maint -enable -service=rc-none",
        "services deregister web.hcl",
        "services deregister -id=rc-db",
        "services deregister -id=rc-flag",
        "services deregister",
    ],
    "members": [
        "members",
        "members -status=alive",
        "members -status=left",
        "members -wan",
        "members -segment=x",
        "force-leave rc-none",
        "force-leave",
        "join 127.0.0.1:1",
        "reload",
        "version",
    ],
    "intentions": [
        "intention create rc-a rc-b",
        "intention create -deny rc-a rc-c",
        "intention create rc-a rc-b",
        "intention create -replace -deny rc-a rc-b",
        "intention create -meta=k=v -deny rc-m *",
        "intention get rc-a rc-b",
        "intention match rc-b",
        "intention match -source rc-a",
        "intention check rc-a rc-b",
        "intention check rc-x rc-y",
        "intention delete rc-a rc-b",
        "intention delete rc-a rc-c",
        "intention delete rc-m *",
        "intention delete rc-a rc-b",
        "intention get rc-a rc-b",
    ],
    "watching": [
        "kv put rc/w one",
        "watch -type=key -key=rc/w",
        "watch -type=keyprefix -prefix=rc/",
        "watch -type=services",
        "watch -type=service -service=rc-none",
        "watch -type=checks -state=critical",
        "watch -type=nodes",
        "watch -type=bogus",
        "watch",
        "kv delete rc/w",
    ],
    "locks": [
        "lock rc/lock echo held",
        "lock -n=2 rc/semaphore echo held",
        "lock -child-exit-code rc/lock false",
        "lock rc/lock",
        "kv get -keys rc/",
    ],
    "tools": [
        "validate web.hcl",
        "monitor -log-level=bogus",
        "acl policy list",
        "acl token list",
        "acl bootstrap",
        "login -method=x",
        "exec",
        "operator raft remove-peer",
    ],
}

STORIES |= {
    "events": [
        "event -name=rc-deploy",
        "event -name=rc-deploy payload",
        "event -name=rc-deploy -node=x -service=y -tag=z payload",
        "event -name=rc-deploy -tag=z",
        "event",
        "watch -type=event -name=rc-none",
    ],
    "keyring": [
        "keyring -list",
        "keyring -install=x",
        "keyring -use=bm9wZQ==",
        "keyring -remove=bm9wZQ==",
        "keyring",
    ],
    "operators": [
        "operator raft list-peers",
        "operator raft list-peers -stale",
        "operator raft remove-peer -address=1.2.3.4:5",
        "operator raft remove-peer -id=nobody",
        "operator autopilot get-config",
        "operator autopilot set-config -cleanup-dead-servers=false",
        "operator autopilot set-config -last-contact-threshold=300ms -max-trailing-logs=300",
        "operator autopilot get-config",
        "operator autopilot set-config -cleanup-dead-servers=true",
    ],
    "snapshots": [
        "kv put rc/kept one",
        "snapshot save rc.snap",
        "kv put rc/kept two",
        "snapshot restore rc.snap",
        "kv get rc/kept",
        "snapshot restore value",
        "snapshot inspect value",
        "kv delete rc/kept",
    ],
    "config entries": [
        "config write defaults.hcl",
        "config read -kind=service-defaults -name=rc-web",
        "config list -kind=service-defaults",
        "config write proxy.hcl",
        "config read -kind=proxy-defaults -name=global",
        "config read -kind=service-defaults -name=rc-none",
        "config delete -kind=service-defaults -name=rc-web",
        "config delete -kind=proxy-defaults -name=global",
        "config list -kind=service-defaults",
        "config list -kind=bogus",
        "config write wrong.hcl",
    ],
    "authority": [
        "connect ca get-config",
        "connect ca set-config -config-file=value",
        "connect ca set-config -config-file=ca.json",
        "connect ca get-config",
    ],
    "routing": [
        "config write http.json",
        "config write resolver.hcl",
        "config write split.hcl",
        "config write router.hcl",
        "config write -cas -modify-index=1 router.hcl",
        "config read -kind service-router -name rc-site",
        "config read -kind service-resolver -name rc-site",
        "config delete -kind service-resolver -name rc-site",
        "config delete -kind service-router -name rc-site",
        "config delete -kind service-splitter -name rc-site",
        "config delete -kind service-resolver -name rc-site",
        "config delete -kind service-defaults -name rc-site",
    ],
    "gateways": [
        "connect expose -service=rc-db -ingress-gateway=rc-in -port=8081",
        "connect expose -service=rc-db -ingress-gateway=rc-in -port=8081 -protocol=http",
        "config read -kind ingress-gateway -name rc-in",
        "intention get rc-in rc-db",
        "config delete -kind ingress-gateway -name rc-in",
        "intention delete rc-in rc-db",
    ],
    "envoy": [
        "services register site.hcl",
        "connect envoy -sidecar-for rc-site -bootstrap",
        "connect envoy -proxy-id rc-site-sidecar-proxy -bootstrap -admin-bind 127.0.0.1:19005",
        "connect envoy -gateway=mesh -register -service rc-mesh -address 127.0.0.1:8555 -bootstrap",
        "connect envoy -sidecar-for rc-none -bootstrap",
        "services deregister site.hcl",
        "services deregister -id=rc-mesh",
    ],
}
FILES |= {
    "ca.json": '{"Provider": "consul", "Config": {"LeafCertTTL": "48h"}}',
    "http.json": '{"Kind": "service-defaults", "Name": "rc-site", "Protocol": "http"}',
    "resolver.hcl": """
        Kind = "service-resolver"  Name = "rc-site"  DefaultSubset = "v1"  ConnectTimeout = "9s"
        Subsets = { "v1" = { Filter = "Service.Meta.v == 1" }  "v2" = { OnlyPassing = true } }
    """,
    "split.hcl": """
        Kind = "service-splitter"  Name = "rc-site"
        Splits = [{ Weight = 90 ServiceSubset = "v1" }, { Weight = 10 ServiceSubset = "v2" }]
    """,
    "router.hcl": """
        Kind = "service-router"  Name = "rc-site"
        Routes = [{ Match { HTTP { PathPrefix = "/a" } } Destination { ServiceSubset = "v2" } }]
    """,
    "site.hcl": """
        service { name = "rc-site" port = 80 connect { sidecar_service { port = 21100
          proxy { upstreams = [{ destination_name = "rc-db" local_bind_port = 9191 }] } } } }
    """,
    "defaults.hcl": 'Kind = "service-defaults" Name = "rc-web" Protocol = "http"',
    "proxy.hcl": 'Kind = "proxy-defaults" Name = "global" Config { local_connect_timeout_ms = 1 }',
}


def masked(text: bytes) -> str:
    text = re.sub(rb"(Reason: ).*\breason\b.*", rb"\1<the default>", text)
    shown = as_printed_by_1_8(text.decode(errors="replace"))
    for pattern, replacement in MASKS:
        shown = pattern.sub(replacement, shown)
    return re.sub(r" +", " ", shown)  # columns are as wide as the addresses in them


def run(agent: Agent, line: str, directory: Path) -> list[str]:
    binary = processes.consul_binary()
    assert binary is not None
    done = subprocess.run(
        [binary, *line.split()],
        cwd=directory,
        env={**os.environ, "CONSUL_HTTP_ADDR": agent.address},
        capture_output=True,
        stdin=subprocess.DEVNULL,
        timeout=30,
        check=False,
    )
    return [
        f"exit {done.returncode}",
        *masked(done.stdout).splitlines(),
        "stderr:",
        *verdict(done.stderr).splitlines(),
    ]


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Agent, Agent]]:
    agents = []
    try:
        for make in (processes.consul, processes.lictor):
            mesh = '-hcl=connect { enabled = true } version = "1.8.7"'
            agent = make(tmp_path_factory.mktemp("agent"), name=OWN_NODE, arguments=[mesh])
            agents.append(agent)
            agent.start()
            wait_for_own_metadata(agent)
            for _ in attempts("a root"):
                if has_root(agent):
                    break
        yield agents[0], agents[1]
    finally:
        for agent in agents:
            agent.kill()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """With one directory for each agent, so that what is saved of one is not read to the other."""
    for side in ("theirs", "ours"):
        (tmp_path / side).mkdir()
        for name, content in FILES.items():
            (tmp_path / side / name).write_text(content)
    return tmp_path


def compare(lines: list[str], both: tuple[Agent, Agent], directory: Path) -> None:
    theirs, ours = both
    found: list[str] = []
    for line in lines:
        expected = run(theirs, line, directory / "theirs")
        got = run(ours, line, directory / "ours")
        if expected != got:
            found.append(f"$ consul {line}")
            found += difflib.unified_diff(expected, got, "theirs", "ours", n=1, lineterm="")
    assert not found, "\n".join(found)


@pytest.mark.parametrize("name", STORIES)
def test_consuls_cli_prints_the_same_for_both(
    name: str, both: tuple[Agent, Agent], directory: Path
) -> None:
    compare(STORIES[name], both, directory)


def test_info_has_the_same_sections_and_names(both: tuple[Agent, Agent], directory: Path) -> None:
    theirs, ours = (run(agent, "info", directory) for agent in both)
    names = [[line.partition("=")[0] for line in lines] for lines in (theirs, ours)]
    assert names[0] == names[1]


def test_monitor_follows_the_log(both: tuple[Agent, Agent]) -> None:
    """Ours alone: a real agent shows less than asked for where its own log shows less."""
    binary, agent = processes.consul_binary(), both[1]
    assert binary is not None
    monitor = subprocess.Popen(
        [binary, "monitor", "-log-level=debug", f"-http-addr={agent.address}"],
        stdout=subprocess.PIPE,
    )
    try:
        assert monitor.stdout is not None
        os.set_blocking(monitor.stdout.fileno(), False)
        seen = b""
        for _ in attempts("a line of the log", interval=0.2):
            agent.request("PUT", "/v1/agent/reload")
            seen += monitor.stdout.read() or b""
            if re.search(rb"\[INFO\] +agent: configuration reloaded", seen):
                break
    finally:
        monitor.kill()
        monitor.wait()
        monitor.stdout.close()


@pytest.mark.release
def test_debug_captures_something_of_everything(tmp_path: Path) -> None:
    binary = processes.consul_binary()
    assert binary is not None
    agent = processes.lictor(
        tmp_path / "agent", name=OWN_NODE, arguments=["-hcl=enable_debug = true"]
    )
    static = {"agent.json", "host.json", "cluster.json"}
    expected = static | {"metrics.json", "profile.prof", "heap.prof", "goroutine.prof"}

    def has_everything() -> bool:
        files = (path for path in (tmp_path / "kept").rglob("*") if path.is_file())
        return expected <= {path.name for path in files if path.stat().st_size}

    with ExitStack() as stack:
        stack.callback(agent.kill)
        agent.start()
        # it drops an unfinished sample at the end of -duration, so it is interrupted instead
        debug = subprocess.Popen(
            [binary, "debug", "-duration=5m", "-interval=5s", "-archive=false", "-output=kept"],
            cwd=tmp_path,
            env={**os.environ, "CONSUL_HTTP_ADDR": agent.address},
        )
        stack.enter_context(debug)
        stack.callback(debug.kill)
        wait_for("a whole sample", has_everything, seconds=90)
        debug.send_signal(signal.SIGINT)
        assert debug.wait(30) == 0
    kept = tmp_path / "kept"
    first_sample = min(path for path in kept.iterdir() if path.is_dir())
    files = [*kept.glob("*.json"), *first_sample.iterdir()]
    assert {path.name for path in files if not path.stat().st_size} <= {"consul.log", "trace.out"}


def test_rtt_prints_the_same_for_both(both: tuple[Agent, Agent], directory: Path) -> None:
    """Last in the file, because an agent sends its first coordinate after 15 to 30 seconds."""
    for agent in both:
        wait_for("a coordinate", lambda one=agent: one.get("/v1/coordinate/nodes"), seconds=60)
    lines = ["rtt n1 n1", "rtt n1", "rtt rc-none n1", "rtt -wan n1.dc1 n1.dc1", "rtt"]
    compare(lines, both, directory)
