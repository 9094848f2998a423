"""Exposed paths: listeners without mutual TLS that forward only those paths."""

from __future__ import annotations

import re

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.records import ExposePath, by_listener_port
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
    app: Address,
    agent_address: str,
    providers: tuple[JWTProvider, ...],
) -> Built:
    """Listeners on the host ``bind`` for paths of the host of ``app``.

    Only loopback and ``agent_address`` may request the path of a health check.
    """
    filters = [plaintext_filter(providers, exposed=True)]
    timeouts = NO_TIMEOUT | {"retry_policy": {"per_try_timeout": RESPONSE_TIMEOUT}}
    for port, shared in by_listener_port(paths).items():
        name, routes = f"exposed_path_{re.sub('[^A-Za-z0-9]', '', shared[0].matched)}_{port}", []
        for each in shared:
            protocol = each.protocol.lower() or "http"
            cluster = f"exposed_cluster_{each.local_path_port}_{protocol}"
            source = app.source if each.local_path_port == app.port else ""
            target = Address(host=app.host, port=each.local_path_port, source=source)
            yield Definition(CLUSTER, static_cluster(cluster, target, protocol=protocol))
            action = {"cluster": cluster} | timeouts
            routes.append({"match": {"path": each.matched}, "route": action})
        yield route_configuration(name, [virtual_host(name, routes)])
        protocol = shared[0].protocol.lower() or "http"  # the listener accepts both
        manager = http_connection_manager(context, name, name, protocol=protocol, filters=filters)
        chain: JSON = {"filters": [manager]}
        if any(each.parsed_from_check for each in shared):
            sources = [*LOOPBACK, *filter(is_ip, [agent_address])]
            chain["filter_chain_match"] = {"source_prefix_ranges": prefix_ranges(sources)}
        bind_address = Address(host=bind, port=port)
        yield Definition(LISTENER, listener(context, name, bind_address, [chain], inbound=True))
