"""The runner, with one-line programs as its parts."""

import shlex
import subprocess
import sys
import time

import psutil
import pytest

from long_runs import runner
from long_runs.__main__ import lock
from long_runs.runner import Part, Report, Result, Status

pytestmark = pytest.mark.needs_linux


@pytest.fixture(autouse=True)
def _in_scratch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def part(name, code="", **options):
    program = f"import os, sys, time\nprint({name!r}, file=open('ran', 'a'), flush=True)\n{code}"
    return Part(name, 1, shlex.join(["-c", program]), **options)


def check(folder, parts, *, is_same_tree=True):
    runner.release_check(report := Report(parts, folder), lambda: is_same_tree, grace=0)
    return report


def statuses(report):
    return [result.status for result in report.results.values()]


def test_a_check_goes_on_and_repeats_only_what_did_not_pass(tmp_path):
    parts = [part("bad", "1 / 0"), part("lacking", "sys.exit(3)"), part("good")]
    for _ in range(2):
        report = check(tmp_path, parts)
        assert statuses(report) == [Status.FAILED, Status.CANNOT_RUN, Status.PASSED]
        assert not report.is_success()
    assert "ZeroDivisionError" in report.log(parts[0]).read_text()
    assert (tmp_path / "ran").read_text().split() == ["bad", "lacking", "good", "bad", "lacking"]
    report.forget()
    assert check(tmp_path, parts[2:]).is_success()
    assert (tmp_path / "ran").read_text().split()[-1] == "good"


def test_a_part_with_an_unmet_need_is_not_started(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "is_met", lambda _: False)
    report = check(tmp_path, [part("a", needs="root")])
    assert statuses(report) == [Status.CANNOT_RUN]
    assert not report.is_success()
    assert not (tmp_path / "ran").exists()


def test_a_part_ends_at_its_limit(tmp_path):
    report = check(tmp_path, [part("slow", "time.sleep(60)", limit=0.5), part("next")])
    assert statuses(report) == [Status.TIMED_OUT, Status.PASSED]


@pytest.mark.parametrize("ending", ["pass", "time.sleep(60)"])
def test_no_daemon_outlives_its_part(ending):
    program = f"""
import signal, subprocess, time
signal.signal(signal.SIGINT, signal.SIG_IGN)
subprocess.run("sleep 60 & echo $!", shell=True, start_new_session=True)
{ending}
"""
    command = [sys.executable, "-P", runner.SUPERVISOR, "0", sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as supervisor:
        daemon = int(supervisor.stdout.readline())
        if ending != "pass":
            supervisor.terminate()
    assert not psutil.pid_exists(daemon)


def test_only_four_light_parts_run_together():
    light, heavy = part("light", is_light=True), part("heavy")
    assert runner.can_start(light, [light] * 3)
    assert not runner.can_start(light, [light] * 4)
    assert not runner.can_start(light, [heavy])
    assert not runner.can_start(heavy, [light])


def test_nothing_passes_on_a_tree_that_changed_meanwhile(tmp_path):
    report = check(tmp_path, [part("a"), part("b")], is_same_tree=False)
    assert statuses(report) == [Status.FAILED, Status.NOT_RUN]


@pytest.mark.needs_git
def test_each_commit_and_each_edit_is_another_tree(tmp_path):
    def after(command):
        subprocess.run(command, shell=True, check=True, capture_output=True)
        return runner.tree_id(tmp_path)

    commit = "git add . && git -c user.name=a -c user.email=a@example.com commit --no-gpg-sign -m a"
    first = after(f"git init && echo ignored >.gitignore && {commit}")
    assert after("touch ignored") == first
    changes = ["echo 1 >a", "echo 2 >a", commit, "echo 3 >a", "rm a"]
    assert len({first, *map(after, changes)}) == 1 + len(changes)


def test_a_soak_shares_its_time_and_uses_new_seeds(tmp_path, monkeypatch):
    class Clock:
        now = 0

        def monotonic(self):
            return self.now

    def run_round(part, _log, seed, _deadline):
        clock.now += part.seconds
        seeds[part.name].add(seed)
        return Result(Status.FAILED if part.name == "bad" else Status.PASSED, part.seconds)

    parts = [Part("bad", 10, ""), Part("a", 10, ""), Part("b", 5, "", weight=2)]
    parts.append(Part("long", 200, ""))
    seeds = {each.name: set() for each in parts}
    monkeypatch.setattr(runner, "time", clock := Clock())
    monkeypatch.setattr(runner, "run_round", run_round)
    runner.soak(report := Report(parts, tmp_path), 7, deadline=105)
    assert statuses(report) == [Status.FAILED, Status.PASSED, Status.PASSED, Status.NOT_RUN]
    assert [len(each) for each in seeds.values()] == [1, 3, 12, 0]
    assert seeds["bad"] == {7}


def test_a_round_that_the_deadline_ends_has_not_passed(tmp_path):
    slow = part("slow", "time.sleep(60)")
    assert runner.run_round(slow, tmp_path / "log", 0, time.monotonic() + 0.5) is None


def test_the_table_has_the_seed_of_an_unfinished_round(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "run_round", lambda *_: None)
    runner.soak(report := Report([part("hangs")], tmp_path), 77, time.monotonic() + 600)
    assert "SEED=77" in report.table()


def test_a_second_run_in_one_checkout_is_refused(tmp_path):
    lock(tmp_path / "soak.lock")
    with pytest.raises(SystemExit):
        lock(tmp_path / "soak.lock")
