"""Commands for features that Lictor lacks. Each says so, whatever its arguments."""

from __future__ import annotations

from typing import override

import click

from lictor.process.errors import Failure
from lictor.registry.compat import unsupported

from .base import Command


class NotBuilt(Command):
    """A command that fails with the reason of a missing feature. No help lists it."""

    def __init__(self, name: str, feature: unsupported.Feature) -> None:
        text = f"Not available: {feature.reason}"
        super().__init__(name, usage="...", summary=text, help=f"{text}.", hidden=True)
        self.reason = feature.reason

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Fail before any flag is looked at."""
        raise Failure(f"Error: {ctx.command_path}: {self.reason}")


peering = NotBuilt("peering", unsupported.PEERING)
resource = NotBuilt("resource", unsupported.RESOURCES)
