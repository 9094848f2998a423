"""What other intentions would change."""

import msgspec
import pytest

from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Permission
from lictor.connect.intentions.plan import changes, merge_flows, sort_changes
from lictor.connect.proxycfg.snapshot import Rule


def seen(source="web", destination="api", path="", method="", count=1, allowed=True, last=9):
    return Flow(
        source=source, destination=destination, protocol="http" if path else "tcp", method=method,
        path=path, allowed=allowed, count=count, first_seen=1, last_seen=last,
    )  # fmt: skip


def effects(flows, before, after, *, default_allow=True):
    found = changes(merge_flows(flows), before=before, after=after, default_allow=default_allow)
    return [one.effect for one in sort_changes(found)]


def allow(**http):
    return Permission(action="allow", http=HTTPPermission(**http))


def deny(**http):
    return Permission(action="deny", http=HTTPPermission(**http))


LETS = Rule("web", "api", "allow")
BARS = Rule("web", "api", "deny")
READS = Rule("web", "api", permissions=(allow(methods=("GET",)),))
DENIED = msgspec.structs.replace(seen(allowed=False), protocol="http")
GET = seen(path="/users/:id", method="GET")
PUT = seen(path="/users/:id", method="PUT")


@pytest.mark.parametrize(
    ("flow", "before", "after", "effect"),
    [
        (seen(), [LETS], [BARS], ["breaks"]),
        (seen(), [BARS], [LETS], ["opens"]),
        (seen(), [LETS], [Rule("*", "api", "allow")], []),
        (seen(), [], [Rule("*", "api", "deny")], ["breaks"]),
        (seen("other"), [LETS], [BARS], []),
        (seen(), [LETS], [Rule("web", "API", "deny")], ["breaks"]),  # one that is spelt otherwise
        (seen(), [LETS], [READS], ["breaks"]),  # a connection satisfies no permission
        (GET, [LETS], [READS], []),
        (PUT, [BARS], [READS], []),
        (PUT, [LETS], [READS], ["breaks"]),
        (DENIED, [BARS], [LETS], ["opens"]),
        (DENIED, [BARS], [READS], ["may open"]),
        (DENIED, [BARS], [Rule("web", "api", permissions=(deny(methods=("PUT",)),))], ["may open"]),
        (
            PUT, [LETS], [Rule("web", "api", permissions=(deny(path_exact="/users/1"),))],
            ["may break"],
        ),
        (PUT, [BARS], [Rule("web", "api", permissions=(deny(path_prefix="/users/1"),))],
         ["may open"]),
        (PUT, [LETS], [Rule("web", "api", permissions=(deny(path_exact="/admin"),))], []),
        (
            GET, [LETS],
            [Rule("web", "api", permissions=(
                deny(header=(HeaderPermission(name="x", present=True),)),))],
            ["may break"],
        ),
    ],
)  # fmt: skip
def test_effects(flow, before, after, effect):
    assert effects([flow], before, after) == effect


def test_identical_verdicts_and_reasons_are_no_change():
    some = deny(path_exact="/users/1")
    before = Rule("web", "api", permissions=(some,))
    after = Rule("web", "api", permissions=(deny(path_exact="/admin"), some))
    assert effects([GET], [before], [after]) == []
    other = Rule("web", "api", permissions=(deny(path_exact="/users/2"),))
    assert effects([GET], [before], [other]) == ["may break"]


def test_a_change_names_the_deciding_rule_before_and_after():
    flows = [seen(count=2, allowed=True), seen(count=3, allowed=False, last=12)]
    (change,) = changes(merge_flows(flows), before=[LETS], after=[], default_allow=False)
    assert (change.count, change.first_seen, change.last_seen) == (5, 1, 12)
    assert [one.reason for one in change.before] == ["web => api (allow, precedence 9)"]
    assert [one.reason for one in change.after] == [
        "no intention matches; the default policy denies it"
    ]


def test_the_most_severe_and_frequent_come_first():
    flows = [
        seen("a", count=1), seen("b", count=5), seen("c", count=9),
        msgspec.structs.replace(GET, source="d"),
    ]  # fmt: skip
    before = [Rule("c", "api", "deny")]
    after = [
        Rule("a", "api", "deny"), Rule("b", "api", "deny"), Rule("c", "api", "allow"),
        Rule("d", "api", permissions=(deny(path_regex="/users/[0-4]+"),)),
    ]  # fmt: skip
    found = sort_changes(changes(flows, before=before, after=after, default_allow=True))
    assert [(one.source, one.effect) for one in found] == [
        ("b", "breaks"), ("a", "breaks"), ("d", "may break"), ("c", "opens"),
    ]  # fmt: skip
