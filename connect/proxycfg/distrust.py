"""Finds the datacenters whose services cannot complete a handshake with a proxy. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from . import agent_responses as api
from .agent_api import Question
from .snapshot import Snapshot
from .watches import Reader


def distrusted(snapshot: Snapshot, reader: Reader) -> Iterator[str]:
    """A message for each upstream that has endpoints in such a datacenter."""
    for upstream in snapshot.upstreams:
        targets = upstream.chain.targets if upstream.chain else {}
        datacenters = {
            targets[name].datacenter if name in targets else upstream.datacenter
            for name, cluster in upstream.clusters.items()
            if cluster.endpoints
        }
        for name in sorted(datacenters - {"", snapshot.datacenter}):
            theirs = reader.read(Question("/v1/connect/ca/roots", (("dc", name),)), api.CARoots)
            if theirs is not None and (cause := _cause(snapshot, theirs)):
                yield (
                    f"upstream {upstream.name}: connections to {name} fail, because it has {cause};"
                    " the two datacenters must be federated"
                )


def _cause(ours: Snapshot, theirs: api.CARoots) -> str:
    """What keeps the two apart; empty if nothing does, or if ``theirs`` has no CA yet."""
    if not theirs.roots:
        return ""
    accepts_us = ours.trust_domain in {theirs.trust_domain, *theirs.other_trust_domains}
    if not accepts_us or theirs.trust_domain not in ours.trust_domains:
        return f"the trust domain {theirs.trust_domain}, and not {ours.trust_domain}"
    if {each.root_cert.strip() for each in theirs.roots}.isdisjoint(map(str.strip, ours.roots_pem)):
        return f"none of the CA roots of {ours.datacenter}"
    return ""
