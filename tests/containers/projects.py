"""Further Compose projects beside the one of a story."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from containers.engine import compose_command
from containers.shell import run
from containers.stack import UP_SECONDS


@contextmanager
def running(name: str, content: Mapping[str, Any]) -> Iterator[None]:
    """Start the project ``name``, and remove it with its volumes afterwards.

    An included Lictor publishes its UI at any free port.
    """
    with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
        file = Path(directory, "compose.json")
        file.write_text(json.dumps(content))
        compose = "env", "LICTOR_PORT=0", *compose_command(), "-p", name, "-f", file
        try:
            run(*compose, "up", "--detach", "--no-build", seconds=UP_SECONDS)
            yield
        except BaseException:
            print(run(*compose, "logs", "--no-color", "--tail=60", seconds=UP_SECONDS))
            raise
        finally:
            run(*compose, "down", "--volumes", "--timeout=0", seconds=UP_SECONDS)


def python_image() -> str:
    """An image with Python."""
    return os.environ.get("API_IMAGE", "python:3.14-slim")


def redis_image() -> str:
    """An image of Redis, which listens within milliseconds of its start."""
    return os.environ.get("REDIS_IMAGE", "redis:7")
