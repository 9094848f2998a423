"""Policies and requests drawn at random, and their verdicts worked out with none of our code."""

from __future__ import annotations

import re
from dataclasses import dataclass
from random import Random

from lictor.connect.intentions.permissions import (
    HeaderPermission,
    HTTPPermission,
    Permission,
    Request,
)
from lictor.connect.proxycfg.snapshot import Policy, Rule

NAMES = ("web", "api", "batch", "cron")
METHODS = ("GET", "POST", "DELETE")
PATHS = ("/", "/admin", "/admin/users", "/api/v1", "/api/v22", "/healthz")
PATH_PATTERNS = (r"/api/v[0-9]+", r"/api/v.", r"/admin(/.*)?", r"/[a-z]+", r".*s", r"admin")
FIELDS = ("x-user", "x-team")
VALUES = ("eve", "Eve", "steve", "ops-7")
FIELD_TESTS = (
    {"present": True},
    {"exact": "eve"},
    {"exact": "eve,ops-7"},
    {"exact": "EVE", "ignore_case": True},
    {"prefix": "ops"},
    {"suffix": "eve"},
    {"contains": "te"},
    {"regex": r"[a-z]+-\d"},
    {"regex": r".ve"},
)
SPELLINGS = (
    lambda path: f"{path}?next=/admin",
    lambda path: f"/{path}",
    lambda path: f"/healthz/..{path}",
    lambda path: f"/.{path}",
    lambda path: path.replace("a", "%61"),
)
"""Other ways to ask for a path."""


@dataclass(frozen=True)
class Call:
    """What a source does."""

    source: str
    sent: Request | None = None
    """``None`` for a connection as such."""
    meant: str = ""
    """The path, however it was spelt."""


def a_permission(rng: Random) -> Permission:
    fields = rng.choice(
        [
            {"path_exact": rng.choice(PATHS)},
            {"path_prefix": rng.choice(PATHS)},
            {"path_regex": rng.choice(PATH_PATTERNS)},
            {},
        ]
    )
    if rng.random() < (0.3 if fields else 0.7):
        fields["header"] = tuple(
            HeaderPermission(name=name, invert=rng.random() < 0.25, **rng.choice(FIELD_TESTS))
            for name in rng.sample([*FIELDS, "X-User"], rng.choice([1, 1, 2]))
        )
    if not fields or rng.random() < 0.3:
        fields["methods"] = tuple(rng.sample(METHODS, rng.randint(1, 2)))
    return Permission(action=rng.choice(["allow", "deny"]), http=HTTPPermission(**fields))


def a_policy(rng: Random) -> Policy:
    """Rules of ``db`` and of everybody, at most one for each pair."""
    rules = {}
    for _ in range(rng.randint(0, 9)):
        source, destination = rng.choice([*NAMES, "*"]), rng.choice(["db", "db", "*"])
        if destination == "db" and rng.random() < 0.7:
            fields = {"permissions": tuple(a_permission(rng) for _ in range(rng.randint(1, 8)))}
        else:
            fields = {"action": rng.choice(["allow", "deny"])}
        rules[source, destination] = Rule(source=source, destination=destination, **fields)
    found = list(rules.values())
    rng.shuffle(found)
    return Policy(rules=tuple(found), default_allow=rng.random() < 0.5)


def a_call(rng: Random) -> Call:
    source = rng.choice([*NAMES, "stranger"])
    if rng.random() < 0.3:
        return Call(source)
    path = rng.choice(PATHS) + (";v=1" if rng.random() < 0.05 else "")
    names = rng.choices([*FIELDS, "X-USER", "x_user"], [10, 10, 5, 1], k=rng.randint(0, 3))
    sent = Request(
        method=rng.choice(METHODS),
        path=rng.choice(SPELLINGS)(path) if rng.random() < 0.3 else path,
        headers=tuple((name, rng.choice(VALUES)) for name in names),
    )
    return Call(source, sent, path)


@dataclass(frozen=True)
class Expected:
    """A verdict, and what it hangs on."""

    allowed: bool
    rule: Rule | None = None
    permission: int | None = None
    ambiguous: bool = False
    """Whether the request is refused because it could be read in two ways."""


def by_hand(policy: Policy, call: Call) -> Expected:
    """The four places that a rule can be in, one by one."""
    known = {(rule.source, rule.destination): rule for rule in policy.rules}
    places = ((call.source, "db"), ("*", "db"), (call.source, "*"), ("*", "*"))
    if not (found := [known[ends] for ends in places if ends in known]):
        return Expected(policy.default_allow)
    rule = found[0]
    if not rule.permissions or call.sent is None:
        return Expected(rule.action == "allow", rule)
    falls_through = policy.default_allow and all(each.action != "deny" for each in found)
    lists = [each.permissions for each in found if each.permissions]
    if not falls_through or lists[0][-1].action == "allow":
        lists = lists[:1]
    if any(_is_ambiguous(each.http, call) for permissions in lists for each in permissions):
        return Expected(False, rule, ambiguous=True)
    for at, permissions in enumerate(lists):
        for position, permission in enumerate(permissions):
            if _holds(permission.http, call):
                return Expected(permission.action == "allow", rule, None if at else position)
    return Expected(falls_through and lists[-1][-1].action == "deny", rule)


def _is_ambiguous(http: HTTPPermission, call: Call) -> bool:
    if ";" in call.meant and (http.path_exact or http.path_prefix or http.path_regex):
        return True
    names = [name.lower() for name, _ in call.sent.headers]
    if any(names.count(field.name.lower()) > 1 for field in http.header if not field.present):
        return True
    looked_at = {field.name.lower() for field in http.header}
    return "x-user" in looked_at and "x_user" in dict(call.sent.headers)


def _holds(http: HTTPPermission, call: Call) -> bool:
    path = http.path_regex or re.escape(http.path_exact) or f"{re.escape(http.path_prefix)}.*"
    return (
        re.fullmatch(path, call.meant) is not None
        and call.sent.method in (http.methods or METHODS)
        and all(_has(field, call.sent) != field.invert for field in http.header)
    )


def _has(field: HeaderPermission, sent: Request) -> bool:
    values = [value for name, value in sent.headers if name.lower() == field.name.lower()]
    pattern = field.regex or field.exact or f"{field.prefix}.*{field.contains}.*{field.suffix}"
    flags = re.IGNORECASE if field.ignore_case else 0
    return bool(values) and re.fullmatch(pattern, ",".join(values), flags) is not None
