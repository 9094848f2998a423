"""The data planes while the datacenter changes its trust domain."""

import re

import pytest
from msgspec.structs import replace
from support.mesh.authority import DOMAIN, OTHER_DOMAIN, authority, uri
from support.mesh.worker import PUBLIC, WorkerHarness, endpoint, snapshot, upstream

from lictor.connect.proxycfg.snapshot import Cluster
from lictor.connect.xds import sidecar
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import CLUSTER, EXTENSION, LISTENER, SECRET, Definition

THIRD_DOMAIN = "third.consul"
PHASES = (
    {},
    {"other_trust_domains": (OTHER_DOMAIN,)},
    {"trust_domain": OTHER_DOMAIN, "other_trust_domains": (DOMAIN,), "first_trust_domain": DOMAIN},
    {"trust_domain": OTHER_DOMAIN, "first_trust_domain": DOMAIN},
)
ACCEPTED = ({DOMAIN}, {DOMAIN, OTHER_DOMAIN}, {DOMAIN, OTHER_DOMAIN}, {OTHER_DOMAIN})
DOMAINS = (DOMAIN, OTHER_DOMAIN, THIRD_DOMAIN)


def in_phase(phase):
    """A sidecar of ``db``, which ``web`` may call, with the upstream ``cache``."""
    domain = phase.get("trust_domain", DOMAIN)
    identity = uri("cache", domain=domain)
    cluster = Cluster(
        name="t",
        sni=f"cache.{domain}",
        label=f"cache.{DOMAIN}" if phase else "",
        identity=identity,
        endpoints=(replace(endpoint(1), identity=identity),),
    )
    cache = upstream(clusters={"t": cluster})
    return snapshot(authority().leaf(uri("db")), upstreams=(cache,), **phase)


@pytest.mark.parametrize(("phase", "accepted"), list(zip(PHASES, ACCEPTED, strict=True)))
def test_the_built_in_proxy_accepts_the_same_services_in_each_domain(phase, accepted):
    for domain in DOMAINS:
        for caller, callee in (("web", "cache"), ("guest", "other")):
            world = WorkerHarness(in_phase(phase))
            works = domain in accepted and caller == "web"
            world.peer(authority().leaf(uri(caller, domain=domain)))
            assert bool(world.applications) == works
            callers = world.sidecar(endpoint(1), authority().leaf(uri(callee, domain=domain)))
            world.call().send(b"question")
            assert (callers[0].pump().received == b"question") == works


def envoy(phase, protocol):
    given = in_phase(phase)
    given = replace(given, public=replace(given.public, bind=PUBLIC, protocol=protocol))
    client = Client(node_id="db", has_lictor_bootstrap=True, reports_traffic=True)
    built = (it for part in sidecar.parts(given, client) for it in part.build(*part.arguments))
    return {(it.type_url, it.name): it.config for it in built if isinstance(it, Definition)}


def matches(config, identity):
    """Whether any string matcher in ``config`` matches."""
    if isinstance(config, list):
        return any(matches(each, identity) for each in config)
    return isinstance(config, dict) and (
        config.get("exact") == identity
        or identity.startswith(config.get("prefix", "?"))
        or bool(re.fullmatch(config.get("regex", ""), identity))
        or matches(list(config.values()), identity)
    )


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_envoy_accepts_each_domain_and_keeps_its_listeners(protocol):
    before = envoy({}, protocol)
    for phase, accepted in zip(PHASES, ACCEPTED, strict=True):
        resources = envoy(phase, protocol)
        assert resources.keys() == before.keys()
        assert all(resources[key] == before[key] for key in before if key[0] == LISTENER)
        handshake = resources[SECRET, f"lictor.{'peers' if protocol == 'tcp' else 'members'}.db"]
        requests = resources[EXTENSION, "lictor.rbac.db"]
        for domain in DOMAINS:
            assert matches(handshake, uri("web", domain=domain)) == (domain in accepted)
            cluster = resources[CLUSTER, f"cache.{DOMAIN}"]
            assert matches(cluster, uri("cache", domain=domain)) == (domain in accepted)
            assert not matches(requests, uri("guest", domain=domain))
        # also on a connection that outlasts its trust domain
        assert all(matches(requests, uri("web", domain=each)) for each in {DOMAIN, *accepted})
