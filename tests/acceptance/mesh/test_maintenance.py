"""A node in maintenance stays out of DNS and the mesh through a reboot, until that ends."""

from __future__ import annotations

import pytest
from dnslib import DNSRecord
from support.dns_client import exchange
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import MESH, free_port
from support.sidecars import application, outcome, wait_for_echo

from lictor.cli.main import run

pytestmark = pytest.mark.slow


def resolves(agent, name):
    query = DNSRecord.question(f"{name}.consul", "SRV").pack()
    return bool(DNSRecord.parse(exchange(agent.ports.dns, query, tcp=True)).rr)


def test_a_node_that_reboots_stays_out_until_its_maintenance_ends(tmp_path):
    with ProcessCluster(tmp_path, 1, MESH, clients=1) as cluster, application() as app:
        cluster.start()
        server, (host,), upstream = cluster.agent, cluster.clients, free_port()
        sidecar = cluster.serve("db", app.port, agent=host)
        cluster.serve("web", free_port(), upstreams={"db": upstream})
        wait_for_echo(upstream, "a way to db")

        def maint(*flags):
            return run(["maint", f"-http-addr={server.address}", "-node=c0", *flags])

        def is_out():
            names = ("db.service", "db.connect")
            return not any(resolves(server, name) for name in names) and not outcome(upstream)

        def is_back_but_for_maintenance():
            assert is_out()
            found = server.get("/v1/health/connect/db")
            failing = [it for one in found for it in one["Checks"] if it["Status"] != "passing"]
            return found and {it["Type"] for it in failing} == {"maintenance"}

        assert maint("-enable", "-reason=new kernel", "-yes") == 0
        wait_for("db to leave", is_out)

        sidecar.stop()
        host.kill()
        server.put("/v1/catalog/deregister", {"Node": "c0"})  # as after a long outage
        host.start()
        cluster.start_sidecar("-sidecar-for=db", agent=host)
        host.put("/v1/agent/check/pass/service:db-sidecar-proxy")
        wait_for("the host's registrations", is_back_but_for_maintenance)
        assert is_out()
        assert not resolves(host, "db.service")

        assert maint("-disable") == 0
        wait_for_echo(upstream, "db to return")
        wait_for("db in DNS", lambda: resolves(server, "db.service"))
