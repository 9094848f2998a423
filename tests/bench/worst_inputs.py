"""The worst input of every route, sent to the leader of three: does it still answer DNS?

    python -m bench.worst_inputs [--only PATTERN] [--servers 3] [--crowded]

Columns, in seconds: the longest wait of a DNS question; the most processor time that the leader's
loop used during one wait; new terms; the leader's processor time for a tenth of the limit and for
the limit; their ratio. The exit code is 1 if a row fails; see ``bench.stalls`` for the bounds.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from pathlib import Path

from bench import stalls, worst_http

CASES = [*worst_http.CASES]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="a regular expression for the names of cases")
    parser.add_argument("--servers", type=int, default=3)
    parser.add_argument("--lictor", help="another build's command, to compare with")
    parser.add_argument(
        "--crowded", action="store_true", help="on a busy machine: go by processor time alone"
    )
    options = parser.parse_args()
    cases = [case for case in CASES if re.search(options.only, case.name)]
    with tempfile.TemporaryDirectory(prefix="lictor-worst-") as directory:
        command = [options.lictor] if options.lictor else []
        with stalls.capped_cluster(
            Path(directory), size=options.servers, command=command
        ) as cluster:
            return 1 if stalls.run(cluster, cases, crowded=options.crowded) else 0


if __name__ == "__main__":
    sys.exit(main())
