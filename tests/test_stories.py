"""The main uses of Lictor, each once, on three real servers. ``acceptance`` has the details."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from dnslib import DNSRecord
from support import dns_client
from support.polling import wait_for
from support.process_cluster import ProcessCluster, put
from support.processes import MESH, free_port
from support.sidecars import EACH_WORKER, application, intend, outcome, wait_for_echo

pytestmark = pytest.mark.story


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("stories"), 3, MESH) as cluster:
        yield cluster.start()


def test_every_server_follows_a_service_through_the_catalog(cluster):
    writer, watcher = cluster.followers()
    path = "/v1/catalog/service/db"
    node = {"Node": "external", "Address": "192.0.2.1"}
    writer.put("/v1/catalog/register", node | {"Service": {"Service": "db", "Port": 5432}})
    for server in cluster.servers:
        (found,) = server.get(path)
        assert (found["Address"], found["ServicePort"]) == ("192.0.2.1", 5432)

    index = watcher.request("GET", path).headers["x-consul-index"]
    with ThreadPoolExecutor(1) as threads:
        blocked = threads.submit(watcher.get, f"{path}?index={index}")
        writer.put("/v1/catalog/deregister", {"Node": "external", "ServiceID": "db"})
        assert blocked.result() == []


def test_dns_answers_with_the_healthy_instances(cluster):
    host, resolver, _ = cluster.servers

    def resolve(qtype, *, tcp=False):
        query = DNSRecord.question("cache.service.consul", qtype).pack()
        reply = DNSRecord.parse(dns_client.exchange(resolver.ports.dns, query, tcp=tcp))
        return [record.rdata for record in reply.rr]

    def addresses():
        return sorted(map(str, resolve("A")))

    for number in (1, 2):
        instance = {"ID": f"cache-{number}", "Address": f"192.0.2.{number}", "Port": 6000 + number}
        check = {"TTL": "1h", "Status": "passing"}
        host.put("/v1/agent/service/register", {"Name": "cache", "Check": check, **instance})
    wait_for("both instances", lambda: addresses() == ["192.0.2.1", "192.0.2.2"])

    host.put("/v1/agent/check/fail/service:cache-1")
    wait_for("only the healthy instance", lambda: addresses() == ["192.0.2.2"])
    assert [record.port for record in resolve("SRV", tcp=True)] == [6002]


def test_sidecars_enforce_an_intention(cluster):
    local = free_port()
    with application() as echo:
        callee = cluster.serve("echo", echo.port)
        cluster.serve("web", free_port(), agent=cluster.servers[1], upstreams={"echo": local})
        wait_for_echo(local, "a connection through both sidecars")

        intend(cluster.agent, "web", "echo", "deny")
        wait_for("the deny", lambda: all(outcome(local) is None for _ in range(EACH_WORKER)))
        wait_for("its count", lambda: callee.counted("lictor_proxy_denials_total", 'source="web"'))

        intend(cluster.agent, "web", "echo", "allow")
        wait_for_echo(local, "the allow")


def test_writes_survive_the_loss_of_the_leader(cluster):
    old = cluster.leader()
    assert put(old, "before", "1")
    old.kill()

    new = cluster.leader()
    assert new.get("/v1/kv/before?raw") == 1
    assert put(new, "after", "2")

    old.restart()
    wait_for("its own copy", lambda: old.request("GET", "/v1/kv/after?raw&stale").text == "2")
