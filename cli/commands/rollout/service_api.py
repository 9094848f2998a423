"""The requests of a rollout. Reads outlast an election or a restart of the agent."""

from __future__ import annotations

from datetime import datetime
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.cli.api.federation import read_federation
from lictor.cli.commands.operator.deadline import Deadline
from lictor.client.core.response import Response
from lictor.client.errors import NotFound, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Subset
from lictor.connect.traffic.breakdown import Breakdown

from .versions import Instance, kind_of

REQUEST_TIMEOUT: Final = 15.0
RETRY_TIMEOUT: Final = 60.0
"""Seconds for which a request is repeated while the cluster does not answer."""


class _Compiled(msgspec.Struct, frozen=True, rename="pascal"):
    chain: Chain


class _Token(msgspec.Struct, frozen=True, rename="pascal"):
    expiration_time: datetime | None = None


class ServiceAPI:
    """The entries, instances and figures of one service. Every method raises AgentError."""

    def __init__(self, agent: HTTPClient, service: str) -> None:
        self._agent = agent
        self.service = service
        self._has_answered = False
        self.has_hidden_instances = False
        """Whether ACLs have removed an instance from an answer."""

    def splitter(self) -> tuple[ServiceSplitter | None, int]:
        """The splitter without its indexes, and the index for :meth:`swap`."""
        return self._entry("service-splitter", ServiceSplitter)

    def resolver(self) -> tuple[ServiceResolver, int]:
        """As :meth:`splitter`. A resolver that does not exist is an empty one, at index 0."""
        found, index = self._entry("service-resolver", ServiceResolver)
        return found or ServiceResolver(name=self.service, create_index=0, modify_index=0), index

    def elsewhere(self, home: str) -> dict[str, ServiceAPI]:
        """The service in each datacenter other than ``home``."""
        names = self._get("/v1/catalog/datacenters").decode(list[str])
        settings = self._agent.settings
        return {
            name: ServiceAPI(HTTPClient(replace(settings, datacenter=name)), self.service)
            for name in names
            if name != home
        }

    def federation(self) -> str:
        """Identifies the datacenters that share this one's entries; empty if none does."""
        return read_federation(self._agent).federation

    def token_expiry(self) -> float:
        """When the token expires, in seconds since the epoch; infinity if it does not."""
        try:
            expiry = self._get("/v1/acl/token/self").decode(_Token).expiration_time
        except Refused as error:
            if error.is_transient:
                raise
            return inf  # ACLs are off, or there is no token
        return expiry.timestamp() if expiry else inf

    def chain(self) -> Chain:
        """The compiled discovery chain."""
        path = f"/v1/discovery-chain/{self.service}"
        return self._get(path, durations="text").decode(_Compiled).chain

    def figures(self) -> Breakdown:
        """The leader's counters by subset."""
        return self._get("/v1/lictor/traffic/subsets", service=self.service).decode(Breakdown)

    def healthy(self, subset: Subset) -> set[str]:
        """The IDs of the healthy instances that ``subset`` selects."""
        return {each.id for each in self.instances(subset) if each.is_healthy}

    def instances(self, subset: Subset) -> list[Instance]:
        """The instances that ``subset`` selects."""
        gateways = 'Service.Kind == "terminating-gateway"'
        is_external = self._get(f"/v1/health/connect/{self.service}", filter=gateways).value()
        path = f"/v1/health/{'service' if is_external else 'connect'}/{self.service}"
        healthy = {"passing"} if subset.only_passing else {"passing", "warning"}
        response = self._get(path, filter=subset.filter or None)
        self.has_hidden_instances |= response.is_filtered
        with parsing_response():
            return [
                Instance(
                    f"{row['Node']['Node']}/{row['Service']['ID']}",
                    (row["Service"].get("Meta") or {}).get("version", ""),
                    all(check["Status"] in healthy for check in row["Checks"]),
                    kind_of(row["Service"].get("Meta") or {}),
                )
                for row in response.value()
            ]

    def swap(self, entry: ServiceResolver | ServiceSplitter | None, index: int) -> bool:
        """Write ``entry``, or delete the splitter, if it is still at ``index``. One attempt."""
        method, path, body = "DELETE", f"/v1/config/service-splitter/{self.service}", b""
        if entry is not None:
            method, path, body = "PUT", "/v1/config", msgspec.json.encode(entry)
        query = {"cas": str(index)}
        response = self._agent.request(method, path, query, body=body, timeout=REQUEST_TIMEOUT)
        return response.decode(bool)

    def _entry[EntryT: (ServiceResolver, ServiceSplitter)](
        self, kind: str, shape: type[EntryT]
    ) -> tuple[EntryT | None, int]:
        try:
            entry = self._get(f"/v1/config/{kind}/{self.service}", durations="text").decode(shape)
        except NotFound:
            return None, 0
        content = replace(entry, create_index=0, modify_index=0, meta=entry.meta or None)
        return content, entry.modify_index

    def _get(self, path: str, **query: str | None) -> Response:
        """An agent that has never answered is not waited for: its address may be wrong."""
        deadline = Deadline(RETRY_TIMEOUT if self._has_answered else 0)
        response = deadline.retry(lambda: self._agent.get(path, query, timeout=REQUEST_TIMEOUT))
        self._has_answered = True
        return response
