"""Exposed paths: listeners without mutual TLS that forward one path each."""

from __future__ import annotations

import re

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.records import ExposePath
from lictor.connect.xds.resource import CLUSTER, JSON, LISTENER, Built, Definition

from .clusters import static_cluster
from .context import Context
from .listeners import http_connection_manager, listener
from .normalization import plaintext_filter
from .routes import NO_TIMEOUT, RESPONSE_TIMEOUT, route_configuration, virtual_host
from .transparent import LOOPBACK, prefix_ranges


def exposed_paths(
    context: Context,
    paths: tuple[ExposePath, ...],
    bind: str,
    app: str,
    agent_address: str,
    providers: tuple[JWTProvider, ...],
) -> Built:
    """Listeners on the host ``bind`` for paths of the host ``app``.

    Only loopback and ``agent_address`` may request the path of a health check.
    """
    filters = [plaintext_filter(providers, exposed=True)]
    for each in paths:
        protocol, path = each.protocol.lower() or "http", each.path.partition("?")[0] or "/"
        name = f"exposed_path_{re.sub('[^A-Za-z0-9]', '', path)}_{each.listener_port}"
        cluster = f"exposed_cluster_{each.local_path_port}_{protocol}"
        target = Address(host=app, port=each.local_path_port)
        yield Definition(CLUSTER, static_cluster(cluster, target, protocol=protocol))
        timeouts = NO_TIMEOUT | {"retry_policy": {"per_try_timeout": RESPONSE_TIMEOUT}}
        route = {"match": {"path": path}, "route": {"cluster": cluster} | timeouts}
        yield route_configuration(name, [virtual_host(name, [route])])
        manager = http_connection_manager(context, name, name, protocol=protocol, filters=filters)
        chain: JSON = {"filters": [manager]}
        if each.parsed_from_check:
            sources = [*LOOPBACK, *filter(is_ip, [agent_address])]
            chain["filter_chain_match"] = {"source_prefix_ranges": prefix_ranges(sources)}
        bind_address = Address(host=bind, port=each.listener_port)
        yield Definition(LISTENER, listener(context, name, bind_address, [chain], inbound=True))
