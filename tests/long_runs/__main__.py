"""Run the parts of ``make release-check`` or ``make soak``, and print a table of the results.

The exit code is 1 if a part failed or timed out, or if none passed.
"""

import argparse
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time

from support.processes import REPOSITORY

from long_runs import parts, runner

TABLES = {"release-check": parts.RELEASE_CHECK, "soak": parts.SOAK}


def install(target):
    """Fetch what the parts need. If that fails, each part reports what it lacks."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    pip += ["-c", "requirements.lock", "--only-binary", "atheris", "-e"]
    extras = ".[soak]" if target == "soak" else ".[bench,docs,test-uwsgi]"
    commands = [[*pip, extras], ["tests/acceptance/get_peers.sh"]]
    if target == "release-check":
        commands.append(["make", "--no-print-directory", ".bench/venv/.installed"])
    if shutil.which("npm"):
        commands.append(["tests/registry/ui/lint.sh", "--install"])
    print("Installing what the parts need", flush=True)
    for command in commands:
        subprocess.run(command, check=False)


def parse(arguments):
    """The options, and the parts that they select."""
    parser = argparse.ArgumentParser(prog="long_runs", description=__doc__)
    parser.add_argument("target", choices=TABLES)
    parser.add_argument("--only", default="", help="names of parts, separated by commas")
    parser.add_argument("--install", action="store_true", help="first install what is needed")
    parser.add_argument("--fresh", action="store_true", help="also repeat the parts that passed")
    parser.add_argument("--seconds", type=int, default=600, help="the length of a soak")
    parser.add_argument("--seed", type=int, default=0, help="the first seed of a soak")
    options = parser.parse_args(arguments)
    if options.seconds <= 0:
        parser.error("SECONDS must be positive")
    known = {part.name: part for part in TABLES[options.target]}
    names = options.only.replace(",", " ").split() or known
    if unknown := [name for name in names if name not in known]:
        parser.error(f"unknown part: {', '.join(unknown)}. The parts are: {', '.join(known)}")
    return options, [part for name, part in known.items() if name in names]


def lock(path):
    """Lock ``path`` until this process ends. Two runs would overwrite each other's results."""
    path.parent.mkdir(exist_ok=True)
    try:
        fcntl.flock(os.open(path, os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"make {path.stem} is already running in this checkout")


def main(arguments):
    options, chosen = parse(arguments)
    os.chdir(REPOSITORY)
    lock(REPOSITORY / f"build/{options.target}.lock")
    os.environ |= {"PYTHONPATH": str(REPOSITORY / "tests"), "PYTHONSAFEPATH": "1"}
    os.environ["PATH"] += ":/usr/sbin"
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.install:
        install(options.target)
    began, is_soak = time.monotonic(), options.target == "soak"
    name = f"seed-{options.seed}" if is_soak else runner.tree_id(REPOSITORY)
    report = runner.Report(chosen, REPOSITORY / "build" / options.target / name)
    if is_soak or options.fresh:
        report.forget()
    try:
        if is_soak:
            runner.soak(report, options.seed, began + options.seconds)
        else:
            print("Parts that have passed on this tree are not repeated, unless you set FRESH=1.")
            runner.release_check(report, lambda: runner.tree_id(REPOSITORY) == name)
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        print(f"\nSummary of make {options.target}, after {time.monotonic() - began:.0f} s")
        print(report.table())
    return 0 if report.is_success() else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
