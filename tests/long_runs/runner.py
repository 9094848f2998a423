"""Runs parts within their time limits, and keeps a log and a result file for each."""

import hashlib
import os
import re
import shlex
import subprocess
import sys
import time
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

import msgspec
from support.requirements import PACKAGE_PYTHON, REQUIREMENTS, is_met
from support.soak import CANNOT_RUN

SUPERVISOR = Path(__file__).with_name("supervisor.py")
POLL = 0.05
SEEDS_PER_ROUND = 1000
"""A round may use the seeds that follow its own."""
SOAK_GRACE = 2.0
LIGHT_AT_ONCE = 4


@dataclass(frozen=True)
class Part:
    name: str
    seconds: float
    """How long it should take on two idle cores; in a soak, one round."""
    command: str
    """The arguments of ``python``. In a soak, ``{seed}`` is the round's seed."""
    needs: str = ""
    """Names from ``support.requirements``, separated by spaces."""
    is_light: bool = False
    """Whether it needs at most one core, and mostly far less, so that others can run beside it."""
    weight: int = 1
    """Its share of a soak."""
    limit: float = 0
    """Seconds until it is killed. By default two minutes more than three times ``seconds``."""

    @property
    def python(self):
        return str(PACKAGE_PYTHON) if "package_python" in self.needs.split() else sys.executable

    def unmet_need(self):
        for name in self.needs.split():
            if not is_met(REQUIREMENTS[name]):
                return f"needs {name}: {REQUIREMENTS[name].remedy}"
        return None


class Status(StrEnum):
    PASSED = "passed"
    FAILED = "FAILED"
    TIMED_OUT = "TIMED OUT"
    CANNOT_RUN = "cannot run"
    NOT_RUN = "not run"


class Result(msgspec.Struct):
    status: Status = Status.NOT_RUN
    seconds: float = 0.0
    note: str = ""


def tree_id(root):
    """The commit, and a digest of all uncommitted changes and untracked files."""

    def git(*words):
        return subprocess.check_output(["git", *words], cwd=root)

    digest = hashlib.sha256(git("diff", "--binary", "--no-ext-diff", "HEAD"))
    for name in git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0"):
        if (path := root / os.fsdecode(name)).is_file():
            digest.update(name + hashlib.sha256(path.read_bytes()).digest())
    return f"{git('rev-parse', 'HEAD').decode()[:12]}-{digest.hexdigest()[:12]}"


class Report:
    """The result of each part, in memory and in a folder."""

    def __init__(self, parts, folder):
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.results = {part: Result() for part in parts}

    def log(self, part):
        return self.folder / f"{part.name}.log"

    def forget(self):
        for part in self.results:
            (self.folder / f"{part.name}.json").unlink(missing_ok=True)

    def resume(self):
        for part in self.results:
            if (path := self.folder / f"{part.name}.json").exists():
                result = msgspec.json.decode(path.read_bytes(), type=Result)
                if result.status is Status.PASSED:
                    self.results[part] = Result(result.status, result.seconds, "in an earlier run")

    def record(self, part, result):
        self.results[part] = result
        draft = self.folder / f"{part.name}.tmp"
        draft.write_bytes(msgspec.json.encode(result))
        draft.replace(draft.with_suffix(".json"))
        print(self._row(part), flush=True)

    def having(self, *statuses):
        return [part for part, result in self.results.items() if result.status in statuses]

    def runnable(self):
        """The parts that are left to run. Those that lack something are recorded as such."""
        for part in self.having(Status.NOT_RUN):
            if reason := part.unmet_need():
                self.record(part, Result(Status.CANNOT_RUN, note=reason))
        return self.having(Status.NOT_RUN)

    def is_success(self):
        return bool(self.having(Status.PASSED)) and not self.having(Status.FAILED, Status.TIMED_OUT)

    def table(self):
        counts = (f"{len(parts)} {status}" for status in Status if (parts := self.having(status)))
        heading = f"{'part':28}{'result':11}{'seconds':>7}"
        total = f"{', '.join(counts)}; the logs are in {self.folder}"
        return "\n".join([heading, *map(self._row, self.results), total])

    def _row(self, part):
        result = self.results[part]
        return f"{part.name:28}{result.status:11}{result.seconds:7.0f}  {result.note}".rstrip()


class Job:
    """A running part."""

    def __init__(self, part, log, *, grace, seed=0):
        self.part, self._log, self._began = part, log, time.monotonic()
        command = [part.python, "-P", *shlex.split(part.command.replace("{seed}", str(seed)))]
        environment = os.environ | {"PYTHONUNBUFFERED": "1", "SEED": str(seed), "LICTOR_SOAK": "0"}
        with log.open("w") as output:
            print(shlex.join(command), file=output, flush=True)
            self._supervisor = subprocess.Popen(
                [sys.executable, "-P", SUPERVISOR, str(grace), *command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )

    def output(self):
        return self._log.read_text(errors="replace")

    def poll(self):
        """The result, or None while the part runs within its limit."""
        code, seconds = self._supervisor.poll(), time.monotonic() - self._began
        if code is None:
            if seconds < (self.part.limit or 3 * self.part.seconds + 120):
                return None
            self.stop()
            return Result(Status.TIMED_OUT, seconds)
        if code == 0:
            return Result(Status.PASSED, seconds)
        last_line = self.output().strip().rpartition("\n")[2].strip()[:120]
        return Result(
            Status.CANNOT_RUN if code == CANNOT_RUN else Status.FAILED, seconds, last_line
        )

    def stop(self):
        self._supervisor.terminate()
        self._supervisor.wait()


def can_start(part, running):
    are_light = all(each.is_light for each in (part, *running))
    return not running or (are_light and len(running) < LIGHT_AT_ONCE)


def release_check(report, is_same_tree, *, grace=30.0):
    """Run each part that has not passed yet. Stop if the tree changes."""
    report.resume()
    waiting, jobs = report.runnable(), []
    try:
        while waiting or jobs:
            if waiting and can_start(waiting[0], [job.part for job in jobs]):
                part = waiting.pop(0)
                print(f"{part.name:28}started", flush=True)
                jobs.append(Job(part, report.log(part), grace=grace))
            time.sleep(POLL)
            for job in jobs.copy():
                if result := job.poll():
                    jobs.remove(job)
                    if not is_same_tree():
                        note = "the working tree changed meanwhile"
                        report.record(job.part, Result(Status.FAILED, result.seconds, note))
                        return
                    report.record(job.part, result)
    finally:
        for job in jobs:
            job.stop()
            report.results[job.part].note = "interrupted"


def run_round(part, log, seed, deadline):
    """The result of one round; None if the deadline ends it before it has found a fault."""
    began, job = time.monotonic(), Job(part, log, grace=SOAK_GRACE, seed=seed)
    try:
        while time.monotonic() < deadline:
            if result := job.poll():
                return result
            time.sleep(POLL)
        has_failed = re.search(r"^FAILED", job.output(), re.MULTILINE)
        return Result(Status.FAILED, time.monotonic() - began) if has_failed else None
    finally:
        job.stop()


def soak(report, first_seed, deadline):
    """Run rounds with new seeds, each time of the part that has had the least of its share."""
    deadline -= SOAK_GRACE + 1
    rounds = dict.fromkeys(report.runnable(), 0)
    for part in rounds:
        report.results[part].note = f"no time left for a round (about {part.seconds:.0f} s)"
    while fitting := [part for part in rounds if time.monotonic() + part.seconds < deadline]:
        part = min(fitting, key=lambda each: report.results[each].seconds / each.weight)
        seed = first_seed + rounds[part] * SEEDS_PER_ROUND
        left = deadline - time.monotonic()
        if not (result := run_round(part, report.log(part), seed, deadline)):
            unfinished = f"SEED={seed} was cut off after {left:.0f} s"
            report.results[part].note = f"rounds: {rounds[part]}; {unfinished}"
            return
        result.seconds += report.results[part].seconds
        if result.status is Status.PASSED:
            rounds[part] += 1
            result.note = f"rounds: {rounds[part]}"
        else:
            del rounds[part]  # which also keeps this round's log
            if result.status is not Status.CANNOT_RUN:
                result.note = f"to repeat: make soak ONLY={part.name} SEED={seed}"
        report.record(part, result)
