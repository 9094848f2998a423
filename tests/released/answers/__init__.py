"""The last release's answers to requests and commands, from ``python -m released.answers``.

Each line of the recording has a step and its answer. The steps are replayed from there, so a change
of the samples affects only the next recording. Release 0.6.0 was recorded with
``api_compatibility = "1.22"``.
"""

import json
import lzma
from pathlib import Path

FOLDER = Path(__file__).parent
RECORDING = FOLDER / "recording.jsonl.xz"


def load():
    """The recorded steps, each with its answer."""
    return list(map(json.loads, lzma.decompress(RECORDING.read_bytes()).splitlines()))


def save(rows):
    text = "".join(json.dumps(row, separators=(",", ":")) + "\n" for row in rows)
    RECORDING.write_bytes(lzma.compress(text.encode()))
