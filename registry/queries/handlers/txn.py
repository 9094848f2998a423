"""Read-only transactions."""

from __future__ import annotations

from functools import partial

from lictor.registry.acl.txn import denied, require_reading, visible_records
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.responses import Settled
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.commands.txn_reads import read, settle
from lictor.registry.state.view import View
from lictor.registry.state.weights import check_trees


def _readable(view: View, caller: Caller, question: ReadOperations, _: Matches) -> Settled:
    """Fails as a whole if an operation is denied; unreadable results are omitted."""
    authorizer = caller.authorizer
    if refused := denied(question.operations, partial(require_reading, authorizer)):
        return refused
    settled = read_operations(view, question)
    if settled.results is None:
        return settled
    return Settled(results=visible_records(authorizer, settled.results), errors=None)


@query(acl=During(_readable))
def read_operations(view: View, question: ReadOperations) -> Settled:
    """See :class:`ReadOperations`."""
    check_trees(view.state, question.operations)
    return settle(question.operations, lambda operation: read(view, operation))
