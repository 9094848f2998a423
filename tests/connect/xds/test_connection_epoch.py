"""A new connection epoch makes Envoy drain the connections that it opened to other services."""

import json

import pytest
from msgspec.structs import replace
from support.mesh.worker import endpoint, upstream

from lictor.connect.xds.client import Client
from lictor.connect.xds.gateways import edge, instance
from lictor.connect.xds.resource import Unsupported
from lictor.connect.xds.resources import outbound, transparent
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters

CACHE = replace(upstream(endpoint(1)), virtual_addresses=("240.0.0.1",))


def context(epoch):
    return Context(client=Client(node_id="a"), trust_domains=("a.consul",), connection_epoch=epoch)


def explicit(epoch, **fields):
    return list(outbound.upstream_listener(context(epoch), replace(CACHE, **fields), Filters()))


def redirected(epoch):
    return list(transparent.outbound_listener(context(epoch), 15001, [CACHE], Filters()))


def gateway(epoch):
    chain = edge.http_chain(context(epoch), "front", "http", Filters())
    return list(instance.listeners(context(epoch), "front", [CACHE.bind], [chain], Filters()))


def custom(epoch, metadata):
    return explicit(epoch, config={"envoy_listener_json": json.dumps({"metadata": metadata})})


@pytest.mark.parametrize("build", [explicit, redirected, gateway])
def test_a_new_epoch_changes_only_the_filter_chains(build):
    listeners = [build(epoch)[-1].config for epoch in range(3)]
    for first, second, third in zip(*(it.pop("filter_chains") for it in listeners), strict=True):
        assert first != second != third
        assert "metadata" not in first  # or an upgrade would drain it
    assert listeners[0] == listeners[1]  # including the passthrough chain


@pytest.mark.parametrize("key", ["filter_metadata", "filterMetadata"])
def test_a_custom_listener_changes_and_keeps_its_metadata(key):
    own = {key: {"team": {"name": "shop"}}}
    first, second, third = (custom(epoch, own)[0].config["metadata"] for epoch in range(3))
    assert own == first != second != third
    assert list(third) == [key]
    assert third[key]["team"] == {"name": "shop"}


@pytest.mark.parametrize("metadata", [1, "text", {"filter_metadata": [1]}])
def test_invalid_metadata_is_reported(metadata):
    assert isinstance(custom(1, metadata)[0], Unsupported)
