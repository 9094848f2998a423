"""Talks to a Docker engine, through Docker's SDK."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from lictor.sync.errors import DeadSocket, EngineError, SyncError

from .containers import Container, Details, Image

SOCKET: Final = Path("/var/run/docker.sock")
TIMEOUT: Final = 5
WRITE_TIMEOUT: Final = 60
MAX_FILTER: Final = 50
"""Container IDs in the URL of one request."""
_EVENTS: Final = {
    "type": ["container", "network"],
    "event": [
        *("start", "kill", "die", "destroy", "pause", "unpause", "rename", "health_status"),
        *("connect", "disconnect"),
    ],
}


class _Actor(msgspec.Struct):
    id: str = msgspec.field(name="ID", default="")
    attributes: dict[str, str] | None = msgspec.field(name="Attributes", default=None)


class Event(msgspec.Struct, rename="pascal"):
    """Something happened to a container or a network."""

    action: str
    actor: _Actor
    time_nano: int = msgspec.field(name="timeNano", default=0)
    type: str = "container"

    @property
    def container(self) -> str:
        """The ID of the container that the event concerns."""
        attributes = self.actor.attributes or {}
        return (
            attributes.get("container", self.actor.id) if self.type == "network" else self.actor.id
        )


class Engine:
    """The engine that ``environment`` names, for one thread. Requests raise EngineError.

    Raises:
        SyncError: the SDK is missing, or the variables are invalid.
    """

    def __init__(self, environment: Mapping[str, str], timeout: int = TIMEOUT) -> None:
        try:
            import docker.errors
            import docker.utils
        except ImportError as error:
            raise SyncError("Docker's SDK is missing: install Lictor's extra `docker`") from error
        self._sdk, self._timeout = docker, timeout
        self._client: Any = None
        try:
            self._settings = docker.utils.kwargs_from_env(environment=environment)
            if not self._settings and ("DOCKER_CONTEXT" in environment or not SOCKET.exists()):
                self._settings = docker.ContextAPI.kwargs_from_context(environment=environment)
            url = urlsplit(docker.utils.parse_host(self._settings.get("base_url")))
        except (docker.errors.DockerException, ValueError) as error:
            raise SyncError(f"DOCKER_HOST or DOCKER_CERT_PATH is invalid: {error}") from error
        if url.scheme not in {"http+unix", "http", "https"}:
            raise SyncError("DOCKER_HOST must begin with unix:// or tcp://")
        self.address = url.netloc.rpartition("@")[2] + url.path
        is_loopback = re.fullmatch(r"localhost|127\.[0-9.]+|::1", url.hostname or "")
        self.is_local = url.scheme == "http+unix" or bool(is_loopback)

    def close(self) -> None:
        """Close the connections. The next request negotiates the API version again."""
        if self._client is not None:
            self._client.close()
            self._client = None

    @contextmanager
    def _api(self) -> Iterator[Any]:
        from urllib3.exceptions import HTTPError

        sdk = self._sdk
        try:
            if self._client is None:
                self._client = sdk.APIClient(timeout=self._timeout, **self._settings)
            yield self._client
        except (
            sdk.errors.DockerException,
            sdk.errors.StreamParseError,
            HTTPError,
            OSError,
            ValueError,
            KeyError,  # this and TypeError: the SDK met an error body without a message
            TypeError,
        ) as error:
            self.close()
            self._require_live_socket()
            if self.address.startswith("/") and os.path.isdir(self.address):  # noqa: PTH112 - never raises
                cause = (
                    "it is a folder, so the host has no socket at the path that is mounted there"
                )
            else:
                cause = _cause(error)
            status = getattr(error, "status_code", 0)
            raise EngineError(status, f"Docker at {self.address}: {cause}") from error

    def _require_live_socket(self) -> None:
        """Raise DeadSocket if no retry can help: a mount keeps the file that it began with."""
        with suppress(OSError):
            if self.address.startswith("/") and Path(self.address).stat().st_nlink == 0:
                raise DeadSocket(
                    f"Docker has deleted the socket that is mounted at {self.address}:"
                    " restart this container to mount the new one"
                )

    def id(self) -> str:
        """The engine's ID. Raises SyncError if it has none that lasts."""
        with self._api() as api:
            first, second = (msgspec.convert(api.info(), _Actor).id for _ in range(2))
        if not first or first != second:
            raise SyncError("the engine has no stable ID: choose one with -engine-id")
        return first

    def ping(self) -> None:
        """Make the cheapest request."""
        with self._api() as api:
            api.ping()

    def containers(self, ids: Collection[str] = ()) -> list[Container]:
        """The running and paused containers. With ``ids``, the others may be left out."""
        filters = {"id": sorted(ids)} if 0 < len(ids) <= MAX_FILTER else None
        with self._api() as api:
            listed = msgspec.convert(api.containers(filters=filters), list[Container])
        return [each for each in listed if each.state in {"running", "paused"}]

    def inspect(self, container_id: str) -> Details:
        """What the list does not show."""
        with self._api() as api:
            return msgspec.convert(api.inspect_container(container_id), Details)

    def labelled(self, label: str) -> list[Container]:
        """The containers with ``label``, in any state."""
        with self._api() as api:
            listed = api.containers(all=True, filters={"label": label})
            return msgspec.convert(listed, list[Container])

    def image(self, name: str) -> Image | None:
        """``None`` if the engine lacks it. A build can remove an image that is still in use."""
        with self._api() as api, suppress(self._sdk.errors.NotFound):
            return msgspec.convert(api.inspect_image(name), Image)
        return None

    def remove(self, container_id: str) -> None:
        """Kill a container, and return when its name is free."""
        with self._api() as api, suppress(self._sdk.errors.NotFound):
            try:
                api.remove_container(container_id, v=True, force=True)
            except self._sdk.errors.APIError as error:
                if error.status_code != 409:  # the engine is removing it already
                    raise
                api.wait(container_id, timeout=self._timeout, condition="removed")

    def events(self, *, since: float) -> Iterator[Event]:
        """The events from ``since`` seconds after the Unix epoch, until the engine stops."""
        with self._api() as api:
            for each in api.events(since=int(since), filters=_EVENTS, decode=True):
                yield msgspec.convert(each, Event)


def _cause(error: BaseException) -> str:
    """The system's reason, if there is one below the SDK's layers of exceptions."""
    inner: BaseException | None = error
    while inner is not None:
        if isinstance(inner, PermissionError):
            if os.geteuid() == 0:
                return (
                    "permission denied: with SELinux, the sync needs the security_opt"
                    " label=disable, and with userns-remap it needs userns_mode: host"
                )
            return "permission denied: run as root, or in the group that owns the socket"
        if isinstance(inner, OSError) and inner.strerror and isinstance(inner.errno, int):
            return inner.strerror
        inner = inner.__context__
    return str(error)
