"""Query handlers for network coordinates, and the distances between nodes."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from operator import attrgetter

from lictor.registry.limits.budget import ordered
from lictor.registry.model.questions.catalog import ListCoordinates, ReadCoordinates
from lictor.registry.model.records import NodeCoordinate
from lictor.registry.queries.acl_filter import requires, rows_where
from lictor.registry.queries.declarations import query
from lictor.registry.state.view import View


def distance_from(view: View, node: str) -> Callable[[str], float]:
    """A function for the round-trip seconds from ``node`` to another; infinite if unknown."""
    table = view.state.coordinates
    # not through the view: a coordinate update changes the order but must not wake watchers
    view.topics.add((table.name,))
    coordinates = {row.segment: row.coord for row in table.by("node", node.lower())}

    def distance(other: str) -> float:
        if coordinates:
            for row in table.by("node", other.lower()):
                if row.segment in coordinates:
                    return coordinates[row.segment].distance(row.coord)
        return inf

    return distance


@query(acl=rows_where(lambda caller, row: caller.authorizer.allows("node", row.node, "read")))
def list_coordinates(view: View, question: ListCoordinates) -> list[NodeCoordinate]:
    """The coordinates of all nodes."""
    rows = view.all(view.state.coordinates)
    selected = [row for row in rows if question.segment in {"", row.segment}]
    return ordered(selected, key=lambda row: (row.node.lower(), row.segment))


@query(acl=requires("node", attrgetter("node")))
def read_coordinates(view: View, question: ReadCoordinates) -> list[NodeCoordinate]:
    """The coordinates of one node."""
    table = view.state.coordinates
    rows = view.by(table, "node", question.node.lower())
    view.raise_index(table.index)
    selected = [row for row in rows if question.segment in {"", row.segment}]
    return ordered(selected, key=lambda row: row.segment)
