"""A copy of the Kubernetes objects of one kind, from a list and then watches."""

from __future__ import annotations

import threading
from typing import Final

from .api import Kubernetes, decode
from .errors import KubernetesError
from .objects import EndpointSlice, Namespace, Node, Pod, Service, Versioned
from .term import Tasks, log

GONE: Final = 410
MIN_WATCH: Final = 0.5
"""Seconds from the start of one watch to the next, against a server that ends them at once."""


class Informer[T: (Service, EndpointSlice, Namespace, Node, Pod)]:
    """Follows ``kind`` in ``namespace``, or in all, and sets ``changed`` after each change.

    Only a complete list replaces the copy, so a failure never looks like a delete.
    """

    def __init__(
        self,
        api: Kubernetes,
        kind: type[T],
        namespace: str,
        term: Tasks,
        changed: threading.Event,
        **selectors: str,
    ) -> None:
        self._selectors = selectors
        self._api = api
        self._kind: type[T] = kind
        self._namespace = namespace
        self._term = term
        self._changed = changed
        self._objects: dict[tuple[str, str], T] | None = None
        self._mutex = threading.Lock()
        self._version = ""

    def start(self, *, is_vital: bool = False) -> None:
        """Follow until the term ends. Nodes are never vital: only NodePort Services need them."""
        name = self._kind.__name__
        self._term.repeat(f"watch {name}s", self._step, is_vital=is_vital and name != "Node")

    def objects(self) -> list[T] | None:
        """The last known objects; ``None`` before the first complete list."""
        with self._mutex:
            return None if self._objects is None else list(self._objects.values())

    def _step(self) -> None:
        began, is_watch = self._term.now(), bool(self._version)
        try:
            if is_watch:
                self._watch()
            else:
                self._list()
        except KubernetesError as error:
            # List again after any failure: a restored etcd may never reach our version.
            self._version = ""
            if error.status != GONE or not is_watch:
                raise
            log.debug("watch expired", kind=self._kind.__name__)
        if is_watch:
            self._term.pause(max(began + MIN_WATCH - self._term.now(), 0))

    def _list(self) -> None:
        objects, version = {}, ""
        for page in self._api.pages(self._kind, self._namespace, **self._selectors):
            self._term.require()
            version = page.metadata.resource_version
            for item in page.items or ():
                found = decode(item, self._kind)
                objects[found.metadata.namespace, found.metadata.name] = found
        if not version:
            raise KubernetesError(0, "unexpected response: a list without a resourceVersion")
        with self._mutex:
            self._objects, self._version = objects, version
        self._changed.set()

    def _watch(self) -> None:
        objects = self._objects
        assert objects is not None, "a version comes from a list"
        for event in self._api.watch(self._kind, self._namespace, self._version, **self._selectors):
            self._term.require()
            metadata = decode(event.object, Versioned).metadata
            key = metadata.namespace, metadata.name
            if event.type != "BOOKMARK":
                found = None if event.type == "DELETED" else decode(event.object, self._kind)
                if found != objects.get(key):
                    with self._mutex:
                        if found is None:
                            del objects[key]
                        else:
                            objects[key] = found
                    self._changed.set()
            self._version = metadata.resource_version
