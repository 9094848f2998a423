"""How a route's label reaches the access logs of the caller's Envoy and of the callee's."""

from __future__ import annotations

from typing import Final

from lictor.connect.discovery.route_header import ROUTE_HEADER, encoded
from lictor.connect.discovery.route_rules import MAX_HEADERS
from lictor.connect.traffic.telemetry import MAX_ROUTE_LABEL
from lictor.connect.xds.resource import JSON

from .base import extension

NAMESPACE: Final = "lictor.route"
KEY: Final = "label"
"""In the route's metadata at the caller, and in the request's dynamic metadata at the callee."""

_COPY: Final = "x-lictor-route"
"""Holds the label between the start of a request and its first filter."""

COPY_HEADER: Final = extension(
    "envoy.http.early_header_mutation.header_mutation",
    "http.early_header_mutation.header_mutation.v3.HeaderMutation",
    mutations=[
        {"remove": _COPY},
        {
            "append": {
                "header": {"key": _COPY, "value": f"%REQ({ROUTE_HEADER}):{3 * MAX_ROUTE_LABEL}%"},
            }
        },
    ],
)
"""Envoy would name its span after the original, which is therefore removed before any filter."""

READ_HEADER: Final = extension(
    NAMESPACE,
    "filters.http.header_to_metadata.v3.Config",
    request_rules=[
        {
            "header": _COPY,
            "remove": True,
            "on_header_present": {
                "metadata_namespace": NAMESPACE,
                "key": KEY,
                # one invalid byte would make a whole message of log entries unreadable
                "regex_value_rewrite": {
                    "pattern": {"regex": r"^([ -~]*)\C*"},
                    "substitution": r"\1",
                },
            },
        }
    ],
)


def labelled(route: JSON, label: str) -> JSON:
    """``route`` with its label, for the access log."""
    others = route.get("metadata", {}).get("filter_metadata", {})
    return route | {"metadata": {"filter_metadata": others | {NAMESPACE: {KEY: label}}}}


def with_header(route: JSON, label: str) -> JSON:
    """``route``, sending its label to the callee if it has room for another header."""
    header = {"key": ROUTE_HEADER, "value": encoded(label).replace("%", "%%")}
    own = {"header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}
    headers = [*route.get("request_headers_to_add", ()), own]
    return route | {"request_headers_to_add": headers[:MAX_HEADERS]}
