"""A pytest plugin: ``--cpu-times=N`` lists the N test files that took the most CPU time.

A file is charged with what its worker and the worker's descendants used while the file ran.
With ``RECORD_DURATIONS=1``, a pass also updates ``tests/durations.json``.
"""

import os
from collections import Counter
from contextlib import suppress

import psutil
import pytest

from support.durations import record_durations

PROPERTY = "cpu_seconds"
CHARGED = pytest.StashKey[float]()


def cpu_seconds():
    """The CPU time of this process and its descendants, running or reaped."""
    total, worker = 0.0, psutil.Process()
    for process in (worker, *worker.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # from now on its parent accounts for it
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def pytest_addoption(parser):
    parser.addoption("--cpu-times", type=int, metavar="N", help="list the N costliest test files")


def pytest_collection_finish(session):
    if session.config.option.cpu_times:
        session.stash[CHARGED] = cpu_seconds()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    try:
        return (yield)
    finally:
        if item.config.option.cpu_times and (nextitem is None or nextitem.path != item.path):
            used = cpu_seconds() - item.session.stash[CHARGED]
            item.session.stash[CHARGED] += used
            item.user_properties.append((PROPERTY, used))


def pytest_terminal_summary(terminalreporter, config):
    if not config.option.cpu_times:
        return
    cpu, elapsed = Counter(), Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                cpu[report.fspath] += dict(report.user_properties).get(PROPERTY, 0.0)
                elapsed[report.fspath] += report.duration
    terminalreporter.section(f"CPU time by file, children included: {cpu.total():.0f} s in all")
    for path, seconds in cpu.most_common(config.option.cpu_times):
        terminalreporter.line(f"{seconds:7.1f} s CPU {elapsed[path]:7.1f} s elapsed  {path}")
    if os.environ.get("RECORD_DURATIONS") and (name := config.option.only_pass):
        record_durations(config, cpu if name == "simulated" else elapsed)  # that pass runs niced
