"""What the real servers of servers.yml do for a client, and which of their ports answer whom."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from containers.comparison import NOTHING, START_SECONDS, Call, Run, probe_settings
from containers.differences import Observations, Question
from containers.shell import CommandFailed

PORTS = {
    "rabbitmq-1": (4369, 5672, 15672, 15692, 25672),
    **{f"etcd{number}-1": (2379, 2380) for number in (1, 2, 3)},
    **{f"app-{number}": (8000, 9100) for number in (1, 2, 3)},
    "primary-1": (5432,),
    "replica-1": (5432,),
    "prometheus-1": (9090,),
    "apache-1": (80,),
    "traefik-1": (80,),
    "nginx-1": (80,),
}
ENTRANCES = {("traefik-1", 80), ("nginx-1", 80)}
SILENT_PORTS = {4369, 5432, 5672, 25672}
"""Ports whose servers answer no HTTP request. Only a connection that stays open shows them."""
DENY_SECONDS = 30.0
CURL = ("curl", "--silent", "--show-error", "--max-time", "10")
CONSUME = """
import pika
with pika.BlockingConnection(pika.ConnectionParameters("rabbitmq")) as connection:
    print(connection.channel().basic_get("jobs", auto_ack=True)[2])
"""


def pass_message(run: Run) -> str:
    """Publish through the management API, and consume through AMQP."""
    api = *CURL, "--fail", "--user", "guest:guest", "--header", "Content-Type: application/json"
    url = "http://rabbitmq:15672/api"
    _client(run, *api, "-X", "PUT", "--data", "{}", f"{url}/queues/%2F/jobs")
    message = {"properties": {}, "routing_key": "jobs", "payload": "a job"}
    body = json.dumps(message | {"payload_encoding": "string"})
    _client(run, *api, "--data", body, f"{url}/exchanges/%2F/amq.default/publish")
    return _client(run, "/usr/bin/python3", "-c", CONSUME)  # Debian's, which has pika


def replicate_key(run: Run) -> str:
    """Write at one member of etcd, and read at the others."""
    _client(run, "etcdctl", "--endpoints=etcd1:2379", "put", "key", "value")
    get = "get", "key", "--print-value-only"
    values = [_client(run, "etcdctl", f"--endpoints=etcd{each}:2379", *get) for each in (2, 3)]
    status = "--endpoints=etcd1:2379", "endpoint", "status", "--cluster", "--write-out=json"
    members = [each["Status"] for each in json.loads(_client(run, "etcdctl", *status))]
    ids = {each["header"]["member_id"] for each in members}
    return f"{values} at {len(ids)} members, {len({each['leader'] for each in members})} leader"


def replicate_row(run: Run) -> str:
    """Write at the primary, and read at the replica."""
    _sql(run, "primary", "create table if not exists rows as select 'a row'")
    return _sql(run, "replica", "select *, pg_is_in_recovery() from rows")


def see_callers(run: Run) -> str:
    """The addresses that the primary has for the client and for the replica."""
    row = _sql(run, "primary", "select inet_client_addr(), client_addr from pg_stat_replication")
    return ", ".join(run.owner(address).partition(" in ")[0] for address in row.split("|"))


def enter_as_local(run: Run) -> str:
    """The database template1 trusts ``samehost``, and rejects all others."""
    try:
        return _sql(run, "primary", "select 'admitted'", database="template1")
    except CommandFailed as failure:
        return "rejected" if "pg_hba.conf rejects" in str(failure) else str(failure)


def stick(run: Run) -> str:
    """How many replicas answer twelve requests through Traefik, without a cookie and with one."""

    def count(*flags: str) -> int:
        urls = ["http://traefik/"] * 12
        lines = _client(run, *CURL, "--fail", "--fail-early", "--write-out", "\\n", *flags, *urls)
        return len({json.loads(line)["host"] for line in lines.splitlines()})

    return f"{count()} without a cookie, {count('--cookie', '/dev/null')} with one"


def scrape(run: Run) -> str:
    """Each sample of the last minutes must be stored under the replica that gave it."""
    series = [each["metric"] for each in _query(run, "last_over_time(replica[10m])")]
    wrong = [
        each
        for each in series
        if not run.owner(each["instance"].partition(":")[0]).startswith(run.hosts[each["host"]])
    ]
    return f"{len(_query(run, 'up == 1'))} targets up, {len(series)} series, {len(wrong)} wrong"


def hide_status(run: Run) -> str:
    """The status codes of Apache's start page and of its local-only page, through nginx."""
    status = *CURL, "--output", "/dev/null", "--write-out", "%{http_code}"
    return " ".join(_client(run, *status, f"http://nginx/{it}") for it in ("", "server-status"))


def knock(run: Run) -> str:
    """The ports that give the client nothing."""
    return str(sorted(_targets() - _open(run, "client-1")))


JOBS: dict[Callable[[Run], str], str] = {
    pass_message: "b'a job'",
    replicate_key: "['value', 'value'] at 3 members, 1 leader",
    replicate_row: "a row|t",
    see_callers: "client-1, replica-1",
    enter_as_local: "rejected",
    stick: "3 without a cookie, 1 with one",
    scrape: "7 targets up, 6 series, 0 wrong",
    hide_status: "200 403",
    knock: "[]",
}
"""Each job has the result that shows that its servers have started."""


class Servers:
    """A :class:`containers.comparison.Subject` that needs the images of ``packaged``."""

    name = "real servers"

    def project(self) -> dict[str, Any]:
        """The content of the compose file."""
        project = yaml.safe_load(Path(__file__).with_suffix(".yml").read_text())
        services = project["services"]
        app = [("0.0.0.0", number, "http") for number in PORTS["app-1"]]
        for name, ports in {"app": app, "client": [], "neighbor": []}.items():
            services[name] = probe_settings(ports) | services[name]
        return project

    def observe(self, run: Run) -> Observations:
        """Repeat each job until it succeeds, or the time for the start is over."""
        deadline = time.monotonic() + START_SECONDS
        seen: Observations = {}
        for job, wanted in JOBS.items():
            while (result := _attempt(job, run)) != wanted and time.monotonic() < deadline:
                time.sleep(2)
            seen[Question(job.__name__)] = result
        self._failed = [job for job in JOBS if seen[Question(job.__name__)] != JOBS[job]]
        return seen

    def access_faults(self, run: Run) -> Iterator[str]:
        """Scan all ports as the neighbor, and after a deny as the client."""
        # a job that fails in the same way in both runs is no difference
        yield from (f"{job.__name__} has not given {JOBS[job]!r}" for job in self._failed)
        if (found := _open(run, "neighbor-1")) != ENTRANCES:
            yield f"an unlabelled neighbor reaches {sorted(found)}"
        run.lictor("intention", "create", "-deny", "*", "*")
        deadline = time.monotonic() + DENY_SECONDS
        while (found := _open(run, "client-1") - ENTRANCES) and time.monotonic() < deadline:
            time.sleep(1)
        if found:
            yield f"with a deny, the client reaches {sorted(found)}"


def _attempt(job: Callable[[Run], str], run: Run) -> str:
    run.inspect()  # the replica restarts until the primary listens
    try:
        return job(run)
    except CommandFailed as failure:
        return str(failure)


def _targets() -> set[tuple[str, int]]:
    return {(container, port) for container, ports in PORTS.items() for port in ports}


def _open(run: Run, caller: str) -> set[tuple[str, int]]:
    """The ports at which the caller reaches a server."""
    targets = sorted(_targets())
    calls = [
        Call(run.addresses[name, "default", 4], port, "any" if port in SILENT_PORTS else "status")
        for name, port in targets
    ]
    results = zip(targets, run.probe(caller, calls), strict=True)
    return {target for target, result in results if result not in NOTHING}


def _client(run: Run, *words: str) -> str:
    return run.execute("client-1", *words).strip()


def _sql(run: Run, host: str, statement: str, database: str = "postgres") -> str:
    server = f"host={host} user=postgres dbname={database} connect_timeout=10"
    return _client(run, "psql", "--no-align", "--tuples-only", "--command", statement, server)


def _query(run: Run, query: str) -> list[Any]:
    words = "--fail", "--data-urlencode", f"query={query}", "http://prometheus:9090/api/v1/query"
    return json.loads(_client(run, *CURL, *words))["data"]["result"]
