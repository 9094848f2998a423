"""A pytest plugin that puts each test into exactly one of the passes that ``gate.sh`` runs.

Every worker of a parallel run imports every test file that it is given. So ``gate.sh`` collects
once with ``--write-plan``, and each pass then collects only the files that the plan lists for it.
"""

from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

from support.durations import recorded_durations

PASSES = ("quick", "simulated", "real-time", "alone", "release", "release-alone")
"""``make test`` runs the first, ``make release-check`` the last two, ``test-long`` the rest."""


def is_in(folder, path, config):
    return path.is_relative_to(config.rootpath / "tests" / folder)


def pass_of(item):
    markers = {marker.name for marker in item.iter_markers()} - {"needs_linux"}
    if "release" in markers:
        return "release-alone" if "alone" in markers else "release"
    if "alone" in markers:
        return "alone"
    if "acceptance" in markers or any(name.startswith("needs_") for name in markers):
        return "real-time"
    if is_in("simulated", item.path, item.config):
        return "simulated"
    return "real-time" if "slow" in markers else "quick"


def long_files_first(items, config):
    """Workers take whole files in this order, so that the last file to begin is a short one."""
    seconds = recorded_durations(config).get(config.option.only_pass, {})
    items.sort(key=lambda item: -seconds.get(item.nodeid.partition("::")[0], 0))


@cache
def planned_files(listing):
    return set(map(Path, listing.read_text().splitlines()))


def pytest_addoption(parser):
    parser.addoption("--pass", dest="only_pass", choices=PASSES, help="run only this pass")
    parser.addoption("--write-plan", type=Path, help="list the files of each pass in this folder")
    parser.addoption("--plan", type=Path, help="collect only what this folder lists for --pass")


def pytest_ignore_collect(collection_path, config):
    name, plan = config.option.only_pass, config.option.plan
    is_long = any(is_in(each, collection_path, config) for each in ("acceptance", "simulated"))
    if name == "quick" and is_long:
        return True
    if plan and collection_path.match("test_*.py"):
        return collection_path not in planned_files(plan / name)
    return None


def pytest_itemcollected(item):
    if is_in("acceptance", item.path, item.config):
        item.add_marker(pytest.mark.acceptance)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    yield  # other hooks add markers
    if name := config.option.only_pass:
        config.hook.pytest_deselected(items=[item for item in items if pass_of(item) != name])
        items[:] = [item for item in items if pass_of(item) == name]
    long_files_first(items, config)


def pytest_collection_finish(session):
    if plan := session.config.option.write_plan:
        files = defaultdict(set)
        for item in session.items:
            files[pass_of(item)].add(f"{item.path}\n")
        plan.mkdir()
        for name, lines in files.items():
            (plan / name).write_text("".join(sorted(lines)))
