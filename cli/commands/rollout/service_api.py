"""The requests of a rollout. Reads outlast an election or a restart of the agent."""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from lictor.cli.commands.operator.deadline import Deadline
from lictor.client.core.response import Response
from lictor.client.errors import NotFound, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Subset
from lictor.connect.traffic.breakdown import Breakdown

EntryT = TypeVar("EntryT", ServiceResolver, ServiceSplitter)

REQUEST_TIMEOUT: Final = 15.0
RETRY_TIMEOUT: Final = 60.0
"""Seconds for which a request is repeated while the cluster does not answer."""


class _Compiled(msgspec.Struct, frozen=True, rename="pascal"):
    chain: Chain


class ServiceAPI:
    """The entries, instances and figures of one service. Every method raises AgentError."""

    def __init__(self, agent: HTTPClient, service: str) -> None:
        self._agent = agent
        self.service = service
        self._has_answered = False

    def splitter(self) -> tuple[ServiceSplitter | None, int]:
        """The splitter without its indexes, and the index for :meth:`swap`."""
        return self._entry("service-splitter", ServiceSplitter)

    def resolver(self) -> ServiceResolver | None:
        """The resolver without its indexes."""
        return self._entry("service-resolver", ServiceResolver)[0]

    def chain(self) -> Chain:
        """The compiled discovery chain."""
        path = f"/v1/discovery-chain/{self.service}"
        return self._get(path, durations="text").decode(_Compiled).chain

    def figures(self) -> Breakdown:
        """The leader's counters by subset."""
        return self._get("/v1/lictor/traffic/subsets", service=self.service).decode(Breakdown)

    def instances(self, subset: Subset) -> set[str]:
        """The healthy instances that ``subset`` selects, as ``NODE/ID``."""
        gateways = 'Service.Kind == "terminating-gateway"'
        is_external = self._get(f"/v1/health/connect/{self.service}", filter=gateways).value()
        path = f"/v1/health/{'service' if is_external else 'connect'}/{self.service}"
        healthy = {"passing"} if subset.only_passing else {"passing", "warning"}
        rows = self._get(path, filter=subset.filter or None).value()
        with parsing_response():
            return {
                f"{row['Node']['Node']}/{row['Service']['ID']}"
                for row in rows
                if all(check["Status"] in healthy for check in row["Checks"])
            }

    def swap(self, splitter: ServiceSplitter | None, index: int) -> bool:
        """Write the splitter, or delete it, if it is still at ``index``. It is tried once."""
        method, path, body = "DELETE", f"/v1/config/service-splitter/{self.service}", b""
        if splitter is not None:
            method, path, body = "PUT", "/v1/config", msgspec.json.encode(splitter)
        query = {"cas": str(index)}
        response = self._agent.request(method, path, query, body=body, timeout=REQUEST_TIMEOUT)
        return response.decode(bool)

    def _entry(self, kind: str, shape: type[EntryT]) -> tuple[EntryT | None, int]:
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
