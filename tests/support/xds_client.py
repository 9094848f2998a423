"""A scripted delta xDS client, and what Envoy would do on such a stream."""

from __future__ import annotations

import asyncio

import grpc
from envoy.service.discovery.v3 import discovery_pb2

from lictor.connect.xds.resource import CLUSTER, ENDPOINTS, LISTENER

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"


class DeltaClient:
    def __init__(self, channel: grpc.aio.Channel, proxy_id: str, token: str = "", **metadata):
        self.call = channel.stream_stream(
            METHOD,
            request_serializer=discovery_pb2.DeltaDiscoveryRequest.SerializeToString,
            response_deserializer=discovery_pb2.DeltaDiscoveryResponse.FromString,
        )(metadata=[("x-consul-token", token)])
        self._node = {"id": proxy_id, "metadata": metadata}

    async def send(self, type_url, **fields):
        request = discovery_pb2.DeltaDiscoveryRequest(type_url=type_url, node=self._node, **fields)
        await self.call.write(request)

    async def receive(self):
        return await asyncio.wait_for(self.call.read(), 60)

    async def fetch(self, type_url, *names):
        """Subscribe, and acknowledge and return the response."""
        await self.send(type_url, resource_names_subscribe=names)
        return await self.accept()

    async def accept(self):
        response = await self.receive()
        await self.send(response.type_url, response_nonce=response.nonce)
        return response

    async def warm_up(self):
        """Fetch the clusters, their endpoints and the listeners."""
        clusters = [each.name for each in (await self.fetch(CLUSTER)).resources]
        await self.fetch(ENDPOINTS, *(each for each in clusters if each.endswith(".consul")))
        await self.fetch(LISTENER)

    async def ending(self):
        """The name of the status with which the server ends the stream, and its message."""
        code = await asyncio.wait_for(self.call.code(), 60)
        return code.name, await self.call.details()
