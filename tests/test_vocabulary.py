"""Words that the project's files must not contain."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def tracked() -> list[Path]:
    """Every file under version control; outside a checkout, every file there is."""
    if (ROOT / ".git").exists():
        listed = subprocess.run(
            ["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True, check=True
        )
        paths = [ROOT / name for name in listed.stdout.split("\0") if name]
    else:
        paths = [
            Path(folder) / name for folder, _, names in os.walk(ROOT) for name in names
        ]  # pragma: no cover
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def tracked_lines() -> Iterator[tuple[str, int, str]]:
    """File name, line number and text of each line in the tracked text files."""
    for path in tracked():
        name, content = path.relative_to(ROOT).as_posix(), path.read_bytes()
        if b"\0" not in content:
            for number, line in enumerate(content.decode("utf-8", "replace").splitlines(), 1):
                yield name, number, line


# in pieces, so that this file does not hold what it looks for
FOREIGN = re.compile(
    "|".join(
        [
            r"(?<![\w.}$])/" + r"work/",
            r"(?<![\w.}$])/" + r"root/",
            r"work" + r"tree",
            r"\bissue" + r"s? #?\d",
            r"sub" + r"agent",
            r"co-authored" + r"-by",
            r"deb\.debian" + r"\.org",
            r"\b(files\.pythonhosted|pypi)\.org" + r"/simple",
        ]
    ),
    re.IGNORECASE,
)
"""Machine paths and words of a workplace, which mean nothing to a reader."""


def test_no_word_of_the_workplace_is_in_the_project():
    assert [
        f"{name}:{number}: {line.strip()[:80]}"
        for name, number, line in tracked_lines()
        if FOREIGN.search(line)
    ] == []


AVOIDED_WORDS = re.compile(
    r"\b(data centres?|catalogues?|judg(e|es|ed|ing)|mend(s|ed|ing)?|strangers?|whoever|doors?)\b",
    re.IGNORECASE,
)
"""Write datacenter, catalog, authorize, fix, unauthenticated peer, the actor's name, listener."""

RELEASED_NAMES = re.compile(r'`judged`|\bjudged[=:]|= judged|"Judged"|/mend\b|(a |")stranger"')
"""A keyword argument, a JSON field, a route of the example service and two metric labels."""


SOURCE_AND_DOCS = re.compile(r"(raft|registry|dns|connect|cli|src)/.*\.py|docs/.*\.md|README\.md")


def test_source_and_docs_use_the_terms_of_the_field():
    assert [
        f"{name}:{number}: {found[0]}"
        for name, number, line in tracked_lines()
        if SOURCE_AND_DOCS.fullmatch(name)
        and (found := AVOIDED_WORDS.search(RELEASED_NAMES.sub("", line)))
    ] == []
