"""What releases answered to requests and commands; ``python -m released.answers`` records it.

Each line of ``COMMIT.jsonl.xz`` has a step, and its answer in each of ``MODES``. The steps are
replayed from there, so a change of the samples affects only later recordings.
"""

import json
import lzma
from pathlib import Path

FOLDER = Path(__file__).parent
MODES = ("default", "1.22")


def recordings():
    """By commit, the rows of its recording."""
    return {
        path.name.partition(".")[0]: list(
            map(json.loads, lzma.decompress(path.read_bytes()).splitlines())
        )
        for path in sorted(FOLDER.glob("*.jsonl.xz"))
    }


def save(commit, rows):
    text = "".join(json.dumps(row, separators=(",", ":")) + "\n" for row in rows)
    (FOLDER / f"{commit}.jsonl.xz").write_bytes(lzma.compress(text.encode()))
