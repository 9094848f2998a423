"""Diagnostics of the agent process: log streaming, runtime statistics and profiles."""

from __future__ import annotations

import asyncio
import gc
import linecache
import resource
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType
from typing import Any, Final

from lictor.process.log_output import LOGS
from lictor.runtime.interfaces import Clock

from .heap_profile import heap_profile

SAMPLE_INTERVAL: Final = 0.01
"""Seconds between stack samples."""

MAX_TRACE_LINES: Final = 100_000
TRACE_DEPTH: Final = 4


class Diagnostics:
    """The diagnostics provider for the agent's process."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def follow_log(
        self, level: str, write: Callable[[str], None], *, json: bool
    ) -> Callable[[], None]:
        """Stream log lines to ``write``; returns the stop function. See :meth:`Logs.follow`."""
        return LOGS.follow(level, write, json=json)

    def host_facts(self) -> Mapping[str, Any]:
        """Information about the host."""
        from .host_info import host_facts  # psutil costs 1 MB, and few agents get this request

        return host_facts(self._clock.wall())

    def runtime_facts(self) -> Mapping[str, float]:
        """Memory, object, task and garbage collection counts of this process."""
        used = Path("/proc/self/statm")  # pages: total, resident
        pages = used.read_text().split() if used.exists() else ("0", "0")
        return {
            "alloc_bytes": int(pages[1]) * resource.getpagesize(),
            "sys_bytes": int(pages[0]) * resource.getpagesize(),
            "heap_objects": sys.getallocatedblocks(),
            "num_goroutines": len(asyncio.all_tasks()),
            "total_gc_runs": sum(one["collections"] for one in gc.get_stats()),
        }

    async def profile(self, name: str, *, seconds: float) -> bytes | None:
        """A profile as text; ``None`` when there is none of that name."""
        match name:
            case "":
                text = "profiles:\n" + "".join(f"{one}\n" for one in PROFILES)
            case "cmdline":
                text = "\0".join(sys.argv)
            case "goroutine":
                text = stacks()
            case "heap" | "allocs":
                text = await heap_profile()
            case "profile":
                text = await samples(self._clock, seconds=seconds)
            case "trace":
                text = await trace(self._clock, seconds=seconds)
            case _:
                return None
        return text.encode("utf-8", "backslashreplace")


PROFILES: Final = ("cmdline", "goroutine", "heap", "profile", "trace")


def stacks() -> str:
    """The stack of every thread and task."""
    parts: list[str] = []
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for ident, frame in sys._current_frames().items():  # noqa: SLF001  (no public equivalent)
        parts.append(f"thread {names.get(ident, '?')}:\n")
        parts += traceback.format_stack(frame)
    tasks = sorted(asyncio.all_tasks(), key=lambda task: task.get_name())
    parts.append(f"\n{len(tasks)} tasks\n")
    for task in tasks:
        parts.append(f"\ntask {task.get_name()}: {task.get_coro()!r}\n")
        for frame in task.get_stack():
            parts += traceback.format_stack(frame, limit=1)
    return "".join(parts)


async def samples(clock: Clock, *, seconds: float) -> str:
    """Sample all threads for ``seconds``; return folded stacks with counts, one per line.

    Flame graph tools read this format. Stacks that are only waiting are omitted.
    """
    found: Counter[str] = Counter()
    await _sample(clock, seconds, lambda _, frame: found.update([_folded(frame)]))
    return "".join(f"{stack} {count}\n" for stack, count in found.most_common())


async def trace(clock: Clock, *, seconds: float) -> str:
    """The same samples in order of time: seconds, thread and the innermost calls, one per line."""
    lines: list[str] = []
    began = clock.now()

    def note(thread: int, frame: FrameType) -> None:
        if len(lines) < MAX_TRACE_LINES:
            calls = ";".join(_folded(frame).split(";")[-TRACE_DEPTH:])
            lines.append(f"{clock.now() - began:.3f} {thread:x} {calls}\n")

    await _sample(clock, seconds, note)
    return "seconds thread stack\n" + "".join(lines)


async def _sample(clock: Clock, seconds: float, note: Callable[[int, FrameType], None]) -> None:
    """Call ``note``, from another thread, with the ID and stack of each thread that is running."""
    ended = threading.Event()

    def watch() -> None:
        own = threading.get_ident()
        while not ended.wait(SAMPLE_INTERVAL):
            for ident, frame in sys._current_frames().items():  # noqa: SLF001
                if ident != own and not _waits(frame):
                    note(ident, frame)

    thread = threading.Thread(target=watch, name="profiler", daemon=True)
    thread.start()
    try:
        await clock.sleep(seconds)
    finally:
        ended.set()
        thread.join()


def _folded(frame: FrameType | None) -> str:
    names: list[str] = []
    while frame is not None:
        code = frame.f_code
        names.append(f"{frame.f_globals.get('__name__', '?')}.{code.co_qualname}")
        frame = frame.f_back
    return ";".join(reversed(names))


def _waits(frame: FrameType) -> bool:
    """Whether the frame's current line is a blocking wait."""
    line = linecache.getline(frame.f_code.co_filename, frame.f_lineno)
    return any(word in line for word in _WAITING)


_WAITING: Final = (".select(", ".acquire(", ".wait(", ".get(block", "run_until_complete(")
