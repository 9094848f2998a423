"""``lictor rtt``."""

from __future__ import annotations

import math

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .base import command


class Coordinate(msgspec.Struct, frozen=True, rename="pascal"):
    """A Vivaldi network coordinate. All components are in seconds."""

    vec: list[float]
    height: float = 0.0
    adjustment: float = 0.0

    def distance_to(self, other: Coordinate) -> float:
        """The estimated round trip time, in seconds.

        Source: Serf, ``coordinate.DistanceTo``: the adjustment counts only while the sum
        stays positive.
        """
        raw = math.dist(self.vec, other.vec) + self.height + other.height
        adjusted = raw + self.adjustment + other.adjustment
        return adjusted if adjusted > 0 else raw


class NodeCoordinate(msgspec.Struct, frozen=True, rename="pascal"):
    """One node's coordinate."""

    node: str
    coord: Coordinate
    segment: str = ""


class Area(msgspec.Struct, frozen=True, rename="pascal"):
    """The servers of one datacenter."""

    datacenter: str
    coordinates: list[NodeCoordinate]


@command("rtt", usage="[options] NODE1 [NODE2]", max_args=2, http=Http.CLIENT)
@flag("-wan", BOOL, "The nodes are servers of any datacenter, named NODE.DATACENTER.")
@format_flag
def rtt(agent: HTTPClient, args: tuple[str, ...], wan: bool, format: str) -> None:
    """Estimates how long a packet takes from one node to another and back.

    The estimate comes from network coordinates; no packet is sent between the
    nodes. NODE2 defaults to the agent's own node.

    $ lictor rtt web-1 db-1
    $ lictor rtt -wan server-1.london server-1.tokyo
    """
    as_json = wants_json(format)
    if len(args) not in {1, 2}:
        raise UsageError("Error: expected the arguments NODE1 [NODE2]")
    first = args[0]
    if len(args) == 2:
        second = args[1]
    else:
        with error_prefix("Error asking the agent for its node name"):
            config = agent.identity()
        second = f"{config.node_name}.{config.datacenter}" if wan else config.node_name
    if wan and not ("." in first and "." in second):
        raise Failure("Error: with -wan, write each server as NODE.DATACENTER")
    coordinates = _wide(agent) if wan else _local(agent)
    if wan and second not in coordinates:
        # Consul looks for both in one area, and names the first when either is missing.
        raise Failure(
            f'Error: "{first}" has no coordinate; check the name, or wait if it just joined'
        )
    for name in (first, second):
        if name not in coordinates:
            raise Failure(
                f'Error: "{name}" has no coordinate; check the name, or wait if it just joined'
            )
    with parsing_response():
        distance_ms = coordinates[first].distance_to(coordinates[second]) * 1000
    source = "WAN" if wan else "LAN"
    if as_json:
        echo_data(to_json({"Nodes": [first, second], "Pool": source, "RTTMillis": distance_ms}))
        return
    echo(f"Estimated {first} <-> {second} rtt: {distance_ms:.3f} ms (using {source} coordinates)")


def _local(agent: HTTPClient) -> dict[str, Coordinate]:
    with error_prefix("Error getting coordinates"):
        placed = agent.get("/v1/coordinate/nodes").decode(list[NodeCoordinate])
    return {one.node: one.coord for one in placed}


def _wide(agent: HTTPClient) -> dict[str, Coordinate]:
    with error_prefix("Error getting coordinates"):
        areas = agent.get("/v1/coordinate/datacenters").decode(list[Area])
    return {
        f"{one.node}.{area.datacenter}"
        if not one.node.endswith(f".{area.datacenter}")
        else one.node: one.coord
        for area in areas
        for one in area.coordinates
    }
