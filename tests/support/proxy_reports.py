"""The JSON of proxy reports, for tests of what the leader makes of them."""

from bisect import bisect_left

from lictor.connect.traffic.latency import FINE_BOUNDS


def _counts(requests, seconds):
    latencies = {"First": bisect_left(FINE_BOUNDS, seconds), "Counts": [requests]}
    return {"Protocol": "http", "Requests": requests, "FineLatencies": latencies}


def sent(source, destination, requests, *, subset="", to="", seconds=0.01, **fields):
    """A caller's report of calls to ``destination``, which its routes sent ``to`` a service."""
    counts = _counts(requests, seconds) | {"Destination": destination} | fields
    return {
        "ProxyID": source,
        "Service": source,
        "DataPlane": "envoy",
        "Edges": [counts | {"Source": source, "Direction": "outbound"}],
        "Routes": [counts | {"Route": "default", "Service": to or destination, "Subset": subset}],
    }


def received(source, destination, requests, **fields):
    """A callee's report."""
    ends = {"Source": source, "Destination": destination, "Direction": "inbound"}
    edge = _counts(requests, 0.001) | ends | fields
    return {"ProxyID": destination, "Service": destination, "DataPlane": "envoy", "Edges": [edge]}
