"""Whether the ACL bootstrap is open. It is public: until then no token exists to ask with."""

from __future__ import annotations

from lictor.registry.model.questions.acl import IsBootstrapOpen
from lictor.registry.queries.acl_filter import public
from lictor.registry.queries.declarations import query
from lictor.registry.state.commands.acl.bootstrap import reset_index
from lictor.registry.state.view import View


@query(acl=public)
def is_bootstrap_open(view: View, _: IsBootstrapOpen) -> bool:
    """See :class:`IsBootstrapOpen`."""
    state = view.state
    view.watch(state.bootstrap)
    if not state.bootstrap.rows:
        view.watch(state.seeds)
        view.watch(state.cursors)
        view.watch(state.tokens)
        view.watch(state.policies)
    return not reset_index(state)
