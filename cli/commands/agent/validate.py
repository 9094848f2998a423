"""``lictor validate``."""

from __future__ import annotations

from pathlib import Path

from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, MANY, TEXT, flag
from lictor.process.errors import Failure
from lictor.process.terminal import echo


@command("validate", usage="[options] FILE_OR_DIRECTORY...", max_args=MANY)
@flag("-config-format", TEXT, "Parse every file as this format: hcl or json.", default="")
@flag("-quiet", BOOL, "Print only errors.")
@flag("-skip-host-checks", BOOL, "Do not open the certificates and other files that it names.")
def validate(
    args: tuple[str, ...], config_format: str, quiet: bool, skip_host_checks: bool
) -> None:
    """Checks configuration files as the agent would, without starting one.

    Together the files must form a complete configuration, including data_dir. To
    check the configuration of another host, use -skip-host-checks.

    $ lictor validate /etc/lictor.d
    """
    # Imported lazily: it takes 100 ms, which -h does not need.
    from lictor.daemon.host_env import load_on_host
    from lictor.daemon.preflight import (
        check_consul_directory,
        check_host,
        check_settings,
        host_warnings,
        startup_warnings,
    )
    from lictor.registry.errors import InvalidConfig

    from .consul_rules import require_known_formats

    if not args:
        raise Failure("Error: name the files or directories to check")
    if config_format not in {"", "hcl", "json"}:
        raise Failure("Error: -config-format takes hcl or json")
    try:
        require_known_formats(map(Path, args), config_format)
        loaded = load_on_host(
            paths=[Path(path) for path in args], config_format=config_format or None
        )
        check_settings(loaded.config)
        if not skip_host_checks:
            check_host(loaded.config)
            check_consul_directory(loaded.config)
    except InvalidConfig as error:
        raise Failure(f"The configuration is invalid: {error}") from error
    if quiet:
        return
    of_host = () if skip_host_checks else host_warnings(loaded.config)
    for warning in (*loaded.warnings, *startup_warnings(loaded.config), *of_host):
        echo(warning, err=True)
    echo("Configuration is valid!")
