"""The entries of ``db`` and of ``*``, drawn at random with paths and JWTs, and calls of ``web``."""

from itertools import product

from lictor.connect.intentions.jwt_config import JWTRequirement, ProviderReference
from lictor.connect.intentions.match import decide
from lictor.connect.intentions.permissions import HTTPPermission, Permission, Request
from lictor.connect.proxycfg.snapshot import Rule

PREFIXES = ("/a", "/a/b", "/b", "/c")
REQUESTS = tuple(product((*PREFIXES, "/d"), ("", "p", "q", "pq")))
"""A path, and the providers of which the request has a valid token, one letter each."""


def required(provider):
    return JWTRequirement(providers=(ProviderReference(name=provider),))


def draw(rng):
    def some_jwt():
        return required(rng.choice("pq")) if rng.random() < 0.2 else None

    def action():
        return rng.choice(["allow", "deny"])

    rules = []
    for destination in ("db", "*"):
        jwt = some_jwt()
        for source in rng.sample(["web", "other", "*"], rng.randint(0, 3)):
            fields = {"action": action()}
            if destination == "db" and rng.random() < 0.7:
                paths = (HTTPPermission(path_prefix=each) for each in rng.sample(PREFIXES, 2))
                permissions = (
                    Permission(action=action(), http=each, jwt=some_jwt()) for each in paths
                )
                fields = {"permissions": tuple(permissions)}
            rules.append(Rule(source=source, destination=destination, jwt=jwt, **fields))
    return tuple(rules)


def verdict(rules, path, issuers, *, default):
    """For a request of ``web`` to ``db``; without a ``path``, for a connection."""
    return decide(
        rules,
        source="web",
        destination="db",
        default_allow=default,
        request=Request(method="GET", path=path) if path else None,
        jwt_refusal=lambda needed: "" if needed.providers[0].name in issuers else "no token",
    )
