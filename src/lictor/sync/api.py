"""The Kubernetes API, through the ``kubernetes`` library. Every failure is a KubernetesError."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, Final, NamedTuple

import msgspec

from lictor.runtime.credentials import RejectionBackoff
from lictor.runtime.decoding import compiled
from lictor.runtime.kubeconfig import BadKubeconfig, Connection, Kubeconfig, without_secrets

from .errors import KubernetesError, SyncError
from .external_names import Write
from .objects import EndpointSlice, Metadata, Namespace, Node, Object, Versioned
from .term import log

PAGE_SIZE: Final = 500
TIMEOUT: Final = (5, 30)
"""Seconds to connect, and to wait for data."""
WATCH_SECONDS: Final = 20
"""The server ends a watch after this long, so a longer silence is a dead connection."""
WRITE_TIMEOUT: Final = (2, 5)
"""Short, so that a write is not sent long after the lock was checked."""
UNAUTHORIZED: Final = 401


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


class _Method(NamedTuple):
    """A call of the library, apart from any one client."""

    name: str
    arguments: tuple[str, ...] = ()
    group: str = "CoreV1Api"


_READ_IDENTITY: Final = _Method("read_namespace", ("kube-system",))


def decode[T](body: bytes | msgspec.Raw, shape: type[T]) -> T:
    """``body`` as ``shape``."""
    try:
        return msgspec.json.decode(body, type=compiled(shape))
    except ValueError as error:
        raise KubernetesError(0, f"unexpected response: {error}") from error


def connect(kubeconfig: str, now: Callable[[], float]) -> Kubernetes:
    """The cluster of ``kubeconfig``, ``$KUBECONFIG``, ``~/.kube/config`` or the pod, in that order.

    Raises:
        SyncError: the library is missing, or there is no usable configuration.
    """
    try:
        return Kubernetes(Kubeconfig(kubeconfig, on_error=_log_unusable), now)
    except ImportError as error:
        raise SyncError("the sync needs the extra lictor[k8s]") from error
    except BadKubeconfig as error:
        raise SyncError(str(error)) from error


def _log_unusable(error: Exception) -> None:
    log.warning("kept the previous Kubernetes credentials", error=str(error))


class Kubernetes:
    """One cluster, with the credentials that its files have now. Threads may share it."""

    def __init__(self, config: Kubeconfig, now: Callable[[], float]) -> None:
        self._config = config
        self._now = now
        self._rejections = RejectionBackoff(limit=10)
        self._refusal: type[Any] = config.library.ApiException
        self._failures: tuple[type[Exception], ...] = (
            OSError,
            import_module("urllib3.exceptions").HTTPError,
            import_module("kubernetes.config").ConfigException,  # of a token's refresh
        )
        self._uid = ""
        self._verified = config.current()
        """The last connection that led to the cluster ``_uid``."""

    @property
    def host(self) -> str:
        """The API server's URL."""
        return self._config.current().host

    def credential(self) -> bytes:
        """A value that changes with the files."""
        return self._config.current().digest

    def cluster_id(self) -> str:
        """The UID of ``kube-system``. From now on, files that lead elsewhere are refused."""
        self._uid = decode(self._call(_READ_IDENTITY), Versioned).metadata.uid
        return self._uid

    def probe(self, kind: type, namespace: str) -> None:
        """List one object."""
        decode(self._call(_lister(kind, namespace), limit=1), Page)

    def pages(self, kind: type, namespace: str, **selectors: str) -> Iterator[Page]:
        """The pages of one consistent list. An empty ``namespace`` stands for all."""
        more = selectors
        while True:
            page = decode(self._call(_lister(kind, namespace), limit=PAGE_SIZE, **more), Page)
            yield page
            if not page.metadata.next_page:
                return
            more = selectors | {"_continue": page.metadata.next_page}

    def watch(self, kind: type, namespace: str, version: str, **selectors: str) -> Iterator[Event]:
        """The events after ``version``, until the server ends the watch."""
        with self._errors():
            response = self._open(
                _lister(kind, namespace),
                watch=True,
                resource_version=version,
                allow_watch_bookmarks=True,
                timeout_seconds=WATCH_SECONDS,
                _request_timeout=(TIMEOUT[0], WATCH_SECONDS * 1.25),
                **selectors,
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
        names = (namespace,) if write.verb == "create" else (write.name, namespace)
        method = _Method(f"{write.verb}_namespaced_service", names)
        self._call(method, body=write.body, timeout=WRITE_TIMEOUT)

    def _call(self, method: _Method, *, timeout: object = TIMEOUT, **more: object) -> bytes:
        with self._errors():
            return bytes(self._open(method, _request_timeout=timeout, **more).data)

    def _open(self, method: _Method, **more: object) -> Any:
        """The response, unread. After a 401 the request is repeated once with new credentials."""
        connection, may_repeat = self._config.current(), True
        if self._rejections.delay(connection.digest, now=self._now()):
            raise KubernetesError(UNAUTHORIZED, "Unauthorized")
        while True:
            try:
                self._verify(connection)
                response = self._send(connection, method, **more)
            except KubernetesError as error:
                if error.status != UNAUTHORIZED:
                    raise
                fresh = self._config.refresh() if may_repeat else connection
                if not may_repeat or (fresh.digest == connection.digest and not fresh.has_plugin):
                    self._rejections.rejected(connection.digest, now=self._now())
                    raise
                connection, may_repeat = fresh, False
            else:
                self._rejections.accepted()
                return response

    def _verify(self, connection: Connection) -> None:
        """Another cluster's lists would remove every instance of this one."""
        if self._uid and connection.digest != self._verified.digest:
            body = self._send(connection, _READ_IDENTITY, _request_timeout=TIMEOUT).data
            if decode(body, Versioned).metadata.uid != self._uid:
                message = "the credentials now lead to another cluster: restart the sync to sync it"
                raise KubernetesError(0, message)
        self._verified = connection

    def _send(self, connection: Connection, method: _Method, **more: object) -> Any:
        group = getattr(self._config.library, method.group)(connection.client)
        with self._errors():
            return getattr(group, method.name)(*method.arguments, _preload_content=False, **more)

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
            raise KubernetesError(0, f"{self.host}: {without_secrets(cause)}") from None
        except ValueError as error:  # its text may quote the header with a plugin's token
            raise KubernetesError(0, f"the request is invalid ({type(error).__name__})") from None


def _lister(kind: type, namespace: str) -> _Method:
    if kind in {Namespace, Node}:
        return _Method(f"list_{kind.__name__.lower()}")
    group, name = "CoreV1Api", kind.__name__.lower()
    if kind is EndpointSlice:
        group, name = "DiscoveryV1Api", "endpoint_slice"
    if namespace:
        return _Method(f"list_namespaced_{name}", (namespace,), group)
    return _Method(f"list_{name}_for_all_namespaces", (), group)


def _event(line: bytes) -> Event:
    event = decode(line, Event)
    if event.type == "ERROR":
        status = decode(event.object, Status)
        raise KubernetesError(status.code, status.message)
    return event
