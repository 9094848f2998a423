"""What a real shell makes of a command line."""

import os
import subprocess
import tempfile

NAMES = [
    "web", "order service", "two  spaces", "", "-deny", "--", "-h", "-\n", "it's", '"', "a\\",
    "\\'", "db$(touch${IFS}MARK)", "a`id`b", "a;b|c&d", "!!", "`!'", "~", "~root", "=ls", "a=~",
    "*", "#", "{a,b}", "{}",
    "a\nb", "a\n", "\r", "\t1", "\x1b[2J", "\x7f", "\x85", "\xa0", "\u202e", "é", "😀",
]  # fmt: skip
"""Names that a shell, a terminal or a parser of flags could take for something else."""


def words_of(lines, shell="bash"):
    """The words of each of ``lines``. The shell finds no program, and must create no file."""
    script = "".join(f"show {line}\n" for line in lines)
    prelude = 'PATH=/nonexistent\nshow() { printf \'%s\\0\' "$#" "$@"; }\n'
    if shell == "bash":
        prelude += "set -H -o history\n"  # `!` is special, as at a prompt
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(
            [shell],
            input=(prelude + script).encode(),
            cwd=folder,
            env={"PATH": os.environ["PATH"], "HISTFILE": os.devnull},
            capture_output=True,
            check=True,
        )
        assert (done.stderr, os.listdir(folder)) == (b"", [])  # noqa: PTH208
    fields = iter(done.stdout.decode(errors="surrogateescape").split("\0")[:-1])
    return [[next(fields) for _ in range(int(count))] for count in fields]
