"""The permission to write or delete a config entry, by the ``write`` rule of its kind."""

from __future__ import annotations

from lictor.connect.discovery.config_entries import KIND_OF, AnyEntry, links
from lictor.registry.acl.proxy_settings import require_settings
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.model.commands.mesh import DeleteConfigEntry, SetConfigEntry

from .check import PermissionCheck


def require_entry_write(acl: PermissionCheck, command: SetConfigEntry | DeleteConfigEntry) -> None:
    """Require what ``command`` needs.

    Raises:
        PermissionDenied: the token does not allow it.
    """
    if isinstance(command, SetConfigEntry):
        entry, kind, name = command.entry, KIND_OF[type(command.entry)], command.entry.name
    else:
        entry, kind, name = None, command.kind, command.name
    # a newer agent may delete a kind that is unknown here, and so has no entries
    resource = KINDS[kind].write if kind in KINDS else "mesh"
    if resource == "service":
        _require_service(acl, kind, name, entry)
    elif resource == "intentions":
        acl.require_intentions(name)
    else:
        acl.require("mesh", "")


def _require_service(acl: PermissionCheck, kind: str, name: str, entry: AnyEntry | None) -> None:
    """Require write on the service, and read on the others that ``entry`` can route traffic to."""
    acl.require_service(name)
    replaced = acl.versions("entry", acl.state.config_entries, (kind, name.lower()))
    for old in filter(None, replaced):
        acl.require_stored("service", old.name)
    if entry is not None:
        for other in links(entry):
            if other != name:
                acl.require("service", other, "read")
        require_settings(acl.authorizer, entry, replaced)
