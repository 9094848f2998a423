"""What ``lictor init`` writes for the site: settings, certificates and tokens, kept in memory."""

from datetime import UTC, datetime
from pathlib import Path

from lictor.cli.commands.init.inventory import HostSpec, new_inventory, with_hosts
from lictor.cli.commands.init.plan import plan
from lictor.registry.config import sources

BEGINS, DAYS = datetime(2020, 1, 1, tzinfo=UTC), 36_500
"""The certificates are valid by the simulated clock and by the real one."""

LEFT_OUT = (
    # Each form of the site places its agents itself.
    *("node_name", "data_dir", "file_relative_paths", "bind_addr", "client_addr"),
    *("addresses", "ports", "retry_join_wan", "tls.defaults"),
    # Tests expect the defaults of these, and earlier releases run on the site too.
    *("leave_on_terminate", "telemetry"),
)


class Folders:
    """The directory of ``lictor init``. Hosts are added as by running it again."""

    def __init__(self, gossip_key, rng):
        self.inventory = new_inventory("dc1", gossip_key=gossip_key, rng=rng)
        self.files = {}
        self.begins, self.days = BEGINS, DAYS
        """The validity of the next certificates."""
        self._rng = rng

    def add(self, *, servers=(), clients=(), datacenter="dc1"):
        """Write their folders. Every certificate is for 127.0.0.1 besides its own address."""
        specs = [
            HostSpec(name, f"127.0.0.{number}", datacenter, name in servers)
            for number, name in enumerate((*servers, *clients), len(self.inventory.hosts) + 1)
        ]
        self.inventory = with_hosts(self.inventory, specs, self._rng)
        planned = plan(
            self.inventory,
            directory=Path("/"),
            read=self.files.get,
            named={*servers, *clients},
            renew=False,
            now=self.begins,
            days=self.days,
        )
        self.files |= {file.path: file.content for file in planned.files}

    def __contains__(self, name):
        return f"{name}/agent.hcl" in self.files

    def settings(self, name):
        """The settings in an agent's folder, by dotted name."""
        found = {}
        for path, content in self.files.items():
            if path.startswith(f"{name}/") and path.endswith(".hcl"):
                found |= _dotted(sources.parse(content, source=path, kind="hcl", warn=_refuse))
        return found


def _dotted(settings, prefix=""):
    found = {}
    for key, value in settings.items():
        if prefix + key not in LEFT_OUT:
            is_section = isinstance(value, dict)
            found |= _dotted(value, f"{prefix}{key}.") if is_section else {prefix + key: value}
    return found


def _refuse(warning):
    raise AssertionError(warning)
