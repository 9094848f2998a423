"""An agent whose files or Python have changed has a condition for the doctor."""

import asyncio
import os
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.scenarios import in_world

import lictor
from lictor.daemon.installation import INTERVAL, watch_installation, watch_links
from lictor.runtime.conditions import OCCURRENCES, PENDING_RESTART, Conditions

CHANGES = {
    "a patch release of Python": (lambda: Path("python3.13").replace("python3.11"), False),
    "another Python": (lambda: Path("next").replace("python3"), True),
    "no Python": (lambda: Path("python3.11").unlink(), True),
    "another Lictor": (lambda: os.utime("lictor.py", (1, 1)), True),
    "no Lictor": (lambda: Path("lictor.py").unlink(), True),
    "a hard link, as the package makes": (lambda: os.link("lictor.py", "link"), False),
}


@pytest.mark.parametrize(("change", "warns"), CHANGES.values(), ids=CHANGES)
@in_world()
async def test_only_a_harmful_change_is_logged(world, *, tmp_path, monkeypatch, change, warns):
    monkeypatch.chdir(tmp_path)
    for name in ("python3.11", "python3.13", "lictor.py"):
        (tmp_path / name).touch()
    for name, target in (("python3", "python3.11"), ("next", "python3.13")):
        (tmp_path / name).symlink_to(target)
    monkeypatch.setattr(sys, "executable", "python3")
    monkeypatch.setattr(lictor, "__file__", "lictor.py")
    clock = world.host("a").runtime.clock
    with capture_logs() as lines:
        watching = asyncio.create_task(watch_installation(clock))
        await clock.sleep(1.5 * INTERVAL)
        change()
        await clock.sleep(OCCURRENCES * INTERVAL)
        watching.cancel()
    assert [line["log_level"] for line in lines] == ["warning"] * OCCURRENCES * warns


@pytest.mark.parametrize("prefix", ["old", "old/python", "unrelated"])
@in_world()
async def test_a_restart_is_pending_while_the_link_has_moved(
    world, *, tmp_path, monkeypatch, prefix
):
    for name in ("old", "new"):
        (tmp_path / name / "bin").mkdir(parents=True)
        (tmp_path / name / "bin/lictor").touch()
    current = tmp_path / "current"
    monkeypatch.setattr(sys, "prefix", str(tmp_path / prefix))
    monkeypatch.setattr("lictor.daemon.installation.LINKS", [current / "bin/lictor"])
    clock = world.host("a").runtime.clock
    conditions = Conditions(clock.now)
    watching = asyncio.create_task(watch_links(clock, conditions))
    for name in ("old", "new", "old"):
        current.unlink(missing_ok=True)
        current.symlink_to(name)
        await clock.sleep(1000)
        is_pending = name == "new" and prefix != "unrelated"
        assert [it.message for it in conditions.active()] == [PENDING_RESTART] * is_pending
    watching.cancel()
