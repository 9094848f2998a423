"""``lictor agent``."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import Any, Final

from lictor.cli.commands.base import Command
from lictor.process.errors import Failure
from lictor.process.exit_codes import permanent
from lictor.process.signals import reloads_blocked
from lictor.process.terminal import echo

from .flags import PATHS, flags, settings


def _run(**values: Any) -> int:
    """Runs an agent until it is stopped.

    Configuration is merged from files, then -hcl fragments, then the other flags;
    later sources win. SIGHUP reloads it.

    $ lictor agent -dev

    $ lictor agent -server -bootstrap-expect 3 -data-dir /var/lib/lictor -retry-join 10.0.0.1

    $ lictor agent -enroll-file invitation.txt -data-dir /var/lib/lictor
    """
    # Imported lazily, to keep `lictor agent -h` fast.
    from lictor.daemon.gc_tuning import paused

    with paused():
        import structlog

        from lictor.daemon.config_files import ConfigFiles
        from lictor.daemon.host_env import load_on_host
        from lictor.daemon.hosts.defaults import HostDefaults
        from lictor.daemon.preflight import check_settings, snapshot_warnings, startup_warnings
        from lictor.daemon.supervision.start_errors import is_permanent
        from lictor.registry.config import AgentConfig, Loaded
        from lictor.registry.errors import InvalidConfig

        from .consul_rules import require_known_formats, with_join_rules

    if values["dev"] and values["enroll_file"]:
        raise Failure(
            "==> -dev is a cluster of its own, and cannot take -enroll-file", code=permanent()
        )

    paths = [Path(path) for path in values[PATHS]]
    defaults = HostDefaults(may_enroll=not values["dev"])

    def read() -> Loaded:
        require_known_formats(paths, values["config_format"])
        loaded = load_on_host(
            paths=paths,
            fragments=values["hcl"],
            flags=settings(values),
            dev=values["dev"],
            config_format=values["config_format"],
            defaults=defaults,
        )
        config = with_join_rules(loaded.config)
        check_settings(config)
        warnings = (*loaded.warnings, *startup_warnings(config), *snapshot_warnings(config))
        return Loaded(config, warnings)

    def reread() -> AgentConfig:
        again = read()
        for warning in again.warnings:
            if warning not in loaded.warnings:  # the start has shown those
                structlog.get_logger("agent").warning(warning)
        return again.config

    with reloads_blocked():
        files = ConfigFiles(paths, values["hcl"], values["config_format"])
        try:
            loaded = read()
        except InvalidConfig as error:
            raise Failure(f"==> {error}", code=permanent() if is_permanent(error) else 1) from error
        if loaded.config.log_level.upper() in {"ERR", "ERROR"}:  # otherwise the log has them
            echo(*(f"==> {warning}" for warning in loaded.warnings), err=True)
        with paused():
            from lictor.daemon.main import run_agent

            if loaded.config.server:  # its start would import this with the collector running
                import_module("lictor.daemon.server_role")

        chosen = {"finder": defaults.address_finder} if defaults.address_finder else {}
        return run_agent(loaded.config, loaded.warnings, reread, files, **chosen)


agent: Final = Command("agent", callback=_run, params=[*flags()])
