"""The resolver before and after a rollout, with subsets made from the instances' versions. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from hashlib import sha256
from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec.structs import replace

from lictor.connect.discovery import release
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Subset
from lictor.connect.records import CONTAINER_NAME, POD_NAME
from lictor.process.errors import Failure

from . import weights

UNVERSIONED: Final = "unversioned"
VISIBILITY: Final = "To see it, the token needs node:read, and service:read on its sidecar."
MAX_STEM: Final = 40
MAX_LABEL_BYTES: Final = 512
"""The limit of a value in ``Meta``."""

Kind: TypeAlias = Literal["pod", "container", "program"]

HOW_TO_START: Final[dict[Kind, str]] = {
    "pod": "a pod with the annotation lictor.meta.version: {0} or the label "
    "app.kubernetes.io/version: {0}",
    "container": "a container with the label lictor.meta.version: {0}",
    "program": "a program with the flag -meta=version={0}",
}
"""By the kind of instance, with the version as its argument."""


class Instance(NamedTuple):
    """An instance in the mesh."""

    id: str
    """``NODE/ID``."""
    version: str
    """Empty if its ``Meta`` has none."""
    is_healthy: bool
    kind: Kind


def kind_of(meta: Mapping[str, str]) -> Kind:
    """The kind of the instance that has this ``Meta``."""
    if POD_NAME in meta:
        return "pod"
    return "container" if CONTAINER_NAME in meta else "program"


def how_to_start(version: str, instances: Sequence[Instance]) -> str:
    """The advice to start ``version`` like ``instances``, or in any way if there are none."""
    kinds = {each.kind for each in instances} or HOW_TO_START.keys()
    ways = (text.format(version) for kind, text in HOW_TO_START.items() if kind in kinds)
    return f"Start {', or '.join(ways)}."


class Draft(NamedTuple):
    """The resolver that a rollout needs, and the subsets that its flags name."""

    resolver: ServiceResolver
    old: str
    new: str


def draft(
    resolver: ServiceResolver,
    splitter: ServiceSplitter | None,
    instances: Sequence[Instance],
    *,
    old: str,
    new: str,
    is_vacant: bool,
) -> Draft:
    """Find or make the subsets of the versions ``new`` and ``old``, which may be empty.

    If traffic still goes to all instances, the other versions together become the default subset.
    The same holds if the default subset ``is_vacant``: it has no pod, so all pods get its calls.

    Raises:
        Failure: a version is unknown.
    """
    resolver, new = _subset_for(resolver, new, instances)
    if old:
        resolver, old = _subset_for(resolver, old, instances)
    version = release.generated(resolver).get(new)
    is_vacant = is_vacant and resolver.default_subset not in {old, new}
    if version is not None and (is_vacant or "" in weights.shares(splitter, resolver)):
        if is_vacant:
            resolver = release.with_meta(resolver, {release.PREVIOUS_KEY: resolver.default_subset})
        others = [each for each in instances if (each.version or UNVERSIONED) != version]
        if not old and any(each.is_healthy for each in others):
            resolver, old = _with_subset(resolver, {each.version for each in others})
        resolver = release.with_default(resolver, old or new)
    return Draft(resolver, old, new)


def released(
    resolver: ServiceResolver, splitter: ServiceSplitter | None, *, old: str, new: str
) -> ServiceResolver:
    """``resolver`` once ``splitter`` has its final weights. ``old`` is empty if it is not known."""
    default = resolver.default_subset
    is_handwritten = (
        splitter is not None
        and not release.is_generated(splitter)
        and release.generated(resolver).keys().isdisjoint((default, new))
    )
    if default != new and not is_handwritten and not weights.needs_default(splitter, resolver):
        resolver, old = release.with_default(resolver, new), old or default
    return release.with_meta(resolver, {release.PREVIOUS_KEY: old}) if old else resolver


def outdated(resolver: ServiceResolver) -> list[str]:
    """The generated subsets that are neither the current nor the previous version."""
    needed = {resolver.default_subset, release.previous(resolver)}
    return sorted(release.generated(resolver).keys() - needed)


def _subset_for(
    resolver: ServiceResolver, version: str, instances: Sequence[Instance]
) -> tuple[ServiceResolver, str]:
    """A subset's name also stands for its version."""
    by_version = {text: name for name, text in release.generated(resolver).items()}
    if version in by_version or version in resolver.subsets:
        return resolver, by_version.get(version, version)
    running = {each.version or UNVERSIONED: each.version for each in instances}
    if version not in running:
        known = sorted({*running, *(release.label(resolver, it) for it in resolver.subsets)})
        raise Failure(
            f"Error: {resolver.name} has no instance in the mesh with the version {version}"
            + f"; its versions and subsets are {', '.join(known)}" * bool(known),
            f"{how_to_start(version, instances)} {VISIBILITY}",
        )
    return _with_subset(resolver, {running[version]})


def _with_subset(
    resolver: ServiceResolver, versions: Collection[str]
) -> tuple[ServiceResolver, str]:
    """Find or add a subset of exactly these versions, so that no later one is in it."""
    label = ", ".join(each or UNVERSIONED for each in sorted(versions))
    selection = " or ".join(map(_filter, sorted(versions)))
    for name in release.generated(resolver):
        if resolver.subsets[name].filter == selection:
            return resolver, name
    name = stem = re.sub(r"[^a-z0-9]+", "-", label.lower())[:MAX_STEM].strip("-") or "version"
    digest = label
    if name != label:  # 1.2.0 and 1-2-0 have the same stem
        name = ""
    while not name or name in resolver.subsets:
        digest = sha256(digest.encode()).hexdigest()
        name = f"{stem}-{digest[:6]}"
    subset = Subset(
        filter=selection,
        only_passing=resolver.subsets.get(resolver.default_subset, Subset()).only_passing,
    )
    label = label.encode()[:MAX_LABEL_BYTES].decode(errors="ignore")
    resolver = replace(resolver, subsets=resolver.subsets | {name: subset})
    return release.with_meta(resolver, {release.VERSION_PREFIX + name: label}), name


def _filter(version: str) -> str:
    if not version:
        return "`version` not in Service.Meta or Service.Meta.version == ``"
    if "`" in version or not version.isprintable():
        raise Failure(
            f"Error: a filter cannot select the version {version!r}",
            "Give its instances a version without backquotes and control characters.",
        )
    return f"Service.Meta.version == `{version}`"
