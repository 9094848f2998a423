"""Random traffic to the versions of ``api``, and an agent in memory for ``lictor rollout``."""

import json
from bisect import bisect_left
from collections import Counter, defaultdict
from dataclasses import dataclass
from random import Random

import msgspec

from lictor.cli.commands.operator import deadline
from lictor.cli.commands.rollout import driver
from lictor.client.core.response import Response
from lictor.client.errors import refusal
from lictor.connect.traffic.latency import FINE_BOUNDS, summed, trimmed
from lictor.connect.traffic.telemetry import REPORT_INTERVAL, RouteCount

SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2", "v3")}
RESOLVER = {"Kind": "service-resolver", "Name": "api", "DefaultSubset": "v1", "Subsets": SUBSETS}


@dataclass(frozen=True)
class Version:
    """Shares of the requests, and a log-normal latency."""

    errors: float = 0.01
    not_found: float = 0.0
    retried: float = 0.0
    cancelled: float = 0.0
    hangs: float = 0.0
    slow: float = 0.0
    """The share that takes fifty times as long."""
    median: float = 0.02
    sigma: float = 0.5


class Traffic:
    """What a caller's proxy counts."""

    def __init__(self, seed=1, *, rate=50, **versions):
        self.rate = rate
        self.versions = defaultdict(Version, versions)
        self._rng = Random(seed)
        self._open = Counter()

    def report(self, splitter, default="v1"):
        """The counts of one report, under the weights of ``splitter`` and the default subset."""
        splits = splitter["Splits"] if splitter else [{"Weight": 100}]
        names = [each.get("ServiceSubset", default) for each in splits]
        weights = [each["Weight"] for each in splits]
        chosen = self._rng.choices(names, weights, k=round(self.rate * REPORT_INTERVAL))
        return [self._count(name, chosen.count(name)) for name in sorted(set(chosen))]

    def _count(self, subset, sent):
        version, rng = self.versions[subset], self._rng
        finished = sent - self._some(sent, version.hangs)
        self._open[subset] += sent - finished
        failures, slow = self._some(finished, version.errors), self._some(finished, version.slow)
        buckets = [0] * (len(FINE_BOUNDS) + 1)
        for number in range(finished):
            seconds = version.median * rng.lognormvariate(0, version.sigma)
            buckets[bisect_left(FINE_BOUNDS, seconds * (50 if number < slow else 1))] += 1
        return RouteCount(
            destination="api",
            route="default",
            service="api",
            subset=subset,
            protocol="http",
            requests=finished,
            failures=failures,
            client_errors=self._some(finished - failures, version.not_found),
            retried=self._some(finished, version.retried),
            cancelled=self._some(finished - failures, version.cancelled),
            open=self._open[subset],
            fine_latencies=trimmed(buckets),
        )

    def _some(self, count, share):
        return sum(self._rng.random() < share for _ in range(count)) if share else 0


def use_clock(monkeypatch, *, now, wall, sleep):
    """Give the command another time."""
    for module in (deadline, driver):
        monkeypatch.setattr(module, "monotonic", now)
        monkeypatch.setattr(module, "sleep", sleep)
    monkeypatch.setattr(driver, "time", wall)


class MemoryAgent:
    """Answers the command's requests in virtual time. ``events`` has functions, by second."""

    def __init__(self, traffic):
        self.traffic = traffic
        self.now = 0.0
        self.events = {}
        self.splitter = None
        self.resolver = RESOLVER
        self.shares = []
        """The weight of ``v2`` after each write of the splitter."""
        self.written_at = 0.0
        self.figures = {"Window": 60, "Truncated": False, "Uncounted": 0, "Epoch": "first"}
        self.rows = {}
        self.token = {}

    def sleep(self, seconds):
        self.now += seconds
        if self.now % REPORT_INTERVAL == 0:
            for row in self.rows.values():
                row["Open"] = 0
            for count in self.traffic.report(self.splitter, self.resolver["DefaultSubset"]):
                self._add(count)
        if event := self.events.get(self.now):
            event()

    def elect(self):
        self.figures["Epoch"], self.rows = str(self.now), {}

    def request(self, method, path, query=None, *, body=b"", timeout=None):
        if method == "GET":
            return Response(msgspec.json.encode(self._read(path, query)), {})
        if b"service-resolver" in body:
            self.resolver = json.loads(body)
            return Response(b"true", {})
        self.splitter = json.loads(body) if body else None
        self.written_at = self.now
        self.shares.append(self.splitter["Splits"][-1]["Weight"] if body else self._by_default)
        return Response(b"true", {})

    @property
    def _by_default(self):
        return 100 if self.resolver["DefaultSubset"] == "v2" else 0

    def _read(self, path, query):
        if "token" in path:
            return self.token
        if "traffic" in path:
            return self.figures | {"Rows": list(self.rows.values())}
        if "resolver" in path:
            return self.resolver | {"CreateIndex": 1, "ModifyIndex": 1}
        if "health" in path:
            return [{"Node": {"Node": "n"}, "Service": {"ID": query["filter"]}, "Checks": []}]
        if "chain" in path:
            names = dict.fromkeys(("ServiceName", "Namespace", "Datacenter", "StartNode"), "api")
            return {"Chain": names | {"Protocol": "http"} | self._graph()}
        if self.splitter is None:
            raise refusal(404, "", {})
        return self.splitter

    def _graph(self):
        only = {"Weight": 100, "ServiceSubset": self.resolver["DefaultSubset"]}
        splits = self.splitter["Splits"] if self.splitter else [only]
        legs = [
            {"Weight": it["Weight"], "NextNode": it.get("ServiceSubset", "v1")} for it in splits
        ]
        nodes, targets = {"api": {"Type": "splitter", "Name": "api", "Splits": legs}}, {}
        for name in SUBSETS:
            resolver = {"ConnectTimeout": "5s", "Target": name}
            nodes[name] = {"Type": "resolver", "Name": name, "Resolver": resolver}
            targets[name] = dict.fromkeys(("ID", "Name", "SNI", "ServiceSubset"), name)
            targets[name] |= dict.fromkeys(("Service", "Namespace", "Datacenter"), "api")
            targets[name] |= {"MeshGateway": {}, "Subset": {}}
        return {"Nodes": nodes, "Targets": targets}

    def _add(self, count):
        zeros = dict.fromkeys(("Requests", "Failures", "ClientErrors", "Retried", "Cancelled"), 0)
        empty = zeros | dict.fromkeys(("Rate", "SuccessRate", "P50", "P95", "P99"), 0)
        empty |= {"Service": "api", "Route": "", "Datacenter": "", "Protocol": "http"}
        empty["Total"] = zeros | {"Epoch": self.figures["Epoch"], "FineLatencies": None}
        row = self.rows.setdefault(count.subset, empty)
        row |= {"Subset": count.subset, "Open": count.open}
        total = row["Total"]
        for counts in (row, total):
            counts["Requests"] += count.requests
            counts["Failures"] += count.failures
            counts["Cancelled"] += count.cancelled
        total["ClientErrors"] += count.client_errors
        total["Retried"] += count.retried
        total["FineLatencies"] = summed([total["FineLatencies"], count.fine_latencies])
