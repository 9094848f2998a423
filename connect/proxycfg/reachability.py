"""Finds the failover targets whose endpoints look healthy, but lead nowhere. Pure.

A caller's endpoints are only the first hop. A target is *blocked* if the catalog knows that a later
hop has no healthy instance; what has not been answered yet blocks nothing. It is also blocked if
gossip has lost its datacenter, since nobody is left there to report that its instances failed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from lictor.connect.discovery.chain import Chain, Target

from . import agent_responses as api
from . import mesh_gateways
from .agent_api import DatacenterUnreachable, Question
from .endpoints import Conversion
from .snapshot import Cluster
from .watches import TERMINATING, AgentResponses, Reader, defaults_question, subset_query

_HEALTHY: Final = Conversion("", "")


def blocked_targets(
    chain: Chain, clusters: Mapping[str, Cluster], responses: AgentResponses
) -> set[str]:
    """The blocked targets of ``chain`` in whose place another one can serve.

    The last resort keeps its endpoints: the caller's token may be unable to see the later hop.
    """
    questions, reader, found = responses.targets(chain), responses.reader, set()
    for node in chain.nodes.values():
        names = node.resolver.targets if node.resolver else ()
        if len(names) < 2:
            continue
        serving = [name for name in names if clusters[name].endpoints]
        blocked = set()
        for name in serving:
            target, cluster = chain.targets[name], clusters[name]
            via_ours = cluster.mesh_gateway == "local" and not cluster.bypasses_gateway
            lacks_hop = (via_ours and _lacks_peer(target, reader)) or _lacks_instances(
                target, questions[name], reader
            )
            if lacks_hop or isinstance(reader.failing.get(questions[name]), DatacenterUnreachable):
                blocked.add(name)
        if len(blocked) < len(serving):
            found |= blocked
    return found


def has_only_terminating_gateways(connect: Question, reader: Reader) -> bool:
    """Whether the healthy endpoints that ``connect`` finds are all terminating gateways."""
    gateways = reader.projected(connect, _healthy_terminating_gateway)
    return bool(gateways) and len(gateways) >= len(reader.projected(connect, _HEALTHY))


def _lacks_instances(target: Target, connect: Question, reader: Reader) -> bool:
    """Whether only terminating gateways serve ``target``, and it has no healthy instance."""
    if not has_only_terminating_gateways(connect, reader):
        return False
    path, where = f"/v1/health/service/{target.service}", (("dc", target.datacenter),)
    subset = Question(path, (*where, *subset_query(target.subset)))
    entry = Question(defaults_question(target.service).path, where, optional=True)
    defaults = reader.read(entry, api.ServiceDefaultsEntry)
    if reader.instances(subset) is None or defaults is None:
        return False
    if defaults.destination is not None and not reader.instances(Question(path, where)):
        return False  # the gateway dials the destination's addresses
    return not reader.projected(subset, _HEALTHY)


def _healthy_terminating_gateway(instance: api.ServiceEntry) -> object:
    return _HEALTHY(instance) if instance.service.kind == TERMINATING else None


def _lacks_peer(target: Target, reader: Reader) -> bool:
    """Whether the datacenter of ``target`` has no healthy mesh gateway for ours to dial."""
    names = reader.read(mesh_gateways.names_question(target.datacenter), dict[str, object])
    questions = (mesh_gateways.instances_question(name, target.datacenter) for name in names or ())
    lists = [reader.instances(question) for question in questions]
    if names is None or None in lists:
        return False
    instances = (each for found in lists for each in found or ())
    return not _HEALTHY.of(mesh_gateways.among(instances))
