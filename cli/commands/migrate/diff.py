"""``lictor migrate diff``."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.errors import InvalidConfig

if TYPE_CHECKING:
    from lictor.registry.agent.takeover.files import AgentFiles


@command("diff", summary="Show what this host would lose if it went back to Consul")
@flag("-consul-data-dir", TEXT, "The data directory of the host's Consul agent.")
@flag("-data-dir", TEXT, "The data directory of the host's Lictor agent.")
@format_flag
def diff(consul_data_dir: str | None, data_dir: str | None, format: str) -> None:
    """Lists what was changed through this host's agent since it replaced Consul's.

    Consul's agent returns with the services, checks, maintenance and tokens that
    it had when it left. The command only reads files, so no agent needs to run.

    $ lictor migrate diff -consul-data-dir=/opt/consul -data-dir=/var/lib/lictor
    """
    from lictor.registry.agent.takeover.changes import changes  # loads parts of the agent

    as_json = wants_json(format)
    found = changes(_read("-consul-data-dir", consul_data_dir), _read("-data-dir", data_dir))
    if as_json:
        echo_data(to_json([{"Kind": it.kind, "ID": it.id, "Change": it.change} for it in found]))
    elif found:
        echo("Repeat these changes once Consul's agent runs again:")
        echo_block(columns([(each.change, each.kind, each.id) for each in found]))
    else:
        echo("Both agents have the same services, checks, maintenance and tokens.")


def _read(name: str, directory: str | None) -> AgentFiles:
    from lictor.registry.agent.takeover.files import read_agent_files
    from lictor.runtime.system import SystemDisk

    if not directory:
        raise Failure(f"Error: {name} is required")
    with closing(SystemDisk()) as disk:
        try:
            if not {"node-id", "serf"}.intersection(disk.names(Path(directory))):
                raise Failure(f'Error: {name}: no agent has run in "{directory}"')
            return read_agent_files(disk, Path(directory))
        except InvalidConfig as error:
            raise Failure(f"Error reading {name}: {error}") from error
        except OSError as error:
            raise Failure(f"Error reading {name}: {str(error.strerror).lower()}") from error
