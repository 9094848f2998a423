"""Questions that read and execute prepared queries."""

from __future__ import annotations

from .base import Meta, Question


class ListQueries(Question, frozen=True, tag="ListQueries"):
    """All prepared queries by id. Value: a list of ``PreparedQuery``."""


class ReadQuery(Question, frozen=True, tag="ReadQuery"):
    """One prepared query. Value: a list of at most one ``PreparedQuery``."""

    id: str


class ExplainQuery(Question, frozen=True, tag="ExplainQuery"):
    """A prepared query by ID or name, interpolated. Value: ``PreparedQuery`` or ``None``."""

    name: str


class ExecuteQuery(Question, frozen=True, tag="ExecuteQuery"):
    """Execute a prepared query by ID or name. Value: ``QueryMatch`` or ``None``."""

    name: str
    connect: bool = False
    """Select mesh-capable instances, overriding the query."""
    near: str = ""
    """Also return the distances from this node, if it is known."""


class FailOverQuery(Question, frozen=True, tag="FailOverQuery"):
    """What a prepared query finds in one of its failover datacenters, with its stored token.

    Value: a list of ``CheckServiceNode``.
    """

    name: str
    datacenter: str
    connect: bool = False


class FindInstances(Question, frozen=True, kw_only=True, tag="FindInstances"):
    """The local part of a prepared query that fails over from another datacenter.

    Value: a list of ``CheckServiceNode``. The fields are those of ``QueryService``.
    """

    service: str
    connect: bool = False
    only_passing: bool = False
    ignore_check_ids: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    node_meta: Meta = ()
    service_meta: Meta = ()
    filter: str = ""
