"""What becomes of traffic, by what the entries say."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.discovery.chain import Chain, ChainSplit, Overrides, heaviest
from lictor.connect.discovery.compiler import NoChain, compile_chain
from lictor.registry.config_entries.validation import kind_of, read_entry

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"


class Given:
    """Entries from documents, as chains are made of them."""

    def __init__(self, *documents):
        self.found = {}
        for document in documents:
            kind, rest = kind_of(document)
            entry = read_entry(kind, rest)
            self.found[kind, entry.name] = entry

    def router(self, service):
        return self.found.get(("service-router", service))

    def splitter(self, service):
        return self.found.get(("service-splitter", service))

    def resolver(self, service):
        return self.found.get(("service-resolver", service))

    def defaults(self, service):
        return self.found.get(("service-defaults", service))

    def proxy_defaults(self):
        return self.found.get(("proxy-defaults", "global"))


TWENTY_TWO_SECONDS = {"connect_timeout": "22s", "connect_timeout_ns": 22 * 10**9}
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


def resolver(name, **more):
    return {"Kind": "service-resolver", "Name": name, **more}


def splitter(name, *splits):
    legs = [{"Weight": weight, "Service": service} for weight, service in splits]
    return {"Kind": "service-splitter", "Name": name, "Splits": legs}


def router(name, *destinations):
    routes = [{"Destination": destination} for destination in destinations]
    return {"Kind": "service-router", "Name": name, "Routes": routes}


def compiled(service, *documents, **overrides):
    return compile_chain(
        Given(*documents),
        service,
        datacenter="dc1",
        trust_domain=DOMAIN,
        overrides=Overrides(**overrides),
    )


def test_an_unknown_service_has_one_target():
    found = compiled("web")
    assert found.start_node == "resolver:web.default.dc1"
    assert found.protocol == "tcp"
    assert found.is_default
    assert found.targets["web.default.dc1"].sni == f"web.default.dc1.internal.{DOMAIN}"


def test_redirects_leave_no_node():
    found = compiled("a", resolver("a", Redirect={"Service": "b", "Datacenter": "dc2"}))
    assert list(found.nodes) == ["resolver:b.default.dc2"]
    assert not found.is_default


def test_a_zero_weight_leg_omits_its_weight():
    """As Consul has it; so a sidecar at a Consul agent must know what that means."""
    found = compiled("a", HTTP, splitter("a", (100, "a"), (0, "b")))
    encoded = msgspec.json.encode(found)
    assert b'{"NextNode":"resolver:b.default.dc1"}' in encoded
    assert msgspec.json.decode(encoded, type=Chain) == found


def test_nested_splitters_are_flattened():
    found = compiled(
        "a",
        HTTP,
        splitter("a", (50, "a"), (50, "b")),
        splitter("b", (60, "b"), (40, "c")),
    )
    splits = found.nodes["splitter:a.default"].splits
    assert [(split.weight, split.next_node) for split in splits] == [
        (50, "resolver:a.default.dc1"),
        (30, "resolver:b.default.dc1"),
        (20, "resolver:c.default.dc1"),
    ]
    assert "splitter:b.default" not in found.nodes


def test_a_router_ends_with_a_catch_all_route():
    found = compiled("a", HTTP, router("a", {"Service": "b"}))
    routes = found.nodes["router:a.default"].routes
    assert [route.next_node for route in routes] == [
        "resolver:b.default.dc1",
        "resolver:a.default.dc1",
    ]
    assert routes[-1].definition.match.http.path_prefix == "/"


def test_only_the_requested_services_router_applies():
    found = compiled("a", HTTP, splitter("a", (100, "b")), router("b", {"Service": "c"}))
    assert set(found.nodes) == {"splitter:a.default", "resolver:b.default.dc1"}


def test_subset_failover_overrides_the_wildcard():
    entry = resolver(
        "a",
        Subsets={"v1": {}, "v2": {}},
        Failover={"v1": {"ServiceSubset": "v2"}, "*": {"Datacenters": ["dc2", "dc3"]}},
    )
    found = compiled("a", HTTP, entry, router("a", {"ServiceSubset": "v1"}))
    assert found.nodes["resolver:v1.a.default.dc1"].resolver.failover.targets == (
        "v2.a.default.dc1",
    )
    assert found.nodes["resolver:a.default.dc1"].resolver.failover.targets == (
        "a.default.dc2",
        "a.default.dc3",
    )


def test_failover_targets_are_tried_in_order():
    targets = [{"Service": "b"}, {"Datacenter": "dc2"}, {"ServiceSubset": "v1"}]
    entry = resolver("a", Subsets={"v1": {}}, Failover={"*": {"Targets": targets}})
    found = compiled("a", entry)
    assert found.nodes["resolver:a.default.dc1"].resolver.failover.targets == (
        "b.default.dc1",
        "a.default.dc2",
        "v1.a.default.dc1",
    )


def test_a_splitter_hashes_as_its_resolvers_do():
    balancer = {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}
    found = compiled(
        "a",
        HTTP,
        splitter("a", (50, "b"), (50, "c")),
        resolver("c", LoadBalancer=balancer, RequestTimeout="9s"),
    )
    assert found.nodes["splitter:a.default"].load_balancer.policy == "maglev"
    assert found.nodes["resolver:c.default.dc1"].load_balancer.policy == "maglev"
    assert found.nodes["resolver:c.default.dc1"].resolver.request_timeout == "9s"


def test_headers_of_nested_splits_are_merged():
    def leg(service, **headers):
        split = {"Weight": 100, "Service": service, "RequestHeaders": {"Set": headers}}
        return {"Kind": "service-splitter", "Splits": [split]}

    found = compiled(
        "a", HTTP, {**leg("b", x="1", y="1"), "Name": "a"}, {**leg("c", y="2"), "Name": "b"}
    )
    (split,) = found.nodes["splitter:a.default"].splits
    assert split.definition.request_headers.set == {"x": "1", "y": "2"}


def test_failover_to_the_same_target_is_dropped():
    found = compiled("a", resolver("a", Failover={"*": {"Service": "a"}}))
    assert found.nodes["resolver:a.default.dc1"].resolver.failover is None


@pytest.mark.parametrize(
    ("documents", "words"),
    [
        ([splitter("a", (100, "a"))], 'uses a protocol "tcp" that does not permit'),
        (
            [HTTP, router("a", {"Service": "b"}), {"Kind": "service-defaults", "Name": "b",
                                                   "Protocol": "tcp"}],
            '"http".*"b".*"tcp"',
        ),
        (
            [HTTP, splitter("a", (100, "b")), splitter("b", (100, "a"))],
            "cycle: splitter:a.default -> splitter:b.default ->",
        ),
        (
            [
                HTTP,
                router("a", {"Service": "b"}),
                splitter("b", (100, "c")),
                splitter("c", (100, "b")),
            ],
            "cycle: router:a.default -> splitter:b.default -> splitter:c.default ->",
        ),
        (
            [
                resolver("a", Redirect={"Service": "b"}),
                resolver("b", Redirect={"Service": "c"}),
                resolver("c", Redirect={"Service": "b"}),
            ],
            "cycle: a.default.dc1 -> b.default.dc1 -> c.default.dc1 -> b.default.dc1$",
        ),
        (
            [resolver("a", Redirect={"Service": "b"}), resolver("b", Redirect={"Service": "a"})],
            "cycle: a.default.dc1 -> b.default.dc1 ->",
        ),
        (
            [HTTP, router("a", {"Service": "b", "ServiceSubset": "v1"})],
            '"b".*subset "v1"',
        ),
    ],
)  # fmt: skip
def test_contradictions_are_named(documents, words):
    with pytest.raises(NoChain, match=words):
        compiled("a", *documents)


def test_an_override_to_tcp_leaves_the_resolver_alone():
    found = compiled("a", HTTP, splitter("a", (100, "b")), protocol="tcp")
    assert list(found.nodes) == ["resolver:a.default.dc1"]
    assert len(found.customization_hash) == 8


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        ({"protocol": "grpc"}, "ef15b5b5"),
        ({"mesh_gateway": "local"}, "c225dc1c"),
        ({"protocol": "tcp", **TWENTY_TWO_SECONDS}, "b5b0fc8e"),
        ({"protocol": "grpc", "mesh_gateway": "none"}, "b77af3a7"),
    ],
)
def test_customization_hashes_match_consuls(overrides, expected):
    found = compile_chain(
        Given(),
        "web",
        datacenter="dc2",
        home="dc1",
        trust_domain=DOMAIN,
        overrides=Overrides(**overrides),
    )
    assert found.customization_hash == expected


def test_an_empty_override_is_no_customization():
    assert not compiled("a", HTTP, protocol="http", connect_timeout="5s").customization_hash


@pytest.mark.parametrize(
    ("config", "protocol"),
    [
        ({"Protocol": "HTTP"}, "http"),
        ({"protocol": "grpc", "PROTOCOL": "http"}, "grpc"),
        ({"protocol": ["http2"]}, "http2"),
        ({"protocol": {"a": 1}}, "tcp"),
        ({}, "tcp"),
    ],
)
def test_the_proxy_defaults_protocol_is_parsed_leniently(config, protocol):
    shared = {"Kind": "proxy-defaults", "Name": "global", "Config": config}
    assert compiled("a", shared).protocol == protocol


def test_service_defaults_without_a_protocol_inherit():
    assert compiled("a", HTTP, {"Kind": "service-defaults", "Name": "a"}).protocol == "http"


def test_an_empty_resolver_is_the_default():
    assert compiled("a", resolver("a")).is_default
    assert not compiled("a", resolver("a", ConnectTimeout="3s")).is_default


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"Subsets": {"v1": {}}}, "subsets"),
        ({"Redirect": {"Datacenter": "dc2"}}, "redirects"),
        ({"Failover": {"*": {"Datacenters": ["dc2"]}}}, "failover"),
    ],
)
def test_external_services_cannot_select_instances(fields, words):
    outside = {"Kind": "service-defaults", "Name": "a", "ExternalSNI": "a.example"}
    with pytest.raises(NoChain, match=f"{words}.*ExternalSNI"):
        compiled("a", outside, resolver("a", **fields))


names = st.sampled_from("abcdef")
entries = st.lists(
    st.one_of(
        st.builds(lambda n, s: resolver(n, Redirect={"Service": s}), names, names),
        st.builds(lambda n, s: resolver(n, Failover={"*": {"Service": s}}), names, names),
        st.builds(lambda n, a, b: splitter(n, (50, a), (50, b + "x")), names, names, names),
        st.builds(lambda n, s: router(n, {"Service": s}), names, names),
    ),
    max_size=12,
)


@given(entries)
def test_any_entries_make_a_whole_chain_or_are_refused(documents):
    try:
        found = compiled("a", HTTP, *documents)
    except NoChain:
        return
    assert found.start_node in found.nodes
    for node in found.nodes.values():
        onward = [*(r.next_node for r in node.routes), *(s.next_node for s in node.splits)]
        assert all(key in found.nodes for key in onward)
        if node.type == "splitter":
            assert sum(split.weight for split in node.splits) == pytest.approx(100, abs=0.1)
            assert all(not key.startswith("splitter:") for key in onward)
        if node.resolver:
            failover = node.resolver.failover.targets if node.resolver.failover else ()
            assert {node.resolver.target, *failover} <= set(found.targets)


def test_splitters_may_nest_deeper_than_the_stack():
    nested = [splitter(f"s{level}", (100, f"s{level + 1}")) for level in range(1200)]
    chain = compiled("s0", HTTP, *nested)
    assert [target.service for target in chain.targets.values()] == ["s1200"]


def test_legs_that_would_multiply_are_refused_before_they_are_copied(monkeypatch):
    copied = []
    monkeypatch.setattr(
        "lictor.connect.discovery.chain._nested", lambda _, leg: copied.append(leg) or leg
    )
    below = splitter("below", *((1, f"s{number}") for number in range(100)))
    above = splitter("above", *((0.1, "below") for _ in range(1000)))
    for number, leg in enumerate(above["Splits"]):
        leg["Namespace"] = f"n{number}"
    with pytest.raises(NoChain, match="too large"):
        compiled("above", HTTP, below, above)
    assert len(copied) <= 10_100


def test_the_heaviest_target_counts_all_its_splits():
    shares = ((30, "a"), (40, "b"), (30, "a"))
    assert heaviest(ChainSplit(weight=weight, next_node=to) for weight, to in shares) == "a"
