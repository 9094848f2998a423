"""Coverage-guided fuzzing of HTTP framing: every accepted request must be framed as h11 frames it.

PYTHONPATH=tests python -m soak.http_framing --seconds 60 --seed 7

An input that fails is written to the current directory as ``crash-...``.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

import atheris

with atheris.instrument_imports(
    include=["lictor.registry.http.server", "h11"], enable_loader_override=False
):
    from support import http_framing

START = b"PUT /a?b HTTP/1.1\r\nHost: x\r\n"
SEEDS = [
    START + b"\r\n",
    START + b"Content-Length: 3\r\n\r\nabc",
    START + b"Transfer-Encoding: chunked\r\n\r\n1;a=b\r\na\r\n2\r\n\r\n\r\n0\r\nA: b\r\n\r\n",
    b"GET http://x/a HTTP/1.0\nConnection: keep-alive\nA: b\n c\n\n",
    *(START + line + b"\r\nContent-Length: 1\r\n\r\n0\r\n\r\n" for line in http_framing.HEADERS),
]


def check(data: bytes) -> None:
    """The first byte is the size of each read."""
    if data:
        http_framing.check(data[1:], [data[0] % 32 + 1] * len(data))


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="soak.http_framing", description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args(arguments)
    corpus = Path(tempfile.mkdtemp(prefix="http-corpus-"))
    for number, seed in enumerate(SEEDS):
        (corpus / f"seed-{number}").write_bytes(bytes([number]) + seed + SEEDS[0])
    limits = [f"-max_total_time={options.seconds}", f"-seed={options.seed + 1}", "-max_len=400"]
    atheris.Setup([sys.argv[0], *limits, "-rss_limit_mb=1024", str(corpus)], check)
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv[1:])
