"""The Kubernetes API, through the ``kubernetes`` library. Every failure is a KubernetesError."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from .errors import KubernetesError, SyncError
from .external_names import Write
from .objects import Metadata, Node, Object, Service, Versioned

T = TypeVar("T")

PAGE_SIZE: Final = 500
TIMEOUT: Final = (5, 30)
"""Seconds to connect, and to wait for data."""
WATCH_SECONDS: Final = 20
"""The server ends a watch after this long, so a longer silence is a dead connection."""
WRITE_TIMEOUT: Final = (2, 5)
"""Short, so that a write is not sent long after the lock was checked."""


class Page(Object, frozen=True):
    """A part of a list."""

    metadata: Metadata
    items: list[msgspec.Raw] | None


class Event(Object, frozen=True):
    """A line of a watch."""

    type: str
    object: msgspec.Raw


class Status(Object, frozen=True):
    """The body of an error."""

    code: int = 0
    message: str = ""


def decode(body: bytes | msgspec.Raw, shape: type[T]) -> T:
    """``body`` as ``shape``."""
    try:
        return msgspec.json.decode(body, type=shape)
    except ValueError as error:
        raise KubernetesError(0, f"unexpected response: {error}") from error


def connect(kubeconfig: str) -> Kubernetes:
    """The cluster of ``kubeconfig``, ``$KUBECONFIG``, ``~/.kube/config`` or the pod, in that order.

    Raises:
        SyncError: the library is missing, or there is no usable configuration.
    """
    try:  # as modules of any type: only some releases have annotations, and those are partial
        client, config = import_module("kubernetes.client"), import_module("kubernetes.config")
    except ImportError as error:
        raise SyncError("the sync needs the extra lictor[k8s]") from error
    settings = client.Configuration()
    settings.host = ""  # never the library's default, which is localhost
    default = Path("~/.kube/config").expanduser()
    named = kubeconfig or os.environ.get("KUBECONFIG") or (str(default) if default.exists() else "")
    try:
        if named:
            config.load_kube_config(named, client_configuration=settings, persist_config=False)
        else:
            config.load_incluster_config(client_configuration=settings)
    except Exception as error:  # a malformed file raises errors of any type
        # Other messages may quote the file, which has secrets.
        is_safe = isinstance(error, config.ConfigException | OSError)
        reason = str(error) if is_safe else f"it is malformed ({type(error).__name__})"
        what = f"the kubeconfig {named}" if named else "a pod's service account (or -kubeconfig)"
        raise SyncError(f"cannot load {what}: {reason}") from error
    if not settings.host:
        raise SyncError(f"the kubeconfig {named} names no server")
    settings.retries = 0
    return Kubernetes(client, client.ApiClient(settings))


class Kubernetes:
    """One cluster. Threads may share it."""

    def __init__(self, library: Any, client: Any) -> None:
        self._core, self._discovery = library.CoreV1Api(client), library.DiscoveryV1Api(client)
        self._refusal: type[Any] = library.ApiException
        self._failures: tuple[type[Exception], ...] = (
            OSError,
            import_module("urllib3.exceptions").HTTPError,
            import_module("kubernetes.config").ConfigException,  # of a token's refresh
        )
        self.host: str = client.configuration.host

    def cluster_id(self) -> str:
        """The UID of ``kube-system``, which lasts as long as the cluster."""
        body = self._call(self._core.read_namespace, "kube-system")
        return decode(body, Versioned).metadata.uid

    def pages(self, kind: type, namespace: str) -> Iterator[Page]:
        """The pages of one consistent list. An empty ``namespace`` stands for all."""
        more: dict[str, str] = {}
        while True:
            page = decode(self._call(self._lister(kind, namespace), limit=PAGE_SIZE, **more), Page)
            yield page
            if not page.metadata.next_page:
                return
            more = {"_continue": page.metadata.next_page}

    def watch(self, kind: type, namespace: str, version: str) -> Iterator[Event]:
        """The events after ``version``, until the server ends the watch."""
        with self._errors():
            response = self._lister(kind, namespace)(
                watch=True,
                resource_version=version,
                allow_watch_bookmarks=True,
                timeout_seconds=WATCH_SECONDS,
                _preload_content=False,
                _request_timeout=(TIMEOUT[0], WATCH_SECONDS * 1.25),
            )
            try:
                rest = b""
                for chunk in response.stream(1 << 16):
                    *lines, rest = (rest + chunk).split(b"\n")
                    yield from (_event(line) for line in lines if line.strip())
                if rest.strip():
                    yield _event(rest)
            finally:
                response.close()
                response.release_conn()

    def write(self, namespace: str, write: Write) -> None:
        """Create, patch or delete a Service."""
        method = getattr(self._core, f"{write.verb}_namespaced_service")
        names = (namespace,) if write.verb == "create" else (write.name, namespace)
        self._call(method, *names, body=write.body, timeout=WRITE_TIMEOUT)

    def _lister(self, kind: type, namespace: str) -> Callable[..., Any]:
        if kind is Node:
            return partial(self._core.list_node)
        group, name = (
            (self._core, "service") if kind is Service else (self._discovery, "endpoint_slice")
        )
        if namespace:
            return partial(getattr(group, f"list_namespaced_{name}"), namespace)
        return partial(getattr(group, f"list_{name}_for_all_namespaces"))

    def _call(
        self, method: Callable[..., Any], *names: str, timeout: object = TIMEOUT, **more: object
    ) -> bytes:
        with self._errors():
            return bytes(
                method(*names, _preload_content=False, _request_timeout=timeout, **more).data
            )

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except self._refusal as error:
            message = str(error.reason)
            with suppress(KubernetesError):  # a proxy's error is no Status
                message = decode(error.body or b"", Status).message or message
            raise KubernetesError(error.status or 0, message) from error
        except self._failures as error:
            cause = getattr(error, "reason", None) or error
            raise KubernetesError(0, f"{self.host}: {cause}") from error


def _event(line: bytes) -> Event:
    event = decode(line, Event)
    if event.type == "ERROR":
        status = decode(event.object, Status)
        raise KubernetesError(status.code, status.message)
    return event
