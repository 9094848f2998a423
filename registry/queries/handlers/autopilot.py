"""Reads of the autopilot configuration."""

from __future__ import annotations

from lictor.registry.model.questions.cluster import ReadAutopilot
from lictor.registry.model.records import AutopilotSettings
from lictor.registry.queries.acl_filter import requires
from lictor.registry.queries.declarations import query
from lictor.registry.state.commands.autopilot import KEY
from lictor.registry.state.view import View


@query(acl=requires("operator"), lookup=True)
def read_autopilot(view: View, _: ReadAutopilot) -> AutopilotSettings | None:
    """See :class:`ReadAutopilot`."""
    return view.get(view.state.autopilot, KEY)
