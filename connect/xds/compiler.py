"""Turns the parts of a proxy's configuration into serialized resources, incrementally. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

import msgspec

from .assignments import Assignment, assign
from .protos import InvalidResource, serialize
from .resource import JSON, SERVICES, Definition, Part, Resource, Resources, Unsupported, version_of


@dataclass(slots=True)
class CompiledPart:
    """A part and its serialized resources, each with its type URL."""

    part: Part
    resources: list[tuple[str, Resource]]
    unsupported: list[str]
    expires: int = 0
    trust: str = ""
    assignment: Assignment | None = None
    """For endpoints: their last valid encoding, from which the next is derived."""


class Compiler:
    """Holds one client's resources. Only changed parts are built, and changed ones serialized.

    ``resources`` are reused where a part builds the same again.
    """

    def __init__(self, resources: Resources | None = None) -> None:
        self.resources: Resources = resources or {type_url: {} for type_url in SERVICES}
        self.unsupported: tuple[str, ...] = ()
        """The settings that could not be followed."""
        self.certificate_expiry = 0
        """When the first certificate expires; 0 if there is none."""
        self.trust = ""
        """The digest of the roots and trust domains; empty if the client gets no roots."""
        self.staged: dict[str, CompiledPart] = {}
        """The parts that change in steps, by key."""
        self._parts: dict[str, CompiledPart] = {}

    def prepare(self, part: Part) -> None:
        """Compile ``part`` ahead of the :meth:`update` that has it, which is then quick."""
        self._parts[part.key] = self._compiled(part)

    def _compiled(self, part: Part) -> CompiledPart:
        known = self._parts.get(part.key)
        return known if known and known.part == part else self.compile(part)

    def update(self, parts: Iterable[Part]) -> None:
        """Replace the configuration with ``parts``."""
        compiled = {part.key: self._compiled(part) for part in parts}
        resources: dict[str, dict[str, Resource]] = {type_url: {} for type_url in SERVICES}
        for each in compiled.values():
            for type_url, resource in each.resources:
                resources[type_url][resource.name] = resource
        self._parts, self.resources = compiled, resources
        self.staged = {key: each for key, each in compiled.items() if each.part.transition}
        ends = (each.expires for each in compiled.values() if each.expires)
        self.certificate_expiry = min(ends, default=0)
        self.trust = max((each.trust for each in compiled.values()), default="")
        self.unsupported = tuple(
            dict.fromkeys(text for each in compiled.values() for text in each.unsupported)
        )

    def compile(self, part: Part) -> CompiledPart:
        """Build and serialize one part."""
        known = self._parts.get(part.key)
        compiled = CompiledPart(part, [], [], assignment=known.assignment if known else None)
        for built in part.build(*part.arguments):
            if isinstance(built, Unsupported):
                compiled.unsupported.append(built.text)
            elif resource := self._resource(built, compiled):
                compiled.resources.append((built.type_url, resource))
                compiled.expires = built.expires or compiled.expires
                compiled.trust = built.trust or compiled.trust
        return compiled

    def _resource(self, definition: Definition, compiled: CompiledPart) -> Resource | None:
        """``definition`` serialized; if it is invalid, its fallback or the last valid one."""
        last = self.resources[definition.type_url].get(definition.name)
        fallback = None
        try:
            if definition.endpoints is not None:
                made = assign(definition.name, definition.endpoints, compiled.assignment)
                compiled.assignment = made
                return made.resource
            if definition.fallback is not None:
                fallback = _serialized(definition, definition.fallback, last and last.fallback)
            return replace(_serialized(definition, definition.config, last), fallback=fallback)
        except InvalidResource as error:
            service = SERVICES[definition.type_url]
            compiled.unsupported.append(f"{service} {definition.name} is invalid: {error}")
            return fallback or last


def _serialized(definition: Definition, config: JSON, last: Resource | None) -> Resource:
    version = version_of(msgspec.json.encode(config, order="sorted"))
    if last is not None and last.version == version:
        return last
    return Resource(definition.name, version, serialize(definition.type_url, config))
