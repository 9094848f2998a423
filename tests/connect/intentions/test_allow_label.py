"""The label ``lictor.allow``, from a container's labels to the decision of the built-in proxy."""

import msgspec
import pytest

from lictor.connect.intentions.allow_label import CONFIG_KEY, LABEL, AllowList
from lictor.connect.intentions.permissions import HTTPPermission, Permission, Request
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.records import PUBLIC_PORTS
from lictor.connect.units.labels import Port, Unusable
from lictor.connect.units.mesh_labels import requested

DECLARED = 5432
CALLS = [(source, port) for source in ("web", "prometheus") for port in (0, DECLARED, 9187, 7)]


def unit(label, **options):
    labels = {"lictor.mesh": "tcp", "lictor.service": "db"}
    labels |= {} if label is None else {LABEL: label}
    return requested(labels, [Port(DECLARED)], (), published=(), **options)


def rbac(label, *rules, public="", **policy):
    allow_list = AllowList.of_proxy({CONFIG_KEY: label}, {PUBLIC_PORTS: public}, DECLARED)
    given = Policy(rules=rules, allow_list=allow_list, **{"default_allow": True} | policy)
    return RBACFilter(msgspec.msgpack.decode(msgspec.msgpack.encode(given), type=Policy), "db")


def admitted(rbac_filter):
    return {call for call in CALLS if rbac_filter.admit(*call).allowed}


@pytest.mark.parametrize(
    ("label", "scope", "normalized"),
    [
        (None, "shop", None),
        ("", "shop", ""),
        (" web ,prometheus:9187, web,", "", "prometheus:9187, web"),
        ("web, api--blog:80, backup--", "shop", "api--blog:80, backup, web--shop"),
        ("backup--:22", "", "backup:22"),
        ("*, *--monitoring:9187", "shop", "*--monitoring:9187, *--shop"),
        ("*:80", "shop", "*--shop:80"),
        ("*--shop", "", "*--shop"),
    ],
)
def test_a_bare_name_means_the_same_project(label, scope, normalized):
    assert unit(label, scope=scope).allow == normalized


@pytest.mark.parametrize(
    "label",
    [
        *("*", "web api", "web:", ":80", "web:0", "web:65536", "web:80/udp", "web:80:81", "[web]"),
        *("*:80", "*--", "*-shop", "*shop", "web--*", "*--*", "w*--shop"),
        "web:\N{ARABIC-INDIC DIGIT ONE}",
        pytest.param(",".join(f"web:{port}" for port in range(1, 40)), id="many ports"),
        pytest.param(",".join(f"web{number}" for number in range(300)), id="many callers"),
    ],
)
def test_an_invalid_label_is_refused_and_admits_nobody_in_a_registration(label):
    with pytest.raises(Unusable, match=LABEL):
        unit(f"prometheus, {label}", scope="")
    assert not admitted(rbac(f"prometheus, {label}"))


@pytest.mark.parametrize("label", ["", None, ["web"], True])
def test_an_empty_label_or_one_that_is_no_text_admits_nobody(label):
    assert not admitted(rbac(label))


@pytest.mark.parametrize(
    ("label", "ports"),
    [
        ("web", {0, DECLARED, 9187, 7}),
        ("web:7, web", {0, DECLARED, 9187, 7}),
        ("web:9187, web:7", {9187, 7}),
        (f"web:{DECLARED}", {0, DECLARED}),
        ("Web", set()),
    ],
)
def test_a_caller_gets_in_at_its_ports(label, ports):
    assert admitted(rbac(label)) == {("web", port) for port in ports}


@pytest.mark.parametrize(
    ("source", "ports"),
    [
        ("web--shop", {0, 9187, 7}),
        ("a--b--shop", {0, 9187, 7}),
        ("prometheus--monitoring", {9187}),
        ("probe--monitoring", {9187, 7}),
        ("root--monitoring", {0, 9187, 7}),
        *((name, set()) for name in ("shop", "--shop", "web-shop", "web--shop2", "web--shop--x")),
    ],
)
def test_a_wildcard_admits_a_whole_scope_beside_other_entries(source, ports):
    label = "*--shop, web--shop:7, *--monitoring:9187, probe--monitoring:7, root--monitoring"
    assert {port for port in (0, 9187, 7) if rbac(label).admit(source, port).allowed} == ports


def test_a_listed_caller_still_needs_the_intentions():
    assert not admitted(rbac("web", Rule(source="web", destination="db", action="deny")))
    assert not admitted(rbac("web", default_allow=False))
    assert not admitted(rbac("web", closed="stale"))


def test_a_public_port_is_left_to_the_intentions():
    deny = Rule(source="prometheus", destination="db", action="deny")
    assert admitted(rbac("", deny, public=str(DECLARED))) == {("web", 0), ("web", DECLARED)}


def test_requests_need_both_the_label_and_the_permissions():
    get_only = (Permission(action="allow", http=HTTPPermission(methods=("GET",))),)
    rbac_filter = rbac("web", Rule(source="*", destination="db", action="", permissions=get_only))
    get, put = (Request(method=method, path="/", headers=()) for method in ("GET", "PUT"))
    assert rbac_filter.permit("web", get).allowed
    assert not rbac_filter.permit("web", put).allowed
    for denied in (rbac_filter.permit("api", get), rbac_filter.admit_http("api")):
        assert (denied.allowed, denied.rule) == (False, LABEL)
        assert LABEL in denied.reason
        assert LABEL in denied.summary
