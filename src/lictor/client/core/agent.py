"""Single writes to the agent's own services and checks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from .api import API, Async, Sync, operation
from .records import Status, TagsAndMeta
from .registration import REGISTER, CheckLike, deregister, service_definition
from .requests import required, write
from .service_changes import change_service
from .steps import Steps


class Agent[Mode: (Sync, Async)](API[Mode]):
    """The agent's own services and checks. Nothing here is maintained or undone by the client."""

    @operation
    def register(
        self,
        name: str,
        *,
        port: int = 0,
        address: str = "",
        service_id: str = "",
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        checks: Sequence[CheckLike] = (),
    ) -> Steps[str]:
        """Register or replace a service, which outlives this process; return its ID."""
        definition = service_definition(
            name,
            port=port,
            address=address,
            service_id=service_id,
            tags=tags,
            meta=meta,
            checks=checks,
        )
        yield from write("PUT", REGISTER, body=definition)
        return str(definition["ID"])

    @operation
    def update_service(
        self,
        service_id: str,
        *,
        add_tags: Sequence[str] = (),
        remove_tags: Sequence[str] = (),
        set_meta: Mapping[str, str] | None = None,
        remove_meta: Sequence[str] = (),
    ) -> Steps[TagsAndMeta]:
        """Change the tags and metadata of a service, and leave the rest of it alone.

        Raises:
            Refused: with the status 409, a file, a label, ``lictor run`` or
                :meth:`Client.register` defines the service, and would undo the change.
        """
        return change_service(
            f"/v1/lictor/agent/service/{required(service_id, 'service_id')}",
            None,
            add_tags=add_tags,
            remove_tags=remove_tags,
            set_meta=set_meta,
            remove_meta=remove_meta,
        )

    @operation
    def deregister(self, service_id: str) -> Steps[None]:
        """Remove a service and its checks, if the agent has it."""
        yield from deregister(required(service_id, "service_id"))

    @operation
    def maintenance(self, service_id: str, *, enable: bool, reason: str = "") -> Steps[None]:
        """Take a service out of discovery, or put it back."""
        path = f"/v1/agent/service/maintenance/{required(service_id, 'service_id')}"
        yield from write("PUT", path, {"enable": str(enable).lower(), "reason": reason or None})

    @operation
    def update_check(self, check_id: str, status: Status, *, output: str = "") -> Steps[None]:
        """Set the status of a TTL check."""
        path = f"/v1/agent/check/update/{required(check_id, 'check_id')}"
        yield from write("PUT", path, body={"Status": status, "Output": output})
