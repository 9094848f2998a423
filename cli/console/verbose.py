"""Progress output for ``-verbose``."""

from __future__ import annotations

from dataclasses import dataclass

from lictor.process.terminal import echo


@dataclass(frozen=True)
class VerboseOutput:
    """Prints progress messages if ``verbose`` is set."""

    verbose: bool

    def log(self, text: str) -> None:
        """Print a line on stdout in verbose mode."""
        if self.verbose:
            echo(text)
