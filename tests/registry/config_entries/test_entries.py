"""Config entry writes: CAS, discovery chain validation and intentions."""

import pytest
from support.catalog import Log, source_intention

from lictor.connect.discovery.config_entries import links
from lictor.registry.config_entries.bootstrap import bootstrap_commands
from lictor.registry.config_entries.validation import kind_of, read_entry, read_intentions
from lictor.registry.errors import InvalidConfig, Refused
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    SetConfigEntry,
    SetIntention,
    SetServiceIntentions,
)
from lictor.registry.model.questions.mesh import CompileChain, ListConfigEntries, ReadConfigEntry
from lictor.registry.state.store import State


class Registry(Log):
    def write(self, kind, name, *, cas=None, **more):
        return self.commit(SetConfigEntry(read_entry(kind, {"Name": name, **more}), cas))


@pytest.fixture
def registry():
    return Registry()


def test_compare_and_set(registry):
    assert registry.write("service-defaults", "a", cas=0)
    assert not registry.write("service-defaults", "a", cas=0, Protocol="http")
    assert registry.write("service-defaults", "a", cas=1, Protocol="http")
    assert not registry.commit(DeleteConfigEntry("service-defaults", "a", cas=1))
    found = registry.value(ReadConfigEntry("service-defaults", "a"))
    assert (found.protocol, found.create_index, found.modify_index) == ("http", 1, 3)
    assert registry.commit(DeleteConfigEntry("service-defaults", "a", cas=3))


def test_a_write_that_would_break_a_chain_changes_nothing(registry):
    registry.write("service-defaults", "a", Protocol="http")
    registry.write("service-splitter", "a", Splits=[{"Weight": 100}])
    with pytest.raises(Refused, match="does not permit advanced routing"):
        registry.commit(DeleteConfigEntry("service-defaults", "a"))
    with pytest.raises(Refused, match="does not permit advanced routing"):
        registry.write("service-defaults", "a", Protocol="tcp")
    assert registry.value(ReadConfigEntry("service-defaults", "a")).protocol == "http"


def test_transitive_dependents_are_validated(registry):
    registry.write("proxy-defaults", "global", Config={"protocol": "http"})
    registry.write("service-splitter", "b", Splits=[{"Weight": 100, "Service": "c"}])
    registry.write("service-splitter", "a", Splits=[{"Weight": 100, "Service": "b"}])
    with pytest.raises(Refused, match="cycle"):
        registry.write("service-splitter", "c", Splits=[{"Weight": 100, "Service": "a"}])
    with pytest.raises(Refused, match="does not permit"):
        registry.write("service-defaults", "c", Protocol="tcp")


def test_gateway_and_service_protocols_must_match(registry):
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "a"}]}
    with pytest.raises(Refused, match=r"listener.*Protocol"):
        registry.write("ingress-gateway", "g", Listeners=[listener])
    registry.write("service-defaults", "a", Protocol="http")
    registry.write("ingress-gateway", "g", Listeners=[listener])
    with pytest.raises(Refused, match=r"listener.*Protocol"):
        registry.commit(DeleteConfigEntry("service-defaults", "a"))


def test_a_chain_wakes_for_its_own_entries_only(registry):
    question = CompileChain("a", "dc1")
    answer = registry.answers.get(question)
    registry.write("service-defaults", "other")
    assert answer.live
    registry.write("service-resolver", "a", ConnectTimeout="9s")
    assert not answer.live
    node = next(iter(registry.value(question).nodes.values()))
    assert node.resolver.connect_timeout == "9s"


def test_intention_api_and_config_entry_share_records(registry):
    registry.commit(
        SetIntention("db", source_intention("web", legacy_id="1", legacy_create_time=7))
    )
    (entry,) = registry.value(ListConfigEntries("service-intentions"))
    assert [source.name for source in entry.sources] == ["web"]
    document = {"Name": "db", "Sources": [{"Name": "web", "Action": "deny"}, {"Name": "*",
                "Action": "deny"}]}  # fmt: skip
    drafted = SetServiceIntentions(read_intentions(document))
    registry.commit(SetIntention("db", source_intention("*", legacy_id="2")))  # a concurrent write
    registry.commit(drafted)
    found = registry.value(ReadConfigEntry("service-intentions", "db"))
    assert [(s.name, s.action, s.legacy_id) for s in found.sources] == [
        ("web", "deny", "1"),
        ("*", "deny", "2"),
    ]
    registry.commit(DeleteIntention("db", "web"))
    registry.commit(DeleteIntention("db", "*"))
    assert registry.value(ReadConfigEntry("service-intentions", "db")) is None


@pytest.mark.parametrize(
    ("document", "words"),
    [
        ({}, "Name is required"),
        ({"Name": "a"}, "Sources is empty"),
        ({"Name": "a", "Sources": [{"Name": "b"}]}, 'Action is ""'),
        ({"Name": "a", "Sources": [{"Action": "allow"}]}, r"Sources\[0\].Name is required"),
        ({"Name": "a*", "Sources": [{"Name": "b"}]}, "whole name"),
        ({"Name": "a", "Sources": [{"Name": "b", "Action": "allow"}] * 2}, "repeats"),
        ({"Name": "*", "Sources": [{"Name": "b", "Permissions": [{"Action": "allow"}]}]},
         "named destination"),
        ({"Name": "a", "Sources": [{"Name": "b", "Action": "deny",
                                    "Permissions": [{"Action": "allow"}]}]}, "has both"),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [{"Action": "allow"}]}]},
         r"Permissions\[0\].HTTP is required"),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [
            {"Action": "allow", "HTTP": {"PathExact": "x"}}]}]}, 'PathExact is "x"'),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [
            {"Action": "allow", "HTTP": {"Methods": ["FOO"]}}]}]}, 'Methods has "FOO"'),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [
            {"Action": "allow", "HTTP": {"Header": [{"Name": "x"}]}}]}]}, "single test"),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [
            {"Action": "deny", "HTTP": {"PathRegex": "("}}]}]}, "regular expression"),
        ({"Name": "a", "Sources": [{"Name": "b", "Permissions": [
            {"Action": "deny", "HTTP": {"Header": [{"Name": "x", "Regex": "a{9999}"}]}}]}]},
         "regular expression"),
    ],
)  # fmt: skip
def test_refuses_rules_that_could_not_be_consulted(document, words):
    with pytest.raises(Refused, match=words):
        read_intentions(document)


def test_bootstrap_entries_are_written_once(registry):
    commands = bootstrap_commands(
        [
            {"kind": "service-defaults", "name": "a", "protocol": "http"},
            {
                "kind": "service-intentions",
                "name": "a",
                "sources": [{"name": "b", "action": "deny"}],
            },
        ]
    )
    assert [registry.commit(command) for command in commands] == [True, True]
    assert [registry.commit(command) for command in commands] == [False, False]
    with pytest.raises(InvalidConfig, match=r"config_entries.bootstrap\[0\]: invalid config entry"):
        bootstrap_commands([{"Kind": "x"}])


def test_a_snapshot_carries_entries(registry):
    registry.write("service-resolver", "a", Subsets={"v1": {"Filter": "Service.ID == x"}})
    registry.write("proxy-defaults", "global", Config={"protocol": "http"})
    registry.write(
        "service-splitter", "b", Splits=[{"Weight": 33.5}, {"Weight": 66.5, "Service": "c"}]
    )
    chunks = []
    registry.machine.snapshot()(chunks.append)
    restored = State.restored(chunks)
    assert restored.config_entries.rows == registry.machine.state.config_entries.rows


def test_links_are_the_services_an_entry_names():
    def linked(document):
        return links(read_entry(*kind_of(document)))

    assert linked({"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "b"}}) == (
        "a",
        "b",
    )
    assert linked({"Kind": "proxy-defaults", "Name": "x"}) == ()


def test_names_are_the_same_in_any_letter_case(registry):
    registry.write("service-defaults", "Web", Protocol="http")
    registry.write("service-defaults", "web", Protocol="grpc")
    (entry,) = registry.value(ListConfigEntries("service-defaults"))
    assert (entry.name, entry.protocol) == ("web", "grpc")
    assert registry.value(CompileChain("WEB", "dc1")).protocol == "grpc"
    registry.commit(SetIntention("DB", source_intention("Web")))
    with pytest.raises(Refused, match="default/Web to default/DB already exists"):
        registry.commit(SetIntention("db", source_intention("web"), only_new=True))
    registry.commit(DeleteIntention("db", "WEB"))
    assert registry.value(ListConfigEntries("service-intentions")) == []


@pytest.mark.parametrize("name", ["web", "Web"])
def test_a_services_own_chain_is_validated_before_its_dependents(registry, name):
    for service in (name, "api"):
        registry.write("service-defaults", service, Protocol="http")
    registry.write("service-router", name)
    route = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": name}}
    registry.write("service-router", "api", Routes=[route])
    with pytest.raises(Refused, match=f'chain "{name}" uses a protocol "tcp" that does not permit'):
        registry.write("service-defaults", name, Protocol="tcp")


def test_gateways_of_different_kinds_cannot_share_a_name(registry):
    registry.write("ingress-gateway", "g")
    with pytest.raises(Refused, match=r"ingress-gateway/.* exists"):
        registry.write("terminating-gateway", "G")


def test_a_service_behind_a_tcp_listener_may_change_protocol(registry):
    listener = {"Port": 80, "Protocol": "tcp", "Services": [{"Name": "a"}]}
    registry.write("ingress-gateway", "g", Listeners=[listener])
    assert registry.write("service-defaults", "a", Protocol="grpc")
