"""``lictor validate``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, MANY, TEXT, flag
from lictor.process.errors import Failure
from lictor.process.terminal import echo

if TYPE_CHECKING:
    from lictor.registry.config import Loaded


@command("validate", usage="[options] FILE_OR_DIRECTORY...", max_args=MANY)
@flag("-config-format", TEXT, "Parse every file as this format: hcl or json.", default="")
@flag("-quiet", BOOL, "Print only errors.")
@flag("-skip-host-checks", BOOL, "Ignore this host's addresses, users and files, such as secrets.")
def validate(
    args: tuple[str, ...], config_format: str, quiet: bool, skip_host_checks: bool
) -> None:
    """Checks configuration files as the agent would, without starting one.

    Together the files must form a complete configuration, including data_dir. If they
    are those of an installed agent, its user must be able to read them, and each file
    that they name. To check the configuration of another host, use -skip-host-checks.

    $ lictor validate /etc/lictor.d
    """
    # Imported lazily: it takes 100 ms, which -h does not need.
    from lictor.daemon.host_env import load_for_other_host
    from lictor.daemon.preflight import check_settings, startup_warnings
    from lictor.registry.errors import InvalidConfig

    from .consul_rules import require_known_formats

    if not args:
        raise Failure("Error: name the files or directories to check")
    if config_format not in {"", "hcl", "json"}:
        raise Failure("Error: -config-format takes hcl or json")
    paths = [Path(path) for path in args]
    try:
        require_known_formats(paths, config_format)
        if skip_host_checks:
            loaded = load_for_other_host(paths=paths, config_format=config_format or None)
            check_settings(loaded.config, is_other_host=True)
        else:
            loaded = _checked_on_host(paths, config_format or None)
    except InvalidConfig as error:
        raise Failure(f"The configuration is invalid: {error}") from error
    if quiet:
        return
    for warning in (*loaded.warnings, *startup_warnings(loaded.config)):
        echo(warning, err=True)
    echo("Configuration is valid!")


def _checked_on_host(paths: Sequence[Path], config_format: str | None) -> Loaded:
    """The configuration, with warnings about this host too. Raises InvalidConfig."""
    from lictor.daemon import preflight
    from lictor.daemon.host_env import SYSTEMD_CREDENTIALS, load_on_host, read_secret_outside_unit
    from lictor.registry.config import Loaded

    from .installed_access import check_access

    secret_files: list[Path] = []

    def read_secret(path: Path) -> str:
        secret_files.append(path)
        return read_secret_outside_unit(path)

    config, warnings = load_on_host(
        paths=paths, config_format=config_format, read_secret=read_secret
    )
    preflight.check_settings(config)
    preflight.check_host(config)
    preflight.check_consul_directory(config)
    of_host = [*preflight.host_warnings(config), *check_access(config, paths, secret_files)]
    of_host += [
        f"{path} is not checked: systemd provides it when the unit starts"
        for path in secret_files
        if path.is_relative_to(SYSTEMD_CREDENTIALS)
    ]
    return Loaded(config, (*warnings, *of_host))
