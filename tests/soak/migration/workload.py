"""The programs on each host. They talk only to their own agent and sidecar, and never retry."""

from __future__ import annotations

import base64
import json
import socket
import subprocess
import threading
from collections import Counter
from contextlib import suppress
from functools import partial

from dnslib import DNSRecord
from support.dns.responder import question
from support.dns_client import exchange

from .fleet import APP_PORT, COMMANDS, FIRST_UPSTREAM, request, until
from .journal import Attempt

PAUSE = 0.25
"""Seconds between two attempts of one kind."""


class Workload:
    """Each step raises AssertionError or OSError if its request fails."""

    def __init__(self, fleet, journal):
        self._fleet, self._journal = fleet, journal
        self._stopped = threading.Event()
        self._threads = []
        self._streams = set()
        self._indexes = Counter()
        self.acknowledged, self._uncertain = Counter(), Counter()
        """The increments of each host."""
        self._watched = {}
        self._overlap = fleet.root / "two-holders"

    def repeat(self, kind, step, *hosts, pause=PAUSE, is_quick=True):
        """Run ``step`` on the first host until the end. :meth:`settle` waits for quick ones."""
        journal, names = self._journal, tuple(each.name for each in hosts)

        def loop():
            while not self._stopped.wait(pause):
                began, error = journal.now(), ""
                try:
                    step(*hosts)
                except (AssertionError, OSError) as failure:
                    error = repr(failure)
                if self._stopped.is_set():  # the callee may have stopped first
                    return
                sides = tuple(each.side for each in hosts)
                journal.attempts.append(Attempt(kind, names, sides, began, journal.now(), error))

        if is_quick:
            self._streams.add((kind, names))
        self._begin(hosts[0], loop)

    def _begin(self, host, function):
        self._threads.append(threading.Thread(target=function, daemon=True))
        host.inside(self._threads[-1].start)  # it inherits the namespace

    def start(self):
        hosts = self._fleet.hosts
        hosts[0].put("/v1/kv/counter", {})
        for host in hosts:
            self._begin(host, partial(self._serve, host))
            self.repeat("counter", self._increment, host)
            self.repeat("watch", self._watch, host)
            self.repeat("lock", self._lock, host, pause=1.0, is_quick=False)
            self.repeat("closed", self._look_for_closed, host)
            for other in hosts:
                if other is not host:
                    self.repeat("dns", self._resolve, host, other)
                    self.repeat("health", self._look_up, host, other)
                    self.repeat("call", self._call, host, other)

    def settle(self):
        """Wait until everything works."""
        since = self._journal.now()
        until("all requests", lambda: self._journal.works_since(since, self._streams))

    def verify(self):
        """Check that each watch sees every increment so far, and that the lock changes hands."""
        expected, since = self.acknowledged.copy(), self._journal.now()
        until("the watches", lambda: all(seen >= expected for seen in self._watched.values()))
        self._journal.require(all(it.is_alive() for it in self._threads), "a program has crashed")
        until(
            "a turn at the lock",
            lambda: any(
                each.kind == "lock" and each.ended > since and not each.error
                for each in self._journal.attempts[:]
            ),
        )

    def stop(self):
        self._stopped.set()
        for thread in self._threads:
            thread.join(60)
        self._journal.require(not self._overlap.exists(), "two hosts held the lock")

    def _serve(self, host):
        with socket.create_server(("127.0.0.1", APP_PORT)) as server:
            server.settimeout(1.0)
            while not self._stopped.is_set():
                with suppress(OSError), server.accept()[0] as connection:  # callers count errors
                    connection.sendall(host.name.encode())

    def _read(self, host, stream, path):
        answer = request("GET", path, token=host.token)
        self._journal.require(answer.status != 404, f"{host.name} did not find {path}")
        assert answer.status == 200, (answer.status, answer.text)
        before, index = self._indexes[host, stream], int(answer.headers["x-consul-index"])
        self._indexes[host, stream] = index
        self._journal.require(index >= before, f"{host.name}: {path} went from {before} to {index}")
        return answer.json()

    def forget_catalog_indexes(self, host):
        """Consul's catalog has lower indexes than Lictor's, so a host that returns starts anew."""
        for other in self._fleet.hosts:
            self._indexes[host, other] = 0

    def _increment(self, host):
        name, expected = host.name, self.acknowledged.copy()
        (entry,) = self._read(host, "counter", "/v1/kv/counter?consistent")
        counts = _counts(entry)
        self._journal.require(counts >= expected, f"lost write: {counts}, not {expected}")
        unexplained = counts[name] - expected[name] - self._uncertain[name]
        self._journal.require(unexplained <= 0, f"a refused write of {name} took effect")
        counts[name] += 1
        self._uncertain[name] += 1
        answer = request(
            "PUT", f"/v1/kv/counter?cas={entry['ModifyIndex']}", counts, token=host.token
        )
        assert answer.status == 200, (answer.status, answer.text)
        self._uncertain[name] -= 1
        if answer.json():
            self.acknowledged[name], self._uncertain[name] = counts[name], 0

    def _watch(self, host):
        """Wait for two changes, so that the second request always blocks."""
        for _ in range(2):
            path = f"/v1/kv/counter?wait=5s&index={self._indexes[host, 'watch']}"
            self._watched[host] = _counts(self._read(host, "watch", path)[0])

    def _lock(self, host):
        job = f"flock -n -E 9 ../job sleep 2; [ $? != 9 ] || touch {self._overlap}"
        process = host.spawn("lock", *COMMANDS["consul"], "lock", "job", job)
        try:
            assert process.wait(600) == 0, host.log("lock", 1)
        except subprocess.TimeoutExpired as error:
            raise AssertionError("no turn at the lock") from error

    def _resolve(self, _host, other):
        found = _addresses(f"app-{other.name}")
        assert found == [other.address], found

    def _look_for_closed(self, host):
        self._journal.require(not _addresses("closed"), f"{host.name} found one in maintenance")

    def _look_up(self, host, other):
        rows = self._read(host, other, f"/v1/health/service/app-{other.name}?passing")
        assert [each["Node"]["Address"] for each in rows] == [other.address], rows

    def _call(self, _host, other):
        port = FIRST_UPSTREAM + self._fleet.hosts.index(other)
        with socket.create_connection(("127.0.0.1", port), timeout=15.0) as connection:
            assert connection.recv(64) == other.name.encode(), "closed without an answer"


def _counts(entry):
    return Counter(json.loads(base64.b64decode(entry["Value"])))


def _addresses(service):
    reply = exchange(8600, question(f"{service}.service.consul", "A"), tcp=False, timeout=5.0)
    return [str(record.rdata) for record in DNSRecord.parse(reply).rr if record.rtype == 1]
