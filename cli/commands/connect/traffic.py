"""``lictor connect stat``, ``edges`` and ``top``: the mesh's traffic, as its proxies report it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from time import sleep
from typing import TYPE_CHECKING, Final

import msgspec

from lictor.cli.api.protocols import Traffic, echo_advice, protocols_around
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.connect.traffic.breakdown import Breakdown, BreakdownRow
from lictor.connect.traffic.latency import Range, summed
from lictor.connect.traffic.paths import PathRow, PathTraffic
from lictor.connect.traffic.protocols import HTTP_VERSIONS, ProtocolStatus
from lictor.connect.traffic.telemetry import Edge, success_rate, with_percentiles
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data, is_terminal
from lictor.runtime.escaping import escape

if TYPE_CHECKING:
    from rich.table import Table


TRAFFIC: Final = "/v1/lictor/traffic"
TCP_FIGURES: Final = ("Conn/s", "Failed", "Sent", "Received")
"""The further columns of a table that has a row for TCP."""
FIGURES: Final = ("RPS", "Success", "Denied", "P50", "P95", "P99", "Open")
ROW_FIGURES: Final = ("RPS", "Success", "4xx", "P50", "P95", "P99", "Open")
PATH_HEADER: Final = ("Method", "Path", "RPS", "Success", "4xx", "P50", "P95", "P99", "Failure")
NO_TRAFFIC: Final = "No traffic in the last minute. Proxies report every five seconds."
PARTIAL: Final = "Warning: only the traffic between services that the token may read is shown."
TRUNCATED: Final = "Warning: the mesh has more edges than the servers keep; some are missing."
ROWS_TRUNCATED: Final = "Warning: some traffic is missing, because proxies or servers lost counts."
UNCOUNTED: Final = (
    "Warning: the traffic of {} of the calling services is missing. Native and proxyless clients, "
    "Envoys without the access log service and callers in other datacenters "
    "are not counted by subset or route."
)
PATHS_INTERVAL: Final = 2.0
"""Seconds between two reads of ``top -by=path``."""
UNLIMITED_WIDTH: Final = 4096

SORT_KEYS: Final = {
    "rate": lambda edge: -edge.rate,
    "success": lambda edge: 1.0 if edge.success_rate is None else edge.success_rate,
    "latency": lambda edge: -(edge.p99 or 0.0),
}
"""The sort keys of ``top``, worst first."""


@command(
    "edges",
    usage="[options] [SERVICE]",
    max_args=1,
    http=Http.SERVER,
    summary="Show who calls whom",
)
@format_flag
def edges(agent: HTTPClient, args: tuple[str, ...], format: str) -> None:
    """Shows the traffic of the last minute for each pair of services, or for those of SERVICE.

    For tcp, it shows connections and bytes, since no requests are seen.

    $ lictor connect edges api
    """
    as_json = wants_json(format)
    found, _ = _read(agent, args)
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found.edges)))
    else:
        _print(_edge_rows(found), names=3, truncated=found.truncated)
    echo_advice(found.protocols)


@command(
    "stat",
    usage="[options] [SERVICE]",
    max_args=1,
    http=Http.SERVER,
    summary="Show traffic by service",
    interspersed=True,
)
@flag("-by", TEXT, "Show a row for each service, subset, route or path.", default="service")
@format_flag
def stat(agent: HTTPClient, args: tuple[str, ...], by: str, format: str) -> None:
    """Shows the traffic that each service, or SERVICE, received in the last minute.

    A request fails if it gets a 5xx status, a gRPC server error or no complete response. Denied
    requests lower the success of a service; in the other tables they are among the 4xx.

    -by=path shows each method and path pattern of SERVICE, or each gRPC method, failing ones first.

    $ lictor connect stat -by=subset api
    $ lictor connect stat -by=path api
    """
    as_json = wants_json(format)
    if by in {"subset", "route"}:
        breakdown, _ = _get(agent, f"{TRAFFIC}/{by}s", Breakdown, args)
        protocols = protocols_around(agent, *args)
        _print_breakdown(breakdown, by, protocols, as_json=as_json)
        echo_advice(protocols, *args)
        return
    if by == "path":
        _print_paths(agent, _read_paths(agent, args), args[0], as_json=as_json)
        return
    if by != "service":
        raise Failure("Invalid -by, valid values are {service|subset|route|path}")
    found, _ = _read(agent, args)
    services = by_destination(e for e in found.edges if not args or e.destination == args[0])
    if as_json:
        rows = msgspec.to_builtins(services)
        echo_data(to_json([{k: v for k, v in row.items() if k != "Source"} for row in rows]))
    else:
        header, *table = _edge_rows(msgspec.structs.replace(found, edges=tuple(services)))
        table = [("Service", *header[2:]), *(row[1:] for row in table)]
        _print(table, names=2, truncated=found.truncated)
    echo_advice(found.protocols, *args)


@command(
    "top",
    usage="[options] [SERVICE]",
    max_args=1,
    http=Http.SERVER,
    summary="Watch traffic live",
    interspersed=True,
)
@flag("-by", TEXT, "Show a row for each edge, or for each path of SERVICE.", default="edge")
@flag("-sort", TEXT, "Order by rate, success or latency.", default="rate")
def top(agent: HTTPClient, args: tuple[str, ...], by: str, sort: str) -> None:
    """Shows the busiest pairs of services and keeps the table current, until Ctrl-C.

    If the output is not a terminal, it prints the table once. Paths that fail come first.

    $ lictor connect top -sort=latency
    $ lictor connect top -by=path api
    """
    if sort not in SORT_KEYS:
        raise Failure(f"Invalid -sort, valid orders are {{{'|'.join(SORT_KEYS)}}}")
    if by == "path":
        _watch_paths(agent, args, sort)
        return
    if by != "edge":
        raise Failure("Invalid -by, valid values are {edge|path}")
    found, index = _read(agent, args)
    if not is_terminal():
        _print(_edge_rows(found, sort), names=3, truncated=found.truncated)
        echo_advice(found.protocols)
        return
    from rich.live import Live

    with suppress(KeyboardInterrupt), Live(auto_refresh=False, screen=True) as live:
        while True:
            rows = _edge_rows(found, sort)[: live.console.height - 2]
            table = _table(rows, names=3)
            table.caption = f"Last minute, by {sort}. Ctrl-C quits." if found.edges else NO_TRAFFIC
            live.update(table, refresh=True)
            found, index = _read(agent, args, index=index)


def by_destination(found: Iterable[Edge]) -> list[Edge]:
    """The sum over all sources, for each destination and protocol."""
    groups: dict[tuple[str, str], list[Edge]] = defaultdict(list)
    for edge in found:
        groups[edge.destination, edge.protocol].append(edge)
    return [_sum(groups[key]) for key in sorted(groups)]


def _sum(group: Sequence[Edge]) -> Edge:
    latencies = tuple(map(sum, zip(*(edge.latencies for edge in group), strict=False)))
    requests, failures, denied, total = map(
        sum, zip(*((e.requests, e.failures, e.denied, e.total) for e in group), strict=True)
    )
    edge = msgspec.structs.replace(
        group[0],
        source="*",
        requests=requests,
        failures=failures,
        denied=denied,
        rate=round(sum(edge.rate for edge in group), 3),
        success_rate=success_rate(requests, failures, denied),
        total=total,
        open=sum(edge.open for edge in group),
        sent_bytes=sum(edge.sent_bytes for edge in group),
        received_bytes=sum(edge.received_bytes for edge in group),
        byte_rate=round(sum(edge.byte_rate for edge in group), 3),
        latencies=latencies,
        fine_latencies=summed(each.fine_latencies for each in group),
    )
    return with_percentiles(edge)


def _read(agent: HTTPClient, args: tuple[str, ...], *, index: str = "") -> tuple[Traffic, str]:
    return _get(agent, TRAFFIC, Traffic, args, index=index)


def _get[T](
    agent: HTTPClient, path: str, shape: type[T], args: tuple[str, ...], *, index: str = ""
) -> tuple[T, str]:
    query = {"service": args[0] if args else None, "index": index or None}
    with error_prefix("Error reading traffic"):
        response = agent.get(path, query | ({"wait": "10s"} if index else {}))
        found = response.decode(shape)
    if response.is_hidden:
        raise Failure("Error reading traffic: the token lacks service:read on any service")
    if response.is_filtered and not index:
        echo(PARTIAL, err=True)
    return found, response.index


def _read_paths(agent: HTTPClient, args: tuple[str, ...], sort: str = "") -> PathTraffic:
    if not args or not args[0]:
        raise Failure("Error: -by=path needs the name of a service")
    with error_prefix("Error reading traffic"):
        found = agent.get(f"{TRAFFIC}/paths/{args[0]}").decode(PathTraffic)
    if not sort:
        return found
    rows = sorted(sorted(found.rows, key=SORT_KEYS[sort]), key=lambda row: not row.failures)
    return msgspec.structs.replace(found, rows=tuple(rows))


def _print_paths(
    agent: HTTPClient, found: PathTraffic, service: str, *, as_json: bool = False
) -> None:
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found.rows)))
    elif found.rows:
        _print([PATH_HEADER, *map(_path_row, found.rows)], names=2, truncated=False)
    problems = [
        it for it in protocols_around(agent, service) if it.service == service and it.problem
    ]
    echo_advice(problems)
    if found.note and (found.rows or not problems):
        echo(found.note, err=True)


def _watch_paths(agent: HTTPClient, args: tuple[str, ...], sort: str) -> None:
    found = _read_paths(agent, args, sort)
    if not is_terminal():
        _print_paths(agent, found, args[0])
        return
    from rich.live import Live
    from rich.text import Text

    with suppress(KeyboardInterrupt), Live(auto_refresh=False, screen=True) as live:
        while True:
            rows = map(_path_row, found.rows[: live.console.height - 4])
            table = _table([PATH_HEADER, *rows], names=2)
            table.columns[1].no_wrap, table.columns[1].overflow = False, "fold"
            table.caption = Text(escape(found.note) or f"Last minute, by {sort}. Ctrl-C quits.")
            live.update(table, refresh=True)
            sleep(PATHS_INTERVAL)
            found = _read_paths(agent, args, sort)


def _path_row(row: PathRow) -> tuple[str, ...]:
    return (
        row.method,
        row.path.replace(" ", "%20"),  # or it could pose as further columns
        f"{row.rate:.2f}",
        _percent(row.success_rate),
        str(row.client_errors),
        *(_latency(seconds, None) for seconds in (row.p50, row.p95, row.p99)),
        row.last_failure or "-",
    )


def _print_breakdown(
    found: Breakdown, by: str, protocols: Iterable[ProtocolStatus], *, as_json: bool
) -> None:
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found.rows)))
    elif found.rows or not found.uncounted:
        header = ("Service", by.title(), "Protocol", *ROW_FIGURES, *TCP_FIGURES[:2])
        labels = _labels(protocols)
        rows = [_breakdown_row(row, labels) for row in found.rows]
        _print(_even(header, rows), names=3, truncated=False)
    if found.truncated:
        echo(ROWS_TRUNCATED, err=True)
    if found.uncounted:
        echo(UNCOUNTED.format(found.uncounted), err=True)


def _breakdown_row(row: BreakdownRow, labels: Mapping[str, str]) -> tuple[str, ...]:
    names = (
        f"{row.service}@{row.datacenter}" if row.datacenter else row.service,
        row.subset or row.route or "-",
    )
    if row.protocol == "tcp":
        return *names, "tcp", *"-" * 6, str(row.open), f"{row.rate:.1f}", str(row.failures)
    return (
        *names,
        labels.get(row.service, row.protocol),
        f"{row.rate:.1f}",
        _percent(row.success_rate),
        str(row.client_errors),
        *(_latency(seconds, None) for seconds in (row.p50, row.p95, row.p99)),
        str(row.open),
    )


def _edge_rows(found: Traffic, sort: str = "") -> list[tuple[str, ...]]:
    labels = _labels(found.protocols)
    rows = [
        (it.source, it.destination, "tcp", *_tcp_figures(it))
        if it.protocol == "tcp"
        else (it.source, it.destination, labels.get(it.destination, it.protocol), *_figures(it))
        for it in (sorted(found.edges, key=SORT_KEYS[sort]) if sort else found.edges)
    ]
    return _even(("Source", "Destination", "Protocol", *FIGURES, *TCP_FIGURES), rows)


def _labels(protocols: Iterable[ProtocolStatus]) -> dict[str, str]:
    """The kind of HTTP of each service, which the figures do not tell."""
    return {each.service: each.declared for each in protocols if each.declared in HTTP_VERSIONS}


def _even(header: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> list[tuple[str, ...]]:
    """``header`` and ``rows``, all as wide as the widest row."""
    width = max(map(len, rows), default=len(header))
    return [header[:width], *(row + ("-",) * (width - len(row)) for row in rows)]


def _tcp_figures(edge: Edge) -> tuple[str, ...]:
    """Without success and latency: a connection that was made says nothing about its calls."""
    connections = str(edge.open), f"{edge.rate:.1f}", str(edge.failures)
    sizes = _size(edge.sent_bytes), _size(edge.received_bytes)
    return "-", "-", str(edge.denied), "-", "-", "-", *connections, *sizes


def _size(count: int) -> str:
    for unit, size in (("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if count >= size:
            return f"{count / size:.1f}{unit}"
    return f"{count}B" if count else "-"


def _figures(edge: Edge) -> tuple[str, ...]:
    success = _percent(edge.success_rate)
    latencies = map(
        _latency,
        (edge.p50, edge.p95, edge.p99),
        (edge.p50_range, edge.p95_range, edge.p99_range),
        strict=True,
    )
    return f"{edge.rate:.1f}", success, str(edge.denied), *latencies, str(edge.open)


def _percent(share: float | None) -> str:
    return "-" if share is None else f"{share:.2%}"


def _latency(seconds: float | None, within: Range | None) -> str:
    if within is None:
        return "-" if seconds is None else f"{seconds * 1000:.1f}ms"
    lower, upper = within
    return f">{lower * 1000:g}ms" if upper is None else f"{lower * 1000:g}-{upper * 1000:g}ms"


def _print(rows: Sequence[Sequence[str]], *, names: int, truncated: bool) -> None:
    if len(rows) == 1:
        echo(NO_TRAFFIC, err=True)
    elif is_terminal():
        from rich.console import Console

        # on a narrow terminal the lines wrap; rich would cut off labels and figures
        Console(width=UNLIMITED_WIDTH).print(_table(rows, names=names))
    else:
        echo_block(columns(rows))
    if truncated:
        echo(TRUNCATED, err=True)


def _table(rows: Sequence[Sequence[str]], *, names: int) -> Table:
    """``rows`` below their header; the columns after the first ``names`` are figures."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False, caption_justify="left")
    for column, title in enumerate(rows[0]):
        table.add_column(title, justify="left" if column < names else "right", no_wrap=True)
    for row in rows[1:]:
        cells = dict(zip(rows[0], row, strict=True))
        results = {cells.get(title, "-") for title in ("Success", "Denied", "Failed")}
        style = "" if results <= {"100.00%", "0", "-"} else "yellow"
        table.add_row(*(Text(escape(cell)) for cell in row), style=style)  # Text: no markup
    return table
