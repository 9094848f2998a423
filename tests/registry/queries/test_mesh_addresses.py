"""The list of mesh addresses, and what wakes its watchers."""

from random import Random

import pytest
from msgspec.structs import replace
from support import churn
from support.catalog import Log, check, node, service

from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.config_entries.validation import decode_entry
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    EnableEntryVirtualIPs,
    SetConfigEntry,
    SetManualVirtualIPs,
)
from lictor.registry.model.questions.mesh import ListMeshAddresses
from lictor.registry.model.records import NO_PROXY, ServiceAddress, TransparentProxy
from lictor.registry.queries.answer_cache import evaluate
from lictor.registry.rpc.protocol import Read
from lictor.registry.rpc.versions import is_known

QUESTION = ListMeshAddresses()
DIRECT = {"TransparentProxy": {"DialedDirectly": True}}


@pytest.fixture
def log():
    log = Log()
    log.do(EnableEntryVirtualIPs(any_mode=True))
    return log


def proxy(name, id_="p", *, is_direct=False, at="10.1.0.1", status="passing", **changes):
    direct = TransparentProxy(dialed_directly=True) if is_direct else None
    settings = replace(NO_PROXY, destination_service_name=name, transparent_proxy=direct)
    instance = service(f"{name}-proxy", id=id_, kind="connect-proxy", proxy=settings, **changes)
    checks = (check("n", f"c-{id_}", service_id=id_, status=status),)
    return RegisterEntity(node("n", address=at), instance, checks)


def entry(kind, name, **fields):
    return SetConfigEntry(decode_entry(kind, {"Name": name, **fields}))


def tagged(**addresses):
    return {tag: ServiceAddress(address=at, port=80) for tag, at in addresses.items()}


def beside_automatic(log):
    """The addresses of each service, without those that the cluster has assigned."""
    automatic = {row.address for row in log.state.virtual_addresses.rows.values()}
    return {row.service: set(row.addresses) - automatic for row in log.value(QUESTION)}


def test_a_service_has_its_virtual_and_tagged_addresses_under_its_own_spelling(log):
    log.do(proxy("Web", tagged_addresses=tagged(virtual="FD00::1", wan="10.9.9.9")))
    log.do(proxy("db", "q", tagged_addresses=tagged(virtual="db.example")))
    log.do(SetManualVirtualIPs("db", ("10.96.0.7",), assigns=True))
    assert list(beside_automatic(log).items()) == [("db", {"10.96.0.7"}), ("Web", {"fd00::1"})]
    assert log.state.virtual_addresses.rows["web"].address in log.value(QUESTION)[1].addresses


@pytest.mark.parametrize(
    "setting", [None, ("service-defaults", "db"), ("proxy-defaults", "global")]
)
def test_an_instance_that_is_dialed_directly_has_its_address_or_that_of_its_node(log, setting):
    own = {"is_direct": setting is None, "status": "critical"}
    log.do(proxy("db", "p", **own))
    log.do(proxy("db", "q", address="10.2.0.2", **own))
    log.do(proxy("db", "r", address="10.2.0.3", meta={OUTBOUND_ONLY: "true"}, **own))
    if setting:
        assert beside_automatic(log) == {"db": set()}
        log.do(entry(*setting, **DIRECT))
    assert beside_automatic(log) == {"db": {"10.1.0.1", "10.2.0.2"}}


def test_a_destination_has_its_ip_addresses_and_the_port_of_its_host_names(log):
    for name, hosts in {"both": ["a.example", "192.0.2.1"], "ip": ["192.0.2.2"]}.items():
        log.do(entry("service-defaults", name, Destination={"Addresses": hosts, "Port": 443}))
    found = [(row.service, row.addresses, row.ports) for row in log.value(QUESTION)]
    assert found == [("both", ("192.0.2.1",), (443,)), ("ip", ("192.0.2.2",), ())]


def test_writes_that_change_no_address_wake_no_watcher(log):
    log.do(proxy("web"))
    log.do(proxy("db", "d", is_direct=True))
    answer = log.answers.get(QUESTION)
    for command in (
        proxy("web", status="critical"),
        proxy("db", "d", is_direct=True, status="critical", meta={"version": "2"}),
        proxy("web", "replica", address="10.2.0.9"),
        DeregisterEntity("n", service_id="replica"),
        RegisterEntity(node("other"), service("plain"), ()),
        entry("service-defaults", "web", Protocol="http"),
        entry("service-resolver", "web", ConnectTimeout="1s"),
    ):
        log.do(command)
        assert answer.live, command


@pytest.mark.parametrize("seed", range(5))
def test_the_cached_list_follows_every_change_with_a_higher_index(log, seed):
    rng = Random(seed)

    def a_command():
        name, address = rng.choice(("web", "db", "edge")), rng.choice(("", "10.2.0.1", "10.2.0.2"))
        own = {"address": address, "tagged_addresses": rng.choice((None, tagged(virtual=address)))}
        gateway = service("edge", id="p", kind="terminating-gateway", **own)
        outside = {"Destination": {"Addresses": [address or "a.example"], "Port": 1}}
        at, is_direct = f"10.1.0.{rng.randrange(2)}", rng.random() < 0.3
        return rng.choice(
            (
                proxy(name, rng.choice("pq"), is_direct=is_direct, at=at, **own),
                RegisterEntity(node("n", address=at), gateway, ()),
                DeregisterEntity("n", service_id=rng.choice(("p", "q", ""))),
                entry("service-defaults", name, **rng.choice(({}, DIRECT, outside))),
                entry("proxy-defaults", "global", **rng.choice(({}, {}, DIRECT))),
                DeleteConfigEntry("service-defaults", name),
                churn.an_entry_change(rng),
            )
        )

    before = log.answers.get(QUESTION)
    for _ in range(400):
        log.do(a_command())
        answer = log.answers.get(QUESTION)
        assert answer.value == evaluate(log.state, QUESTION, log.answers).value
        assert answer.value == before.value or answer.index > before.index
        before = answer


def test_a_server_of_the_last_release_is_not_asked():
    assert not is_known(Read(QUESTION, "", "default", 0, 0.0), 15)
