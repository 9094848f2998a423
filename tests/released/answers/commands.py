"""Runs the command lines on stdin in one process, and prints each exit code and stdout as JSON.

It also runs on the code of releases, so it imports nothing from the tests.
"""

import io
import json
import os
import sys
from contextlib import redirect_stdout

from lictor.cli.main import run


def outcome(token, words):
    os.environ["CONSUL_HTTP_TOKEN"] = token
    sys.argv = words
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), encoding="utf-8")) as stdout:
        code = run(words[1:])
    stdout.seek(0)
    return code, stdout.read()


if __name__ == "__main__":
    print(json.dumps([outcome(*each) for each in json.load(sys.stdin)]))
