"""Prepared queries for tests: everything that is not said is left open."""

from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryDNS,
    QueryFailover,
    QueryService,
    QueryTemplate,
)


def identifier(number):
    return f"00000000-0000-0000-0000-{number:012}"


def query(number, name, criteria="web", *, prefix=False, session="", regexp="", ttl="", **more):
    parts = {
        "service": criteria,
        "failover": QueryFailover(nearest_n=0, datacenters=None),
        "only_passing": False,
        "ignore_check_ids": None,
        "near": "",
        "tags": None,
        "node_meta": None,
        "service_meta": None,
        "connect": False,
    }
    return PreparedQuery(
        id=identifier(number),
        name=name,
        session=session,
        token="",
        template=QueryTemplate(
            type="name_prefix_match" if prefix else "", regexp=regexp, remove_empty_tags=False
        ),
        service=QueryService(**{**parts, **more}),
        dns=QueryDNS(ttl=ttl),
        create_index=0,
        modify_index=0,
    )
