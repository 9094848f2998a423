"""Click commands and groups with Go-style flag parsing and our own help layout.

A command is a function with one parameter for each :func:`~lictor.cli.console.flags.flag`. If it
takes connection flags, it also gets ``agent``: the :class:`~lictor.client.http.blocking.HTTPClient`
they describe. It refuses positional arguments unless it declares ``max_args``, and then gets them
as ``args``. Its docstring is what ``-h`` prints: what the command does, then an example or two.

    kv = Group("kv", help="...")

    @kv.command("get", usage="[options] KEY", max_args=1, http=Http.SERVER, summary="Read a key")
    @flag("-recurse", BOOL, "Read every key below KEY.")
    def get(agent: HTTPClient, args: tuple[str, ...], recurse: bool) -> None:
        ...
"""

from __future__ import annotations

import inspect
import os
import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, override

import click

from lictor.cli.api.settings import Http, settings_from
from lictor.cli.console.flags import Flag, parse
from lictor.process.exit_codes import are_detailed

WIDTH: Final = 80


class Command(click.Command):
    """A command with Go-style flags."""

    def __init__(
        self,
        name: str | None,
        *,
        usage: str = "[options]",
        summary: str = "",
        http: Http = Http.NONE,
        callback: Callable[..., Any] | None = None,
        params: list[click.Parameter] | None = None,
        help: str | None = None,
        hidden: bool = False,
        interspersed: bool = False,
        max_args: int = 0,
        program_at: int | None = None,
        unit_defaults: tuple[str, ...] = (),
        misuse_code: int = 1,
    ) -> None:
        super().__init__(
            name, callback=callback, params=params, hidden=hidden, add_help_option=False
        )
        self.usage = usage
        self.summary = summary
        self.http = http
        self.interspersed = interspersed
        """Whether flags may also follow the arguments."""
        self.max_args = max_args
        """The most positional arguments that the command takes."""
        self.program_at = program_at
        """The position of the argument that names a program, whose own flags may follow it."""
        self.unit_defaults = unit_defaults
        """The flags that a systemd unit puts before ``$OPTIONS``, which may override them."""
        self.misuse_code = misuse_code
        """The exit code for a bad command line; not 1 where that is an answer, such as "denied"."""
        self.flags = [*(one for one in self.params if isinstance(one, Flag)), *http.flags()]
        self.text = help or (callback.__doc__ if callback else "") or ""

    def parse(self, args: Sequence[str]) -> tuple[dict[str, object], tuple[str, ...]]:
        """The values of the flags, and the positional arguments. Raises BadFlag."""
        return parse(
            self.flags,
            args,
            interspersed=self.interspersed,
            max_args=self.max_args,
            program_at=self.program_at,
            overridable=self.unit_defaults if _runs_in_unit() else (),
        )

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse ``args`` into the callback's parameters. Raises BadFlag."""
        values, words = self.parse(args)
        own = {one.variable for one in self.flags if not one.http}
        ctx.params = {name: value for name, value in values.items() if name in own}
        if self.max_args:
            ctx.params["args"] = words
        if self.http is not Http.NONE:
            from lictor.cli.api.operator_access import default_flags
            from lictor.client.http.blocking import HTTPClient

            connection = {name: value for name, value in values.items() if name not in own}
            connection |= default_flags(ctx.command_path.split()[1:], connection)
            ctx.params["agent"] = HTTPClient(settings_from(connection))
        return []

    @override
    def get_help(self, ctx: click.Context) -> str:
        """The full help text of this command."""
        parts = [f"Usage: {ctx.command_path} {self.usage}", _indent_help(self.text)]
        for title, flags in (
            ("Command Options", [one for one in self.flags if not one.http]),
            ("HTTP API Options", [one for one in self.flags if one.http]),
        ):
            if flags:
                parts += [title, "\n\n".join(_describe(one) for one in _sorted(flags))]
        return "\n\n".join(parts) + "\n"

    def flag_summary(self) -> str:
        """The names of the flags, with the connection flags last."""
        flags = sorted(self.flags, key=lambda one: (one.http, one.word))
        names = " ".join(f"-{one.word}" for one in flags) or "none"
        return textwrap.fill(
            f"Its flags, which -h describes: {names}",
            WIDTH,
            subsequent_indent="  ",
            break_on_hyphens=False,
        )


class Group(click.Group):
    """A command that only has subcommands."""

    command_class = Command

    def __init__(
        self,
        name: str,
        *,
        help: str,
        summary: str = "",
        parent: Group | None = None,
    ) -> None:
        super().__init__(name, add_help_option=False)
        self.text = help
        self.summary = summary
        if parent is not None:
            parent.add_command(self)

    def listed(self) -> dict[str, click.Command]:
        """The subcommands that the help shows, by name."""
        return {name: one for name, one in sorted(self.commands.items()) if not one.hidden}

    @override
    def get_help(self, ctx: click.Context) -> str:
        """The help of this group, with a line for each subcommand."""
        listed = self.listed()
        width = max(map(len, listed), default=0)
        lines = [
            f"    {name:<{width}}    {getattr(command, 'summary', '')}".rstrip()
            for name, command in listed.items()
        ]
        return "\n\n".join(
            [
                f"Usage: {ctx.command_path} <subcommand> [options] [args]",
                _indent_help(self.text),
                "Subcommands:\n" + "\n".join(lines),
            ]
        )


def command(
    name: str,
    *,
    usage: str = "[options]",
    summary: str = "",
    http: Http = Http.NONE,
    interspersed: bool = False,
    max_args: int = 0,
    program_at: int | None = None,
) -> Callable[[Callable[..., Any]], Command]:
    """Decorator for a command outside any group."""

    def make(function: Callable[..., Any]) -> Command:
        params = list(reversed(function.__dict__.pop("__click_params__", [])))
        return Command(
            name,
            usage=usage,
            summary=summary,
            http=http,
            callback=function,
            params=params,
            interspersed=interspersed,
            max_args=max_args,
            program_at=program_at,
        )

    return make


def _runs_in_unit() -> bool:
    """Whether one of Lictor's systemd units, of any release, wrote the command line."""
    return are_detailed() or "LICTOR_RUN_UNIT" in os.environ


def _indent_help(text: str) -> str:
    """Indent ``text`` for a terminal. A paragraph that starts with ``$`` is an example."""
    paragraphs = inspect.cleandoc(text).split("\n\n")
    return "\n\n".join(
        textwrap.indent(textwrap.dedent(one), " " * (6 if one.lstrip().startswith("$ ") else 2))
        for one in paragraphs
    )


def _sorted(flags: Iterable[Flag]) -> list[Flag]:
    return sorted(flags, key=lambda one: one.word)


def _describe(one: Flag) -> str:
    head = f"  -{one.word}" + (f"=<{one.kind.name}>" if one.kind.name else "")
    text = f"{one.text} (default {one.default_text})" if one.default_text else one.text
    lines = textwrap.wrap(text, WIDTH - 5, break_on_hyphens=False, break_long_words=False)
    return "\n     ".join([head, *lines])
