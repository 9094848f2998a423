"""Writes and lookup of prepared queries."""

from __future__ import annotations

from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import Refused
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.prepared_query import PreparedQuery, is_named, is_template
from lictor.registry.model.records import UUID_TEXT
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.quota import growth
from lictor.registry.state.store import Transaction
from lictor.registry.state.view import View

MAX_SEARCHED_NAME: Final = 255
"""Each prefix of a name is looked up, unless it is longer than DNS allows."""


def _require_query(acl: PermissionCheck, write: SetQuery) -> None:
    if is_named(write.query):
        acl.require("query", write.query.name)
    _require_stored(acl, write.query.id)


def _require_stored(acl: PermissionCheck, id_: str) -> None:
    """An unnamed query needs no permission: knowing its ID is enough."""
    for query in acl.versions("query", acl.state.queries, id_):
        if query is not None and is_named(query):
            acl.require_stored("query", query.name)


@command(
    acl=_require_query,
    growth=growth.of_query,
    consul_owns=consul_owned.QUERIES,
    timing="query",
    claims=lambda _state, _, write: [(("query", write.query.id), write.query)],
)
def set_query(tx: Transaction, command: SetQuery) -> str:
    """Write the query and return its ID.

    Raises:
        Refused: the query to update or its session does not exist, its name is taken, or its
        template is invalid.
    """
    query = command.query
    queries = tx.state.queries
    if command.exists and query.id not in queries.rows:
        raise Refused(no_such_query(query.id))
    if query.name:
        others = queries.by("name", query.name.lower())
        if any(other.id != query.id for other in others):
            raise Refused(f'another query has the Name "{query.name}"')
        if UUID_TEXT.fullmatch(query.name) and query.name.lower() in queries.rows:
            raise Refused(f'Name "{query.name}" is the ID of a query; choose another')
    elif is_template(query):
        others = queries.by("template-prefix", "")
        if any(other.id != query.id for other in others):
            raise Refused("only one template can be without a Name, and there is one already")
    if query.session and (wrong := uuid_problem(query.session)):
        raise Refused(f"{phrases.INVALID_SESSION}: {wrong}", code=ErrorCode.INVALID_ID)
    if query.session and query.session not in tx.state.sessions.rows:
        raise Refused(
            f'{phrases.INVALID_SESSION} "{query.session}"', code=ErrorCode.INVALID_SESSION
        )
    if command.problem:
        raise Refused(command.problem)
    return tx.put(queries, query, anew=True).id


@command(
    acl=lambda acl, write: _require_stored(acl, write.id),
    growth=None,
    consul_owns=consul_owned.QUERIES,
    timing="query",
)
def delete_query(tx: Transaction, command: DeleteQuery) -> bool:
    """Delete the query.

    Raises:
        Refused: it does not exist.
    """
    if tx.delete(tx.state.queries, command.id) is None:
        raise Refused(no_such_query(command.id))
    return True


def no_such_query(id_: str) -> str:
    """The error for modifying a query that does not exist."""
    return f"there is no prepared query {id_} to modify"


def find_query(view: View, id_or_name: str) -> PreparedQuery | None:
    """The query of that id, else of that name, else the template with the longest such prefix.

    Source: Consul's order of lookups; names match in any letter case.

    Raises:
        Refused: it is the ID of a template, which has no name to fill in.
    """
    queries = view.state.queries
    if UUID_TEXT.fullmatch(id_or_name):
        found = view.get(queries, id_or_name.lower())
        if found is not None:
            if is_template(found):
                raise Refused(
                    "a template needs a name to fill in, so call it by name and not by ID"
                )
            return found
    name = id_or_name.lower()
    named = view.by(queries, "name", name)
    if named:
        return named[0]
    every = ("template", "")
    if len(name) <= MAX_SEARCHED_NAME:
        prefixes = (name[:length] for length in range(len(name) + 1))
        templates = [
            template
            for prefix in prefixes
            for template in view.find(queries, "template-prefix", prefix, among=every)
        ]
    else:
        templates = view.by(queries, *every)
    fitting = [query for query in templates if name.startswith(query.name.lower())]
    return max(fitting, key=lambda query: len(query.name), default=None)
