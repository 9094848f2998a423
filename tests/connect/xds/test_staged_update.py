"""The order in which a change of intentions reaches Envoy's HTTP filters."""

import pytest

from lictor.connect.intentions.jwt_config import (
    JWTProvider,
    JWTRequirement,
    KeySetSource,
    ProviderReference,
    RemoteJWKS,
)
from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.xds.client import Client
from lictor.connect.xds.compiler import Compiler
from lictor.connect.xds.resource import CLUSTER, EXTENSION
from lictor.connect.xds.resources.authorization import Destination, authorization_parts
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.staged_update import StagedUpdate
from lictor.connect.xds.stream import Request, Stream

CONTEXT = Context(client=Client(node_id="api"), trust_domains=("a.consul",))
API = Destination("api", "http")
FILTERS = tuple(API.resource(each) for each in ("normalization", "jwt", "rbac"))
CHECKS_PATHS = b'["paths"] = true'


def policy(*permissions, action="", providers=()):
    rule = Rule(source="web", destination="api", action=action, permissions=permissions or None)
    return Policy(rules=(rule,), jwt_providers=providers)


def requiring(name):
    keys = KeySetSource(remote=RemoteJWKS(uri="http://127.0.0.1:1/keys"))
    requirement = JWTRequirement(providers=(ProviderReference(name=name),))
    permission = Permission(action="allow", http=HTTPPermission(methods=("GET",)), jwt=requirement)
    provider = JWTProvider(name=name, json_web_key_set=keys, create_index=1, modify_index=1)
    return policy(permission, providers=(provider,))


ALLOW, DENY = policy(action="allow"), policy(action="deny")
PUBLIC_ONLY = policy(Permission(action="allow", http=HTTPPermission(path_prefix="/public")))


class Envoy:
    """A client that holds the filters of ``first``."""

    def __init__(self, first, *, delta=True, filters=FILTERS):
        self.compiler, self.stream = Compiler(), Stream(delta=delta)
        self.staged_update = StagedUpdate(self.stream)
        self.names = {CLUSTER: (), EXTENSION: filters}
        self.held, self.unanswered = {}, []
        for type_url, names in self.names.items():
            self.stream.receive(Request(type_url=type_url, names=names))
        self.change(first)
        self.sync()

    def change(self, new):
        self.compiler.update(authorization_parts(CONTEXT, API, new, ()))

    def read(self):
        """The short names of the resources that arrive with a new version."""
        self.staged_update.update(self.compiler.resources, self.compiler.staged)
        responses = self.stream.responses(now=0.0)
        self.unanswered += responses
        sent = [each for response in responses for each in response.resources]
        bodies = {
            each.name.removeprefix("lictor.").removesuffix(".api"): each.body for each in sent
        }
        self.held |= bodies
        return sorted(bodies)

    def answer(self, only=None, error=None):
        for response in [each for each in self.unanswered if only in {None, each.type_url}]:
            self.unanswered.remove(response)
            names = () if self.stream.delta else self.names[response.type_url]
            self.stream.receive(
                Request(type_url=response.type_url, nonce=response.nonce, names=names, error=error)
            )

    def sync(self):
        """Accept everything; return the resources of each round."""
        rounds = []
        for _ in range(10):
            self.answer()
            rounds.append(self.read())
        assert not self.unanswered
        return [each for each in rounds if each]


@pytest.mark.parametrize("delta", [True, False], ids=["delta", "sotw"])
@pytest.mark.parametrize(
    ("old", "new", "rounds"),
    [
        (ALLOW, DENY, [["rbac"]]),
        (DENY, PUBLIC_ONLY, [["normalization"], ["rbac"]]),
        (PUBLIC_ONLY, DENY, [["rbac"], ["normalization"]]),
        (ALLOW, requiring("staff"), [["jwks_cluster_staff", "jwt", "normalization"], ["rbac"]]),
        (requiring("staff"), ALLOW, [["rbac"], ["jwt", "normalization"]]),
    ],
)
def test_rbac_is_updated_after_its_dependencies_and_before_their_removal(old, new, rounds, delta):
    envoy = Envoy(old, delta=delta)
    envoy.change(new)
    assert envoy.sync() == rounds
    assert Envoy(new).held.items() <= envoy.held.items()


def test_both_providers_are_verified_while_one_replaces_the_other():
    envoy = Envoy(requiring("staff"))
    envoy.change(requiring("guests"))
    assert envoy.read() == ["jwks_cluster_guests", "jwt", "normalization"]
    assert b"jwt_payload_staff" in envoy.held["jwt"]
    assert b"jwt_payload_guests" in envoy.held["jwt"]
    envoy.answer(only=EXTENSION)
    assert envoy.read() == []  # the new keys cannot be fetched yet
    assert envoy.sync() == [["rbac"], ["jwt", "normalization"]]
    assert b"jwt_payload_staff" not in envoy.held["jwt"]


def test_changes_during_a_staged_update_wait_and_only_the_latest_is_sent():
    envoy = Envoy(DENY)
    envoy.change(PUBLIC_ONLY)
    assert envoy.read() == ["normalization"]
    for each in (DENY, ALLOW):
        envoy.change(each)
        assert envoy.read() == []
    assert CHECKS_PATHS in envoy.held["normalization"]
    assert envoy.sync() == [["rbac"], ["rbac"], ["normalization"]]
    assert envoy.held == Envoy(ALLOW).held


def test_a_rejected_filter_does_not_hold_back_rbac():
    envoy = Envoy(ALLOW)
    envoy.change(PUBLIC_ONLY)
    assert envoy.read() == ["normalization"]
    envoy.answer(error="no Lua")
    assert envoy.sync() == [["rbac"]]


def test_filters_that_the_client_does_not_use_are_not_awaited():
    envoy = Envoy(ALLOW, filters=())
    envoy.change(requiring("staff"))
    assert envoy.sync() == [["jwks_cluster_staff"]]
