"""Counts the calls of Lictor's own Python functions, the same on every version of Python.

Libraries and the simulated runtime are left out. A coroutine counts each time that it is resumed.
A generator counts once, since versions differ in whether closing one resumes it.
"""

import gc
import inspect
import sys
from collections import Counter
from contextlib import contextmanager


@contextmanager
def counted_calls():
    """A ``Counter`` of this thread's calls within the block, by (module, function)."""
    calls, generators = Counter(), set()

    def count(frame, event, _):
        if event != "call":
            return
        module, code = frame.f_globals.get("__name__", ""), frame.f_code
        if not module.startswith("lictor.") or module.startswith("lictor.raft.simulation"):
            return
        if frame in generators:
            return
        if code.co_flags & inspect.CO_GENERATOR:
            generators.add(frame)
        calls[module, code.co_qualname] += 1

    profiler, collects = sys.getprofile(), gc.isenabled()
    gc.disable()  # it would run the finalizers of earlier tests
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(profiler)
        if collects:
            gc.enable()


def by_file(calls):
    """A line for each file, with its number of calls and its functions; the busiest first."""
    files = {}
    for (module, function), count in calls.items():
        path = module.removeprefix("lictor.").replace(".", "/") + ".py"
        files.setdefault(path, Counter())[function.rpartition(".")[2]] += count
    lines = []
    for path, functions in sorted(files.items(), key=lambda item: -item[1].total()):
        names = (name if count == 1 else f"{name} x{count}" for name, count in functions.items())
        lines.append(f"{functions.total():4} {path}: {', '.join(names)}")
    return "\n".join(lines)
