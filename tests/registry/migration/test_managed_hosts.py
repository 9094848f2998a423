"""Hosts of Consul that move into a cluster that manages its hosts."""

from types import SimpleNamespace

from support import host_records
from support.catalog import Log

from lictor.registry.migration.start.preflight import import_warnings
from lictor.registry.model.migration.api import MigratingHost
from lictor.registry.state.store import State


def managed():
    log = Log()
    log.commit(host_records.adopt(host_records.host("s0", server=True)))
    return log


def test_a_plan_names_the_hosts_that_cannot_enroll_under_their_names():
    names = ("web-1", "web.example.com", "DB", "Server")
    hosts = [MigratingHost(name=it, address="", server=it == "Server", alive=True) for it in names]
    agents = {"Server": SimpleNamespace(config=SimpleNamespace(version="1.8.7"))}
    target, survey = SimpleNamespace(quota_bytes=0), SimpleNamespace(hosts=hosts, agents=agents)
    for state, expected in ((managed().state, ["web.example.com", "DB"]), (State(), [])):
        warnings = " ".join(import_warnings(target, survey, state, State()))
        assert [name for name in names if name in warnings] == expected
