"""The output of a command, with what differs between runs masked."""

from __future__ import annotations

import re
from dataclasses import dataclass

from support.todays_consul import as_printed_by_1_8

MASKS = [
    (re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"), "<id>"),
    (re.compile(r"((?:Create|Modify|Lock)Index\"?:? *)\d+"), r"\1<n>"),
    (re.compile(r"\w+day, \d\d-\w\w\w-\d\d \d\d:\d\d:\d\d UTC"), "<instant>"),
    (re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?"), "<instant>"),
    (re.compile(r"[0-9a-f]{64}|(?<=Hash\": \")[^\"]+"), "<hash>"),
    (re.compile(r"((?:Create|Modify) Index: +)\d+"), r"\1<n>"),
    (re.compile(r"(Size         )\d+|(Index        )\d+|(to index )\d+"), r"\1\2\3<n>"),
    (re.compile(r"\d+-\d+-\d{13}"), "<snapshot>"),
]


@dataclass(frozen=True)
class Outcome:
    code: int
    stdout: str
    stderr: str


def masked(text: bytes) -> str:
    shown = as_printed_by_1_8(text.decode(errors="surrogateescape"))
    for pattern, replacement in MASKS:
        shown = pattern.sub(replacement, shown)
    # the help is in each one's own words
    return re.sub(r"Usage:.*", "Usage", shown, flags=re.DOTALL)


def verdict(stderr: bytes) -> str:
    """What is compared of ``stderr``: whether it has a message, and the HTTP statuses in that."""
    stderr = re.sub(rb"Note: no known service .*\n", b"", stderr)  # Consul does not look
    statuses = re.findall(r"\bresponse (?:code: )?(\d{3})\b", stderr.decode(errors="replace"))
    return " ".join(["<message>", *statuses]) + "\n" if stderr.strip() else ""


def without_progress(line: str, stdout: str) -> str:
    """``stdout`` with a mark for each sentence that ``lock -verbose`` prints."""
    if not line.startswith("lock -verbose"):
        return stdout
    return re.sub(r"(?m)^[A-Z][a-z]+ .*", "<progress>", stdout)


def shown(lines, outcomes):
    """Lines and their outcomes as one text, so that a failure is one diff."""
    parts = [
        f"$ {line}\n{without_progress(line, one.stdout)}stderr:\n{one.stderr}-> {one.code}"
        for line, one in zip(lines, outcomes, strict=True)
    ]
    return "\n".join(parts).splitlines()
