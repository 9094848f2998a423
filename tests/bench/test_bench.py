"""The benchmark's own arithmetic: how it parses the tools' output, and its verdicts."""

from __future__ import annotations

import asyncio
import gzip
import math
from collections.abc import Callable

import pytest
from support.markdown import ROOT
from support.processes import ProcessFailed

from bench import dns, failover, load, pages, proxy, report, rows, scale, tools, turns
from bench.fleet_load import client, flood
from bench.load import Measured
from bench.report import Line
from bench.rows import Row

WRK = """\
Running 1s test @ http://127.0.0.1:1/
  1 threads and 2 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency   234.12us  567.15us   8.74ms   94.78%
  Latency Distribution
     50%  101.00us
     75%  142.00us
     90%  242.00us
     99%    3.07ms
  17590 requests in 1.10s, 2.48MB read
  Socket errors: connect 0, read 2, write 1, timeout 0
  Non-2xx or 3xx responses: 40
Requests/sec:  15988.70
Transfer/sec:      2.26MB
"""

DNSPERF = """\
> NOERROR a.service.consul A 0.000372
> NOERROR a.service.consul A 0.000500
> NOERROR a.service.consul A 0.000888
  Queries lost:         1 (0.00%)
  Response codes:       NOERROR 90 (90.00%), SERVFAIL 9 (9.00%)
  Queries per second:   1438.848921
"""


def test_wrk_is_read():
    assert tools.read_wrk(WRK) == Measured(15988.70, 101e-6, pytest.approx(3.07e-3), 43)


def test_wrk_pads_latencies_in_seconds():
    assert tools.read_wrk(WRK.replace("3.07ms", "1.33s ")).p99 == pytest.approx(1.33)


def test_dnsperf_is_read():
    assert tools.read_dnsperf(DNSPERF, DNSPERF) == Measured(1438.848921, 0.0005, 0.000888, 10)


def test_a_tool_that_printed_something_else_fails():
    with pytest.raises(tools.ToolFailed):
        tools.read_wrk("unable to connect")


def test_a_floods_refused_requests_do_not_count_as_served():
    assert flood.read_flood(WRK) == pytest.approx((17550 / 1.1, 40 / 1.1))
    with pytest.raises(tools.ToolFailed):
        flood.read_flood(WRK.replace("responses: 40", "responses: 17590"))


@pytest.mark.parametrize(
    ("arguments", "build"),
    [
        ("'--enable-shared'", "not optimized"),
        ("'--enable-optimizations' '--with-lto=full'", "optimized with PGO and LTO"),
    ],
)
def test_the_python_build_is_named(arguments, build):
    assert report.optimizations(arguments) == build


def test_a_response_without_the_change_fails_the_benchmark():
    zipped = gzip.compress(b'["change-1"]')
    reply = client.Reply(0.0, status=200, is_zipped=True, pieces=[zipped[:5], zipped[5:]])
    assert reply.require("change-1").json() == ["change-1"]
    with pytest.raises(ProcessFailed):
        reply.require("change-2")


@pytest.mark.parametrize(("errors", "verdict"), [(0, "ok"), (1, "short")])
def test_a_count_may_have_the_target_of_none(errors, verdict):
    row = Row(name="errors", kind="figure", unit="count", at_most=0)
    cells = report.table([Line(row, {"lictor": Measured(errors, 0, 0)})])[1]
    assert (cells[1], cells[9]) == (str(errors), verdict)


def line(target: float | None, ours: float, theirs: float | None, kind: str = "http") -> Line:
    sides = {"lictor": Measured(ours, 0.001, 0.002)}
    if theirs is not None:
        sides["consul"] = Measured(theirs, 0.001, 0.002)
    return Line(Row(name="row", kind=kind, target=target), sides)


@pytest.mark.parametrize(
    ("judged", "ratio", "verdict"),
    [
        (line(1.5, 300, 200), 1.5, "ok"),
        (line(1.5, 299, 200), 1.495, "short"),
        (line(1.5, 300, None), None, "-"),
        (line(None, 100, 200), 0.5, "-"),
        (line(80e6, 70e6, 35e6, "memory"), 0.5, "ok"),
        (line(80e6, 81e6, None, "memory"), None, "short"),
        (line(None, 0.5, 1.0, "start"), 2.0, "-"),
    ],
)
def test_verdicts(judged, ratio, verdict):
    assert judged.ratio() == ratio
    assert judged.verdict() == verdict


WATCHERS = {"bytes_per_watcher": 4884.0, "last": 1.8}
CATALOG = {
    side: {
        "registrations": rate,
        "bytes_per_instance": size,
        "reads": {
            "health of all services in turn": [rate, 0.1, 0.2],
            "catalog services": [rate, 0.1, 0.2],
        },
    }
    for side, rate, size in (("lictor", 500.0, 3300.0), ("consul", 1000.0, 13_200.0))
}
CHECKS = {"slow": 0.015, "cpu": 0.33}
ROUNDS = {side: {"round_cpu": 0.5, "slowest_call": 1.0} for side in ("lictor", "consul")}
FLEET = {"idle_cpu": 0.0014, "bytes_per_agent": 400_000.0, "all_seen": 15.3}


def test_scale_benchmarks_are_rows_of_the_table():
    lines = [
        each
        for benchmark, outcome in zip(
            scale.BENCHMARKS, (WATCHERS, CATALOG, CHECKS, ROUNDS, FLEET), strict=True
        )
        for each in scale.lines_of(benchmark, outcome)
    ]
    cells = {row[0]: row for row in report.table(lines)}
    assert cells["memory of a blocking query"][1:8:6] == ["4.9 kB", "-"]
    assert cells["memory of a blocking query"][8:10] == ["<= 8.2 kB", "ok"]
    assert cells["a change reaches all watchers"][8:10] == ["<= 1.50 s", "short"]
    assert cells["registrations"][1:8:3] == ["500/s", "1,000/s", "0.50x"]
    assert cells["memory of an instance"][7] == "4.00x"
    assert cells["processor time of an idle agent"][1] == "0.14% of a core"
    assert cells["event loop delay with 5,000 checks, p99"][1] == "15.00 ms"
    assert cells["health, among 20,000 instances: p99"][1] == "200.00 ms"
    assert cells["health, among 20,000 instances"][7:10] == ["0.50x", "", "-"]


def test_scale_benchmarks_are_chosen_by_the_names_of_their_rows():
    assert [benchmark.module for benchmark in scale.selected("Registrations")] == ["bench.catalog"]
    assert scale.selected("KV GET") == []
    assert len(scale.selected("")) == len(scale.BENCHMARKS)


def test_the_ceiling_is_reported_and_changes_no_verdict():
    short = line(10.0, 900, 100)
    short.sides[report.CEILING] = Measured(950, 0.001, 0.002)
    assert report.table([short])[1][7:11] == ["9.00x", ">= 10x", "short", "950/s, 9.50x"]


def test_a_requests_cost_is_reported_beside_its_rate():
    sides = {"lictor": Measured(1.0, 1.0, 1.0, 0, 12e-6), "consul": Measured(1, 1, 1, 0, 180e-6)}
    row = report.table([Line(Row(name="row", kind="http"), sides)])[1]
    assert row[-1] == "12 : 180 us, 15.0x"


def test_runs_are_summarized_by_median_and_errors_are_summed():
    runs = [Measured(3.0, 1.0, 5.0), Measured(1.0, 3.0, 7.0, 2), Measured(2.0, 2.0, 9.0, 1)]
    assert report.middle(runs) == Measured(2.0, 2.0, 7.0, 3, spread=" (-50 +50 %)")


def test_tables_have_as_many_cells_in_every_row():
    lines = [line(1.5, 300, 200), line(80e6, 70e6, None, "memory"), line(None, 1.0, 2.0, "start")]
    assert {len(row) for row in report.table(lines)} == {len(report.HEAD)}
    assert report.as_text(lines).count("\n") == 3
    assert report.as_markdown(lines).splitlines()[1].startswith("| --- | ---: |")


def test_a_run_without_an_answer_has_no_latency():
    nothing = Measured.of([], 1.0, 3)
    assert nothing.rate == 0.0
    assert math.isnan(nothing.p50)


def test_rows_have_names_of_their_own():
    assert len({row.name for row in rows.ROWS}) == len(rows.ROWS)


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    ],
    ids=["length", "chunked"],
)
async def test_the_load_generator_sends_repeated_requests(answer):
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                await reader.readuntil(b"\r\n\r\n")
                writer.write(answer[:20])  # in two pieces, as networks do
                writer.write(answer[20:])
        except asyncio.IncompleteReadError:
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        measured = await load.http_load(
            server.sockets[0].getsockname()[1],
            load.get_requests("/"),
            connections=3,
            seconds=0.03,
        )
    assert measured.errors == 0
    assert measured.rate > 100
    assert 0 < measured.p50 <= measured.p99


def test_a_pause_is_counted_from_the_last_acknowledgement_before_the_event():
    writers = failover.Writers([])
    writers.acknowledged = [(0.5, 0.9), (0.9, 1.0), (1.0, 3.0), (3.1, 3.2)]
    assert writers.longest_pause(1.5) == pytest.approx(2.0)
    assert writers.longest_pause(3.1) == pytest.approx(0.2)


def test_write_recovery_counts_only_writes_started_after_the_kill():
    writers = failover.Writers([])
    writers.acknowledged = [(0.9, 1.2), (1.1, 1.9), (1.3, 1.8)]
    assert writers.first_after(1.0) == 1.8
    assert writers.first_after(2.0) is None


def test_the_target_is_compared_with_the_median():
    fast, slow = [0.5, 0.9, 3.0], [0.5, 1.1, 3.0]
    assert "| ok |" in failover.table({"lictor": {failover.KILLED: fast}})
    shown = failover.table({"lictor": {failover.KILLED: slow}, "consul": {failover.KILLED: [9.0]}})
    assert "| kill -9 of the leader | 1.100 s (0.500 to 3.000) | 9.000 s" in shown
    assert "| short |" in shown


class Sleeper:
    """An agent that may not find itself when it goes on."""

    def __init__(self, *, recovers: bool) -> None:
        self.recovers = recovers
        self.calls: list[str] = []

    def __getattr__(self, name: str) -> Callable[[], None]:
        return lambda: self.calls.append(name)

    def wait_until_leading(self, *, seconds: float) -> None:
        if not self.recovers:
            raise ProcessFailed("no leader")


def test_a_server_that_does_not_lead_after_a_pause_is_restarted():
    measured, well, ill = (Sleeper(recovers=each) for each in (True, True, False))
    with turns.alone(measured, [measured, well, ill]):
        assert well.calls == ill.calls == ["pause"]
    assert measured.calls == []
    assert well.calls == ["pause", "resume"]
    assert ill.calls == ["pause", "resume", "kill", "restart"]


def dns_round(rate: float, **changes: object) -> dns.Round:
    top = Measured(rate, 0.001, 0.002)
    usual = {"held": Measured(0.8 * rate, 0.001, 0.002), "shares": [0.7, 0.8, 0.9],
             "written": 1000.0, "cpu": 8e-6}  # fmt: skip
    return dns.Round(**{"top": top, **usual, **changes})


@pytest.mark.parametrize(
    ("rate", "changes", "verdict"),
    [
        (500.0, {}, "ok"),
        (99.0, {}, "ok"),
        (500.0, {"top": Measured(500.0, 0.001, 0.0031)}, "short: p99"),
        (500.0, {"held": Measured(400.0, 0.0, 0.0, 1)}, "short: lost"),
        (500.0, {"shares": [0.7, 0.79, 1.0]}, "short: writes"),
        (500.0, {"written": 899.0}, "short: writes"),
    ],
)
def test_the_dns_verdict_uses_delay_loss_and_writes_but_not_the_rate(rate, changes, verdict):
    theirs = dns_round(100.0, top=Measured(100.0, 0.001, 0.003))
    rounds = {"lictor": [dns_round(rate, **changes)], "consul": [theirs]}
    assert dns.cells(dns.QUESTIONS[0], "lictor", rounds)[-1] == verdict
    assert len(dns.cells(dns.QUESTIONS[0], "consul", rounds)) == len(dns.HEAD)


def test_the_sidecar_verdict_is_relative_to_consul():
    sides = {proxy.DIRECT: 900.0, proxy.OURS: 300.0, proxy.THEIRS: 301.0}
    cpu = dict.fromkeys(sides, 7.0)
    rate = proxy.Column("1 stream", "MB/s", 1.0, sides=sides, cpu=cpu)
    memory = proxy.Column("memory", "MB", sides={proxy.OURS: 40.0, proxy.THEIRS: 20.0})
    assert proxy.missed([rate, memory]) == ["1 stream"]
    lines = proxy.table([rate, memory]).splitlines()
    assert lines[2:4] == ["| 1 stream, MB/s | 900 | 300 | 301 |", "| memory, MB |  | 40 | 20 |"]
    assert lines[-1] == "| 1 stream | 7 | 7 |"


def test_an_answer_that_dnsperf_overlooked_is_not_counted_as_lost():
    quiet = (
        "[Timeout] Query timed out: msg id 7\n[Timeout] Query timed out: msg id 8\n"
        "Queries lost: 2\nResponse codes: NOERROR 9 (100%)\nQueries per second: 9\n"
        "Warning: received a response with an unexpected (maybe timed out) id: 7\n"
        "Warning: received a response with an unexpected (maybe timed out) id: 9\n"
    )
    assert tools.read_dnsperf(quiet, "> NOERROR a A 0.001").errors == 1


@pytest.mark.parametrize("name", ["bench.md", "bench-sidecars.md"])
def test_new_results_replace_only_the_old_ones_in_a_page(name):
    page = (ROOT / "docs/design" / name).read_text()
    results = report.as_markdown([line(1.5, 300, 200), line(80e6, 70e6, None, "memory")])
    place = pages.PLACE.search(page)
    written = pages.with_results(page, {place[2]: results})
    assert results in written
    assert written.startswith(page[: place.end(1)])
    assert written.endswith(page[place.start(3) :])


@pytest.mark.parametrize("path", pages.PAGES, ids=lambda path: path.name)
def test_a_result_names_its_conditions_only_if_they_differ_from_the_pages(path):
    page = path.read_text()
    name, usual = pages.PLACE.search(page)[2], pages.USUAL_CONDITIONS.search(page)[1]
    assert pages.with_results(page, {name: f"- a\n\n{usual}"}).count(usual) == 1
    assert "- a\n\n64 CPUs.\n" in pages.with_results(page, {name: "- a\n\n64 CPUs."})


def test_a_page_has_ratios_of_two_digits_and_no_targets(tmp_path, monkeypatch):
    monkeypatch.setattr(pages, "RESULTS", tmp_path)
    rows = [["", "ratio", "target"], ["a", "0.73x 2.00x 9.97x 1234.50x 1.25 s", ">= 2x"]]
    pages.record("a", pages.table(rows))
    assert "| a | 0.73x 2.0x 10x 1,200x 1.25 s |" in (tmp_path / "a.md").read_text().splitlines()
