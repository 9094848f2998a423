"""Every command against bad responses, bad flags, bad files and an unwritable stdout.

The gate tries every command, flag and string of a response. Of the bad inputs that commands handle
alike, each command gets a different sample; ``make release-check`` tries them all.
"""

import errno
import io
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
from base64 import b64encode
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from time import time

import click
import pytest
from support import processes
from support.command_lines import last_wins
from support.host_records import adoption_body
from support.polling import wait_for
from support.processes import MESH
from support.soak import ALL_CASES, SOAK, sample

from lictor.cli import main
from lictor.cli.api import sessions
from lictor.cli.commands import debug
from lictor.client.core import locks
from lictor.client.http.endpoint import Endpoint
from lictor.watch import loop as watch_loop

pytestmark = pytest.mark.slow

TOKEN = "11111111-1111-4111-8111-111111111111"
OTHER = "22222222-2222-4222-8222-222222222222"
KEY = b64encode(bytes(32)).decode()
CLOSED_ADDRESS = f"127.0.0.1:{processes.free_port()}"
FILES = {
    "entry.json": '{"Kind": "service-defaults", "Name": "web"}',
    "service.json": '{"service": {"name": "web", "tags": ["a"]}}',
    "agent.json": '{"data_dir": "data", "bind_addr": "127.0.0.1"}',
    "intention.json": '{"SourceName": "x", "DestinationName": "y", "Action": "allow"}',
    "draft.json": '{"Kind": "service-intentions", "Name": "db", "Sources": []}',
    "keys.json": '[{"key": "k/2", "value": "YQ=="}]',
    "rules.hcl": 'key "" { policy = "read" }',
    "secret.txt": TOKEN,
}
COMMANDS = f"""
    acl bootstrap
    acl policy create -name=p -description=d -rules=@rules.hcl -valid-datacenter=dc1 -meta
    acl policy read -name=p
    acl policy list -meta
    acl policy update -name=p -description=e
    acl role create -name=r -description=d -policy-name=p -node-identity=n:dc1
    acl role read -name=r
    acl role list
    acl role update -id=LAST -policy-name=p -service-identity=web
    acl token create -accessor={OTHER} -description=d -role-name=r -service-identity=web
    acl token read -id=2222 -meta
    acl token list
    acl token update -id=2222 -merge-roles -role-name=r
    acl token clone -id=2222
    acl templated-policy list
    acl templated-policy read -name=builtin/service
    acl templated-policy preview -name=builtin/service -var=name:web
    acl explain read key k
    acl set-agent-token agent {TOKEN}
    acl auth-method create -name=m -type=jwt -display-name=d -config=@method.json
    acl auth-method read -name=m
    acl auth-method list
    acl auth-method update -name=m -description=e
    acl binding-rule create -method=m -bind-type=service -bind-name=web
    acl binding-rule list
    acl binding-rule read -id=LAST
    acl binding-rule update -id=LAST -description=e
    acl binding-rule delete -id=LAST
    login -method=m -bearer-token-file=secret.txt -token-sink-file=sink
    logout
    acl auth-method delete -name=m
    acl token delete -id=2222
    acl role delete -name=r
    acl policy delete -name=p
    services register service.json
    services register -name=db -port=1 -tagged-address=wan=127.0.0.1:1
    services update -id=db -add-tag=a -remove-tag=b -set-meta=k=v -remove-meta=m
    services update -id=db -node=node -add-tag=c -format=json
    maint -enable -service=db -reason=why
    maint
    catalog datacenters
    catalog nodes -detailed
    catalog services -tags
    catalog services -tags -node=node
    catalog services
    catalog timeline db
    doctor
    connect stat
    connect edges
    connect proxy-status
    services exported-services
    dns explain consul.service.consul
    services deregister service.json
    config write entry.json
    config read -kind=service-defaults -name=web
    config list -kind=service-defaults
    config history -kind=service-defaults -name=web
    config diff -kind=service-defaults -name=web
    config rollback -dry-run -kind=service-defaults -name=web -to=20
    config delete -kind=service-defaults -name=web
    config purge -kind=service-defaults -name=web
    connect ca get-config
    connect ca set-config -config-file=entry.json
    connect set-protocol declared http
    connect expose -ingress-gateway=in -service=web -port=80
    connect expose -ingress-gateway=in -service=web -port=80 -protocol=tcp
    intention create -meta=a=b -description=d web db
    intention create -file intention.json
    intention get web db
    intention check web db
    intention explain web db
    intention match db
    intention list
    intention plan draft.json
    intention suggest
    intention delete web db
    kv put k/1 @rules.hcl
    kv import @keys.json
    kv get -keys k/
    kv get -recurse k/
    kv get -detailed k/1
    kv export
    kv delete k/2
    kv history k/2
    kv diff k/2
    kv rollback -to=20 k/1
    kv deleted k/
    kv undelete -dry-run k/2
    kv timeline k/
    kv purge k/2
    plan folder
    apply folder
    audit list
    audit export
    audit verify
    lock -shell=false job true
    lock -shell=false -n=2 jobs true
    watch -type=service -service=db
    watch -type=key -key=k/1
    event -name=e
    exec -wait=5ms -wait-repl=0s true
    debug -duration=10s -interval=10s -capture=agent -capture=metrics
    monitor
    info
    members -detailed
    members
    rtt node
    keyring -list
    join 127.0.0.1
    force-leave gone
    leave
    reload
    operator raft list-peers
    operator raft admit gone
    operator raft remove-peer -id=gone
    operator raft transfer-leader
    operator autopilot get-config
    operator autopilot set-config -min-quorum=1
    operator autopilot state
    host invite -name-prefix=web- -ttl=1h -max-hosts=2 -remove-after=1h -address=localhost:1
    host invitations
    host withdraw {"0" * 16}
    host list
    host ca
    host remove spare
    migrate plan -consul-addr=localhost:1 -consul-token-file=secret.txt
    migrate start -consul-addr=localhost:1 -consul-ca-file=secret.txt -timeout=0s
    migrate status
    migrate accept -instance=web spare
    migrate abort -timeout=0s
    operator federation status
    operator federation join -dry-run
    operator format
    operator promote
    operator quota
    operator rotate gossip-key -timeout=0s
    operator rotate agent-ca -timeout=0s
    operator rotate mesh-root -timeout=0s -force
    operator top
    operator usage instances
    snapshot save state.snap
    snapshot agent -interval=0
    snapshot inspect state.snap
    snapshot decode state.snap
    snapshot restore state.snap
    tls ca create -name-constraint
    tls cert create -server -ca=consul-agent-ca.pem -key=consul-agent-ca-key.pem
    validate agent.json
    keygen
    version
""".strip().split("\n    ")
SERVING = [
    "systemd reload BAD",
    "systemd prepare-stop BAD",
    "agent -config-file=BAD",
    "agent -enroll-file=BAD -data-dir=enrolled",
    "agent -consul-data-dir=BAD -data-dir=swapped -bind=127.0.0.1",
    "agent -dev -http-port=99999999999999999999",
    "agent -dev -node=\udcff -log-level=\x1b",
    "connect proxy -sidecar-for=\x1b",
    "connect proxy -service=web -upstream=\x1b",
    "connect node-proxy -token-dir=BAD",
    "connect envoy -gateway=\x1b",
    "connect grpc-bootstrap -service=\x1b -grpc-addr=\x1b extra",
    "connect redirect-traffic -proxy-uid=\x1b -proxy-inbound-port=x",
    "run -name=web -- \x1b",
    "run -definition=BAD -- true",
    "rollout web -to=v2 -steps=\x1b",
    "rollout \x1b -abort",
    "connect tap -path=\x1b \udcff",
    "connect top -sort=\x1b",
    "troubleshoot ports -ports=\x1b",
    "troubleshoot proxy -envoy-admin-endpoint=\x1b",
    "troubleshoot upstreams -envoy-admin-endpoint=\x1b",
    "connect inject -image=lictor BAD",
    "sync pods -node=n -name=\x1b",
    "sync docker -host-address=\x1b",
    "sync proxy -data-dir=BAD \x1b",
    "sync kubernetes -kubeconfig=BAD -node-port-sync-type=\x1b",
    "operator rotate management-token -env-file=BAD",
    "init BAD -server=\x1b",
    "install -dry-run -new-cluster -enroll-file=BAD",
    "host adopt BAD",
    "migrate diff -consul-data-dir=BAD -data-dir=BAD",
    "migrate finish -consul-token-file=BAD -timeout=0s",
    "peering \x1b",
    "resource \x1b",
    "services export \x1b",
    "services imported-services \x1b",
    "demo -agent-binary=BAD -plot=x -mesh=NaN",
    "example -port=99999999999",
    "example -upstream=\x1b",
]
"""Commands that would go on running: only lines that they refuse."""
HOSTS = [{"Name": "n", "Address": "a", "Server": each, "Alive": True} for each in (True, False)]
MIGRATION_PLAN = {
    "ConsulVersion": "1", "Warnings": ["w"], "Losses": ["l"], "Differences": ["d"], "Hosts": HOSTS,
    "Records": {"kv": 1},
}  # fmt: skip
CANNED = {
    "/v1/lictor/migration/plan": MIGRATION_PLAN,
    "/v1/lictor/migration/start": MIGRATION_PLAN,
    "/v1/lictor/migration/accept": True,
    "/v1/lictor/migration/abort": {"Phase": "aborting"},
    "/v1/lictor/migration": {
        "Phase": "mirroring", "PhaseSince": 1, "Halted": "h", "InSync": False,
        "Parts": [{"Name": "p", "SyncedSecondsAgo": 1, "Problems": ["p"], "Differences": ["d"]}],
        "ConsulHosts": HOSTS, "LictorHosts": HOSTS, "FinishFailure": ["f"], "LateUses": ["u"],
    },
    "/v1/acl/bootstrap": {"AccessorID": "a", "SecretID": "s", "CreateTime": "2020-01-01T00:00:00Z"},
    "/v1/acl/login": {"SecretID": "s"},
    "/v1/agent/monitor": "a line",
    "/v1/coordinate/nodes": [{"Node": "node", "Coord": {"Vec": [0.0]}}],
    "/v1/lictor/federation/plan": {
        "Datacenter": "dc2", "PrimaryDatacenter": "dc1", "Streams": ["mesh"], "Digest": "d",
        "Differences": [
            {"ID": "i", "Where": "both", "Action": "replace", "Local": "l", "Primary": "p"}
        ],
        "Effects": [
            {"Datacenter": "dc2", "Kind": "routing", "Subject": "s", "Before": "b", "After": "a"}
        ],
        "EffectCount": 1, "Authority": ["a"], "Warnings": ["w"], "Problems": [],
        "ReplacedLocal": {}, "ReplacedPrimary": {},
    },
    "/v1/lictor/rotation": {
        "Managed": True, "Generation": 1, "Hosts": 2,
        "Waiting": [{"Datacenter": "dc1", "Reason": "down", "Count": 2, "Names": ["n"]}],
    },
    "/v1/lictor/intentions/suggest": {"Entries": [], "Notes": [], "Risks": []},
    "/v1/lictor/intentions/plan": {
        "Index": 1, "Judged": 1,
        "Changes": [
            {"Effect": "opens", "Source": "a", "Destination": "b", "Count": 1, "LastSeen": 1}
            | {"Protocol": "http", "Path": "/", "FirstSeen": 1}
            | {"Before": [{"Allowed": False, "Reason": "r", "Precedence": 0}]}
            | {"After": [{"Allowed": True, "Reason": "r", "Precedence": 9}]}
        ],
    },
}  # fmt: skip
"""Responses that the recorded agent never produces."""
NOT_SENT = re.compile(
    r"PUT /v1/(agent/(join|leave|force-leave)|connect/ca|snapshot)|(?!GET)\w+ /v1/operator/raft"
    r"|DELETE /v1/lictor/invitations|POST /v1/acl/logout|PUT /v1/lictor/operator/raft"
)

POISON = "\x1b[2J\x07\x7f\x9b\u202e\r\nforged\tforged"
UNSAFE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e\ud800-\udfff]|[\n\t]forged")
DEEP = b"[" * 100_000 + b"]" * 100_000


def http(body, status=200):
    head = f"HTTP/1.1 {status} X\r\nX-Consul-Index: 7\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


BROKEN = [
    b"",
    b"\x1b[2J\xff\r\n\r\n",
    http(b'{"a": 1}')[:-3],
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\x1b\r\n",
    http(POISON.encode() + b"\xff", 500),
]
MISSHAPEN = [b"\xff\x1b", DEEP, b"null", b"{}", b"[]", b"[null]", b"[{}]", b'"\\ud800"']
WRONG_VALUES = [None, [7], 10**30, {"a": None}, -1, "", [], True] if SOAK else []
BAD_VALUES = [POISON + "\udcff", "9" * 18, "a\0", "9" * 5000, "NaN", "-1", "", "2562047h", "²"]
BAD_FILES = [
    b"",
    b"\xff\xfe\x00\x1b",
    b'{"a":' + DEEP + b"}",
    b'{"Kind":"x","a":' + b"[" * 900 + b"]" * 900 + b"}",
    b"a {" * 5000,
    b'{"Kind": "\\ud800", "Name": NaN, "service": {"name": "\\ud800"}}',
    b'[{"key": "\\ud800", "value": "\\ud800"}]',
    b"[1]",
    "a directory",
    "missing",
]


class Wire:
    """A socket whose peer is a function from the request's bytes to the response's."""

    def __init__(self, answer):
        self._answer, self._sent, self._response = answer, b"", None

    def close(self):
        """Nothing is open."""

    def sendall(self, data):
        self._sent += data

    def recv(self, maximum):
        self._response = self._response or io.BytesIO(self._answer(self._sent))
        return self._response.read(maximum)

    def settimeout(self, _):
        """Nothing waits."""


def asked(request):
    return request.partition(b" HTTP/")[0].decode()


def run(words, answer, stdout=None):
    """Exit code, stdout and stderr of one command line in this process."""

    def give_up(*_):
        raise main.Failure("the watch would try again")

    out, err = stdout or io.StringIO(), io.StringIO()
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(out), redirect_stderr(err):
        patch.setattr(Endpoint, "dial", lambda *_: Wire(answer))
        patch.setattr(locks, "RETRY", 0.0)
        patch.setattr(debug, "pause", lambda _: None)
        patch.setattr(watch_loop, "pause", give_up)
        patch.setattr(sessions.Session, "monitor", lambda *_, retries: threading.Event())
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
        patch.setenv("LICTOR_HTTP_TOKEN", TOKEN)
        patch.setenv("LICTOR_HTTP_ADDR", CLOSED_ADDRESS)
        code = main.run(words)
    return code, out.getvalue(), err.getvalue()


def replay(exchanges, spoiled=None, by=None):
    """Answers as recorded; ``by`` in place of number ``spoiled``. Unknown requests get a 500."""
    left = dict(enumerate(exchanges))

    def answer(request):
        for number, (question, response) in list(left.items()):
            if question.split("?")[0] == asked(request).split("?")[0]:
                del left[number]
                return by if number == spoiled else response
        return http(b"not recorded", 500)

    return answer


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """The directory with the files, and for each row its words and its exchanges."""
    directory = tmp_path_factory.mktemp("commands")
    tokens = f'tokens {{ initial_management = "{TOKEN}" }}'
    acl = f'-hcl=acl {{ enabled = true default_policy = "allow" {tokens} }}'
    arguments = [acl, f"-encrypt={KEY}", MESH]
    agent = processes.lictor(directory / "agent", name="node", arguments=arguments)
    (files := directory / "files").mkdir()
    for name, text in FILES.items():
        (files / name).write_text(text)
    (files / "folder" / "kv").mkdir(parents=True)
    (files / "folder" / "kv" / "planned").write_text("1")
    (files / "method.json").write_text(json.dumps({"JWTValidationPubKeys": [public_key()]}))

    def forward(request):
        path = asked(request).split()[1].partition("?")[0]
        if path in CANNED or NOT_SENT.match(asked(request)):
            return http(json.dumps(CANNED.get(path, True)).encode())
        with socket.create_connection((agent.host, agent.ports.http), timeout=30) as stream:
            stream.sendall(request.replace(b" HTTP/1.1\r\n", b" HTTP/1.0\r\n", 1))
            return b"".join(iter(lambda: stream.recv(1 << 16), b""))

    rows, last, refused = {}, "", []
    agent.start()
    try:
        wait_for("the CA", lambda: agent.get("/v1/connect/ca/roots")["Roots"])
        adoption = adoption_body(time(), "spare")
        agent.put(f"/v1/lictor/hosts/adopt?token={TOKEN}", adoption)
        for line in COMMANDS:
            words, exchanges = shlex.split(line.replace("LAST", last)), []

            def record(request, exchanges=exchanges, line=line):
                if "/kv/_rexec/" in asked(request) and not line.startswith("exec"):
                    return http(b"exec has ended", 500)  # its listener thread asks once more
                exchanges.append((asked(request), response := forward(request)))
                return response

            with chdir(files):
                code, out, err = run(words, record)
            refused += [(line, err)] if code and err else []
            last = out.split()[1] if out.startswith("ID: ") else last
            rows[line] = words, list(exchanges)
    finally:
        agent.kill()
    assert refused == []
    return files, rows


def public_key():
    from cryptography.hazmat.primitives import serialization as forms
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    return key.public_bytes(forms.Encoding.PEM, forms.PublicFormat.SubjectPublicKeyInfo).decode()


@pytest.fixture
def check(recorded, tmp_path, monkeypatch):
    """Runs a line among the recorded files, and holds it to the promise; returns its outcome."""
    monkeypatch.chdir(shutil.copytree(recorded[0], tmp_path / "files"))
    monkeypatch.setattr(os, "fsync", lambda _: None)
    own = {"ca": "consul-agent-ca*", "debug": "lictor-debug-*"}

    def play(words, answer, what, stdout=None):
        for made in Path().glob(own.get(words[0], own["ca"] if words[1:2] == ["ca"] else "none")):
            shutil.rmtree(made) if made.is_dir() else made.unlink()
        code, out, err = run(words, answer, stdout)
        assert not re.search("Traceback|Internal error", err), (what, err[:500])
        is_data = words[0] == "watch" or out.startswith(("{", "["))
        assert not UNSAFE.search(err if is_data else out + err), (what, out[:500], err[:500])
        return code, out, err

    return play


def leaves(command, words):
    if not isinstance(command, click.Group):
        return {words: command}
    found = (leaves(one, (*words, name)) for name, one in command.commands.items())
    return {name: one for each in found for name, one in each.items()}


ALL = {
    words: command
    for name in main.COMMANDS
    for words, command in leaves(main.load(name), (name,)).items()
}


def name_of(line):
    return next(words for words in ALL if tuple(line.split()[: len(words)]) == words)


def variants(value, replacements):
    """``value`` with one part replaced, for each part; of a list only the first item."""
    yield from replacements(value)
    if isinstance(value, dict):
        for key, inner in value.items():
            if key not in {"Rules", "DebugConfig", "Gauges", "Samples", "Counters", "Stats"}:
                yield from (value | {key: one} for one in variants(inner, replacements))
    elif isinstance(value, list) and value:
        yield from ([one, *value[1:]] for one in variants(value[0], replacements))


def poisoned(value):
    if isinstance(value, str):
        yield value + POISON
    elif isinstance(value, dict) and value:
        first = next(iter(value.values()))
        yield value | {POISON: first}
        if "Stats" in value:
            yield value | {"Stats": {POISON: {POISON: POISON}}}


def test_the_table_has_every_command():
    assert set(map(name_of, COMMANDS + SERVING)) == set(ALL)


@pytest.mark.parametrize("line", COMMANDS)
def test_bad_answers(recorded, check, line):
    words, exchanges = recorded[1][line]
    offset = COMMANDS.index(line)
    for broken in sample(BROKEN, 3, offset) if exchanges else ():
        code, out, err = check(words, lambda _, broken=broken: broken, broken)
        err += out if words == ["doctor"] else ""  # for which this is a finding
        assert (code and err) or words == ["monitor"]  # whose stream may end anywhere
    for number, (question, response) in enumerate(exchanges):
        bodies = sample(MISSHAPEN, 4, offset + number)
        body = response.partition(b"\r\n\r\n")[2]
        if body.startswith((b"{", b"[")) and (
            ALL_CASES or words[0] not in {"lock", "exec", "debug", "watch"}
        ):
            value = json.loads(body)
            changed = [*variants(value, poisoned), *variants(value, lambda _: WRONG_VALUES)]
            bodies += [json.dumps(one).encode() for one in changed]
        for body in bodies:
            check(words, replay(exchanges, number, http(body)), (question, body[:700]))


@pytest.mark.parametrize("line", COMMANDS)
def test_bad_flags_and_arguments(recorded, check, line):
    words, exchanges = recorded[1][line]
    name = name_of(line)
    end = next((at for at in range(len(name), len(words)) if words[at][0] != "-"), len(words))
    flags = [one.word for one in ALL[name].flags if not one.http or line == "kv export"]
    waits = {"wait", "wait-repl", "duration", "interval"}
    for value in BAD_VALUES[: None if ALL_CASES else 2]:
        lines = [[*words[:at], value, *words[at + 1 :]] for at in range(end, len(words))]
        lines += [
            last_wins([*words[:end], f"-{flag}={value}", *words[end:]])
            for flag in flags
            if not (flag in waits and value.endswith("h"))
        ]
        for each in lines:
            check(each, replay(exchanges), [word[:60] for word in each])


FILE = re.compile(r"[\w-]+\.(json|hcl|txt|pem|snap)$")


@pytest.mark.parametrize("line", SERVING)
def test_a_long_running_command_refuses_bad_flags(check, line):
    code, _, err = check(line.replace("BAD", "none.json").split(" "), lambda _: BROKEN[-1], line)
    assert code != 0
    assert err


WITH_FILES = [line for line in COMMANDS if any(map(FILE.search, line.split()))]


@pytest.mark.parametrize("line", [*WITH_FILES, "kv export -token-file=secret.txt"])
def test_bad_files(recorded, check, line):
    words, exchanges = recorded[1].get(line, (line.split(" "), []))
    for at in (at for at, word in enumerate(words) if FILE.search(word)):
        for number, content in enumerate(BAD_FILES):
            for suffix in ("json", "hcl"):
                path = Path(f"bad-{at}-{number}.{suffix}")
                if isinstance(content, bytes):
                    path.write_bytes(content)
                elif content == "a directory":
                    path.mkdir()
                each = [*words[:at], FILE.sub(str(path), words[at]), *words[at + 1 :]]
                check(each, replay(exchanges), (each, content[:30]))


class FullDisk(io.StringIO):
    def write(self, _):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_commands_handle_an_unwritable_stdout(recorded, check):
    for line, (words, exchanges) in recorded[1].items():
        # exec races its own timeout for the recorded answers
        if words[0] != "exec" and check(words, replay(exchanges), line)[1]:
            code, _, err = check(words, replay(exchanges), line, FullDisk())
            assert code != 0
            assert err.endswith("Error writing to stdout: no space left on device\n"), line


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("version >&-", "Error writing to stdout: bad file descriptor\n"),
        ("version >/dev/full", "Error writing to stdout: no space left on device\n"),
        ("version", ""),  # the pipe's reader has ended, as `head` does
        ("kv put k - <&-", "Error reading stdin: bad file descriptor\n"),
    ],
)
def test_standard_streams_of_a_process(line, expected):
    gone, pipe = os.pipe()
    os.close(gone)
    command = ["sh", "-c", f"{shlex.join(processes.lictor_command())} {line}"]
    done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, timeout=60)
    os.close(pipe)
    assert (done.returncode, done.stderr) == (1, expected)
