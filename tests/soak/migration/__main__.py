"""Move a real Consul fleet under load: ``python -m soak.migration [RUN...]``.

A run ends with ``finish``, or with ``abort`` after two hosts. With the suffix ``-consul`` or
``-lictor``, that side's leader is killed in each phase. Lictor's leader runs the mirror.
The run ``enroll`` finishes in a cluster that manages its hosts.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
import time
import traceback
from contextlib import closing
from pathlib import Path

from support import machines
from support.processes import consul_binary
from support.soak import cannot_run

from soak import programs

from .fleet import COMMANDS, SECONDS, EnrolledFleet, Fleet, end, until
from .journal import Journal
from .vaults import Vaults
from .workload import Workload

RUNS = [ending + side for side in ("", "-lictor", "-consul") for ending in ("finish", "abort")]
RUNS.append("enroll")
CHANGING = ("start", "finish", "abort")
"""The steps that begin a phase."""


def _phase(server):
    return (server.get("/v1/lictor/migration") or {}).get("Phase")


class Story:
    def __init__(self, fleet, victim, dwell):
        """``dwell`` is how long a phase lasts. Consul corrects its catalog once a minute."""
        self.fleet, self._victim, self._dwell = fleet, victim, dwell
        self.journal = Journal()
        self.workload = Workload(fleet, self.journal)
        self._vaults = Vaults(fleet, self.journal)
        self._node_ids = {}
        self._held = ("", 0.0)
        """The session of the lock ``long``, and since when it has held it."""

    def play(self, ending):
        fleet = self.fleet
        self._prepare()
        self._step("plan")
        self._step("start")
        self._move(fleet.hosts[0], "lictor")
        self._take_long_lock()
        self._move(fleet.hosts[1], "lictor")
        time.sleep(self._dwell)
        if self._victim:
            self._kill(fleet.leader(self._victim))
        time.sleep(self._dwell)
        self._step("status")
        self._check_long_lock()
        assert fleet.migrate(ending).wait(SECONDS) != 0, f"{ending} was not refused"
        (self._finish if ending == "finish" else self._abort)()
        self.workload.verify()
        self._vaults.verify()
        increments, secrets = self.workload.acknowledged.total(), self._vaults.secrets
        self.journal.say(f"compared {increments} increments, and {secrets} secrets in Vault")

    def _prepare(self):
        self.fleet.start_servers()
        for host in self.fleet.hosts:
            self.fleet.start_host(host)
        self._vaults.start()
        self.workload.start()
        self.workload.repeat("vault", self._vaults.observe, self.fleet.operator, is_quick=False)
        self.workload.settle()
        self.journal.attempts.clear()  # those from before the services were healthy
        self._node_ids = self._nodes("consul")
        self.journal.say("the fleet runs on Consul")

    def _nodes(self, side):
        return {it["Node"]: it["ID"] for it in self.fleet.leader(side).get("/v1/catalog/nodes")}

    def _finish(self):
        self._move(self.fleet.hosts[2], "lictor")
        until("Vault's leader", self._vaults.active)
        self._step("finish")
        time.sleep(self._dwell / 2)
        self._step("status")
        for server in self.fleet.servers["consul"]:
            end(server.processes["agent"])
        self.journal.say("Consul's servers are stopped")
        time.sleep(self._dwell / 2)
        self._check_long_lock()
        kept = {host.name: self._node_ids[host.name] for host in self.fleet.hosts}
        nodes = {name: id_ for name, id_ in self._nodes("lictor").items() if "lictor" not in name}
        self.journal.require(nodes == kept, f"Lictor has the nodes {nodes}")

    def _abort(self):
        self.fleet.hosts[0].processes["long"].terminate()
        for host in self.fleet.hosts[:2]:
            self._move(host, "consul")
        self._step("abort")
        time.sleep(self._dwell)
        nodes, consul = self._nodes("consul"), self.fleet.leader("consul")
        self.journal.require(nodes == self._node_ids, f"Consul has the nodes {nodes}")
        for path in ("catalog/nodes", "health/state/any", "kv/?keys", "agent/members"):
            found = consul.get(f"/v1/{path}")
            self.journal.require(found and "lictor" not in str(found).lower(), f"ours is in {path}")

    def _step(self, step):
        """Run a command. If a leader is killed meanwhile, it may be repeated once."""
        fleet, began = self.fleet, self.journal.now()
        victim = fleet.leader(self._victim) if self._victim and step in CHANGING else None
        mirror = fleet.leader("lictor")
        before = phase = _phase(mirror)
        process = fleet.migrate(step)
        if victim is not None:
            deadline = time.monotonic() + SECONDS
            while process.poll() is None and time.monotonic() < deadline:  # it lasts milliseconds
                if (phase := _phase(mirror)) not in (before, None):
                    break
            self.journal.say(f"the migration is {phase}")
            self._kill(victim)
            if process.wait(SECONDS):
                self.journal.say(f"repeating {step} after: {fleet.operator.log(step, 1)}")
                process = fleet.migrate(step)
        assert process.wait(SECONDS) == 0, fleet.operator.log(step, 30)
        self.journal.say(f"{step} took {self.journal.now() - began:.1f} s")

    def _kill(self, leader):
        began = self.journal.now()
        with self.journal.outage(self._victim):
            end(leader.processes["agent"])
            self.fleet.leader(self._victim)
            self.workload.settle()
        self.journal.say(
            f"killed {leader.name}; all works after {self.journal.now() - began:.1f} s"
        )
        leader.spawn("agent", *leader.agent_command)
        self.fleet.wait_for_servers(self._victim)

    def _move(self, host, side):
        """Swap a host's agent. Only ``h1`` takes Lictor's sidecar; the others keep Consul's."""
        began = self.journal.now()
        with self.journal.outage(host.name):
            if side == "lictor":
                self.fleet.swap(host)
                until(f"the copy of {host.name} in Consul", lambda: self._is_mirrored(host))
            else:
                host.leave("lictor")
                self.workload.forget_catalog_indexes(host)
                host.start_agent("consul")
            until(f"the agent of {host.name}", lambda: host.get("/v1/agent/services"))
            if host.name == "h1" or side == "consul":
                self.fleet.start_sidecar(host, side)
            self.workload.settle()
        self.journal.say(f"{host.name} moved to {side} in {self.journal.now() - began:.1f} s")

    def _is_mirrored(self, host):
        """A leaving Consul agent can register its services again. Those last until it is pruned."""
        instances = self.fleet.leader("consul").get(f"/v1/catalog/service/app-{host.name}")
        return any("lictor-mirror" in (each["ServiceMeta"] or ()) for each in instances or ())

    def _holder(self, host):
        return (host.get("/v1/kv/long/.lock") or [{}])[0].get("Session")

    def _take_long_lock(self):
        host = self.fleet.hosts[0]
        job = "while kill -0 $PPID; do sleep 1; done"
        host.spawn("long", *COMMANDS["consul"], "lock", "long", job)
        self._held = until("the lock", lambda: self._holder(host)), self.journal.now()

    def _check_long_lock(self):
        (session, since), hosts = self._held, self.fleet.hosts
        assert hosts[0].processes["long"].poll() is None, hosts[0].log("long")
        assert {self._holder(each) for each in hosts} == {session}, "the lock was lost"
        self.journal.say(f"h0 has held its lock for {self.journal.now() - since:.0f} s")


def play(name, dwell):
    """Whether the run holds, and the directory with its logs."""
    ending, _, victim = name.replace("enroll", "finish").partition("-")
    kind = EnrolledFleet if name == "enroll" else Fleet
    root = Path(tempfile.mkdtemp(prefix=f"migration-{name}-"))
    print(f"== {name}, in {root}", flush=True)
    with closing(kind(root)) as fleet:
        story = Story(fleet, victim, dwell)
        try:
            story.play(ending)
        except AssertionError, TimeoutError:
            story.journal.violations.append(traceback.format_exc(limit=4))
        finally:
            story.workload.stop()
        holds = story.journal.report()
    print(f"== {name} {'holds' if holds else 'FAILED'}", flush=True)
    return holds, root


def main():
    parser = argparse.ArgumentParser(prog="soak.migration", description=__doc__)
    parser.add_argument("runs", nargs="*", default=RUNS, help=f"default: {' '.join(RUNS)}")
    parser.add_argument("--dwell", type=float, default=65.0, help="seconds in each phase")
    parser.add_argument("--keep", action="store_true", help="keep the logs of all runs")
    options = parser.parse_args()
    if not set(options.runs) <= set(RUNS):
        parser.error(f"the runs are {', '.join(RUNS)}")
    programs.prepare("soak.migration")
    if programs.ISOLATED not in os.environ or consul_binary() is None:
        cannot_run("needs Consul, and the privilege to make network namespaces")
    failed = 0
    for name in options.runs:
        machines.run("ip", "link", "add", "bridge0", "up", "type", "bridge")
        machines.run("ip", "addr", "add", f"{machines.NET}.1/24", "dev", "bridge0")
        holds, root = play(name, options.dwell)
        machines.run("ip", "link", "del", "bridge0")
        failed += not holds
        if holds and not options.keep:
            shutil.rmtree(root)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
