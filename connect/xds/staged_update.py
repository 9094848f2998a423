"""Updates resources that depend on each other in steps, for one stream. Sans-IO.

Envoy applies the resources of a response one by one, in no fixed order, and serves requests in
between. A part with a :attr:`~.resource.Part.transition` therefore changes in three steps, each
after the one before it is acknowledged:

1. the old resources, with the transitional ones, which suit both versions, laid over them;
2. the new resources, with the same transitional ones;
3. the new resources.

Changes that arrive meanwhile wait, and only the latest of them is rolled out.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from .compiler import CompiledPart, Compiler
from .resource import Part, Resource, Resources
from .stream import Stream

_Step = dict[tuple[str, str], Resource]
"""Resources by type URL and name."""


@dataclass(slots=True)
class _Progress:
    target: CompiledPart
    steps: list[_Step] = field(default_factory=list)
    """Those that are not acknowledged yet. The last step, ``target`` itself, is not among them."""


class StagedUpdate:
    """Decides which version of the resources a stream should have now."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._progress: dict[str, _Progress] = {}

    def update(self, resources: Resources, staged: Mapping[str, CompiledPart]) -> None:
        """Move the stream towards ``resources``, of which ``staged`` change in steps.

        Call it again after each request of the client.
        """
        self._progress = {
            key: self._progress.get(key) or _Progress(part) for key, part in staged.items()
        }
        while True:  # each round but the last takes a step, and a part has at most four left
            for key, progress in self._progress.items():
                if not progress.steps and progress.target is not staged[key]:
                    progress.steps = _steps(progress.target, staged[key], resources)
                    progress.target = staged[key]
            changing = [each.steps for each in self._progress.values() if each.steps]
            self._stream.update(_overlaid(resources, [steps[0] for steps in changing]))
            types = {type_url for steps in changing for type_url, _ in steps[0]}
            awaited = {(url, name) for url in types for name in self._stream.unacknowledged(url)}
            done = [steps for steps in changing if awaited.isdisjoint(steps[0])]
            if not done:
                return
            for steps in done:
                del steps[0]


def _steps(old: CompiledPart, new: CompiledPart, resources: Resources) -> list[_Step]:
    assert new.part.transition is not None
    arguments = (*old.part.arguments, *new.part.arguments)
    transitional = Compiler(resources).compile(Part(new.part.key, new.part.transition, arguments))
    return [
        {(type_url, each.name): each for type_url, each in part.resources + transitional.resources}
        for part in (old, new)
    ]


def _overlaid(resources: Resources, steps: list[_Step]) -> Resources:
    changes: dict[str, dict[str, Resource]] = {}
    for step in steps:
        for (type_url, name), resource in step.items():
            changes.setdefault(type_url, {})[name] = resource
    return {**resources, **{url: {**resources[url], **each} for url, each in changes.items()}}
