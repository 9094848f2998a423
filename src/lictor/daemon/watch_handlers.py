"""The ``watches`` of an agent's configuration, with their script and HTTP handlers.

Each watch has a thread that queries the agent as ``lictor watch`` does. A handler's failure is
logged, and the watch continues.

Source: the settings and defaults of Consul 1.8.7. The error messages are our own.
"""

from __future__ import annotations

import os
import string
import subprocess
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from operator import attrgetter
from typing import Any, Final, TypeAlias, override
from urllib.parse import quote, urlsplit

import msgspec
import structlog

from lictor.client.http.blocking import HTTPClient
from lictor.client.http.credentials import Credentials
from lictor.client.http.settings import ConnectionSettings
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.registry.agent.checks.result import Tail
from lictor.registry.compat import durations
from lictor.registry.config import AgentConfig, InvalidConfig, Listen
from lictor.registry.model.redaction import shown_webhook, without_secrets
from lictor.runtime.credentials import POLL_INTERVAL
from lictor.runtime.os_text import os_reason
from lictor.runtime.probe.request import Headers
from lictor.runtime.supervision import Supervision
from lictor.runtime.tls_context import HTTP1, client_context
from lictor.watch import webhook
from lictor.watch.events import DeliveredEvents
from lictor.watch.loop import Watcher, pause
from lictor.watch.plans import EVENT, View, view_of

SHOWN_BYTES: Final = 4096
"""The maximum handler output that is logged."""
HTTP_TIMEOUT: Final = 10.0
CHUNK_BYTES: Final = 64 * 1024
_HTTP_HANDLER_KEYS: Final = {"path", "method", "header", "timeout", "tls_skip_verify"}
_NAMING_KEYS: Final = ("type", "key", "prefix", "service", "service_id", "state", "name")

Handle: TypeAlias = Callable[[str, bytes], None]
"""Takes the index and the view in JSON; raises nothing."""

log = structlog.get_logger("agent")


@dataclass(frozen=True)
class Watch:
    """A parsed watch."""

    view: View
    handle: Handle
    agent: ConnectionSettings
    """The connection settings for its queries."""
    name: str = ""
    """Its type and target, for the log."""
    definition: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The watch's settings without the token, by which a reload recognizes it."""


def watches_of(
    config: AgentConfig, http: Sequence[Listen], https: Sequence[Listen] = ()
) -> list[Watch]:
    """Parse the ``watches`` of ``config``, for an agent that listens on these addresses.

    Raises:
        InvalidConfig: a watch is invalid, or there is no address.
    """
    if not config.watches:
        return []
    if not (http or https):
        raise InvalidConfig("watches read the agent's own API, so enable ports.http or ports.https")
    tls = config.tls.https
    itself = ConnectionSettings(
        address=_reachable((http or https)[0]).text,
        ssl=not http,
        verify=False,  # the agent connects to itself
        client_cert="" if http else tls.cert_file,  # it may still require a client certificate
        client_key="" if http else tls.key_file,
    )
    return [_watch(definition, itself) for definition in config.watches]


class _WatchCredentials(Credentials):
    """The token of a watch, or else the agent's default token. Either may be replaced."""

    def __init__(self, settings: ConnectionSettings, default_token: Callable[[], str]) -> None:
        super().__init__(settings, on_error=lambda _: None)  # the agent reports its TLS files
        self.own_token = settings.token
        self._default_token = default_token

    @override
    def token(self) -> str:
        token = self.own_token or self._default_token()
        return quote(token, safe=string.punctuation + " ", errors="replace")  # fit for a header

    @override
    def is_outdated(self, token: str) -> bool:
        pause(2 * POLL_INTERVAL, lambda: self.token() != token)  # the agent polls its files
        return self.token() != token


class Watches:
    """The running watches."""

    def __init__(self, default_token: Callable[[], str] = str) -> None:
        self._default_token = default_token
        self._ended = threading.Event()
        self._credentials: list[_WatchCredentials] = []
        self._delivered: list[tuple[Watch, DeliveredEvents]] = []

    def start(self, watches: Sequence[Watch]) -> None:
        """Replace the running watches with ``watches``. No delivered event is repeated."""
        self.end()
        ended = self._ended = threading.Event()
        self._credentials = [_WatchCredentials(it.agent, self._default_token) for it in watches]
        delivered = _inherit(self._delivered, watches)
        self._delivered = list(zip(watches, delivered, strict=True))
        for each in zip(watches, self._credentials, delivered, strict=True):
            threading.Thread(target=_follow, args=(*each, ended), name="watch", daemon=True).start()

    def replace_tokens(self, watches: Sequence[Watch]) -> None:
        """Use the tokens of ``watches``, which are otherwise the running ones."""
        for watch, credentials in zip(watches, self._credentials, strict=True):
            credentials.own_token = watch.agent.token

    def end(self) -> None:
        """Stop calling handlers. The threads exit within a second, or after a running handler."""
        self._ended.set()


def _inherit(
    running: Sequence[tuple[Watch, DeliveredEvents]], watches: Sequence[Watch]
) -> list[DeliveredEvents]:
    """For each of ``watches``, the events that its predecessor among ``running`` has delivered.

    The predecessor has the same definition, or else watches the same events with another handler.
    """
    unclaimed = [(watch, delivered) for watch, delivered in running if watch.view.kind == EVENT]
    inherited: dict[int, DeliveredEvents] = {}
    for identity in (attrgetter("definition"), attrgetter("view")):
        for position, watch in enumerate(watches):
            same = [pair for pair in unclaimed if identity(pair[0]) == identity(watch)]
            if same and position not in inherited:
                unclaimed.remove(same[0])
                inherited[position] = same[0][1]
    return [inherited.get(position) or DeliveredEvents() for position in range(len(watches))]


def _reachable(address: Listen) -> Listen:
    """The address to dial for ``address``: loopback for a wildcard."""
    everywhere = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (to dial, not to bind)
    return Listen(everywhere.get(address.host, address.host), address.port)


def _follow(
    watch: Watch, credentials: Credentials, delivered: DeliveredEvents, ended: threading.Event
) -> None:
    def on_error(text: str) -> None:
        if not ended.is_set():
            log.error("watch failed", watch=watch.name, reason=text)

    client = HTTPClient(watch.agent)
    client.credentials = credentials
    watcher = Watcher(client, watch.view, on_error=on_error, ended=ended, delivered=delivered)
    for index, value in watcher.changes():
        watch.handle(index, to_json(value, indent=None).encode() + b"\n")


# -- handlers -------------------------------------------------------------------------------------


def _script(command: Sequence[str], watch: str) -> Handle:
    """Runs ``command`` with the view on its stdin."""
    shown = command[0]  # an argument may be a secret, and agent:read shows the log

    def handle(index: str, body: bytes) -> None:
        tail = Tail(SHOWN_BYTES)
        variables = {"CONSUL_INDEX": index, "LICTOR_INDEX": index}
        try:
            code = _run(command, variables, body, tail)
        except OSError as error:
            reason = f"{command[0]}: {os_reason(error)}"
            log.error("watch handler not started", watch=watch, handler=shown, error=reason)  # noqa: TRY400
            return
        output = tail.content.decode(errors="replace")
        if code:
            reason = f"exit status {code}" if code > 0 else f"signal {-code}"
            log.error(
                "watch handler failed", watch=watch, handler=shown, error=reason, output=output
            )
        else:
            log.debug("watch handler done", watch=watch, handler=shown, output=output)

    return handle


def _run(command: Sequence[str], variables: Mapping[str, str], body: bytes, tail: Tail) -> int:
    with tempfile.TemporaryFile() as stdin:  # unlike a pipe, cannot deadlock with stdout
        stdin.write(body)
        stdin.seek(0)
        with (
            Supervision() as supervision,
            subprocess.Popen(  # noqa: S603  (to run what the configuration says is the task)
                command,
                stdin=stdin,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=supervision.environment({**os.environ, **variables}),
            ) as process,
        ):
            supervision.started(process.pid)
            output = process.stdout
            while output is not None and (data := os.read(output.fileno(), CHUNK_BYTES)):
                tail.add(data)
    return process.returncode


@dataclass(frozen=True)
class Post:
    """An HTTP handler: a request with the view as its body."""

    url: str
    method: str
    headers: Headers
    timeout: float
    verify: bool
    watch: str = ""

    @property
    def shown(self) -> str:
        """The URL for the log: without its user, path and query, which may hold a secret."""
        parts = urlsplit(self.url)
        return shown_webhook(parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl())

    def __call__(self, index: str, body: bytes) -> None:
        """Send the request and log the result."""
        headers = (("Content-Type", "application/json"), ("X-Consul-Index", index))
        request = webhook.Request(self.method, self.url, self.headers, headers, body)
        named = log.bind(watch=self.watch, handler=self.shown)
        try:
            status, output = webhook.deliver(
                request,
                timeout=self.timeout,
                tls=client_context(verify=self.verify, protocols=HTTP1),
                keep=SHOWN_BYTES,
            )
        except webhook.NotDelivered as error:
            named.error("watch handler not reached", error=str(error))
            return
        text = output.decode(errors="replace")
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            named.debug("watch handler done", output=text)
        else:
            named.error("watch handler failed", status=status, output=text)


# -- parsing --------------------------------------------------------------------------------------


def _watch(definition: Mapping[str, Any], agent: ConnectionSettings) -> Watch:
    rest = {name.lower(): value for name, value in definition.items()}
    name = " ".join(str(rest[key]) for key in _NAMING_KEYS if rest.get(key))
    try:
        handle = _handler(rest, name)
        common = {key: _take(rest, key, str, "") for key in ("datacenter", "token")}
        stale = _take(rest, "stale", bool, default=False)
        kind = _take(rest, "type", str, "")
        if not kind:
            raise Failure('"type" is required')
        if kind in {"connect_roots", "connect_leaf"}:
            raise InvalidConfig(f"watches: an agent cannot run a watch of the type {kind}")
        view = view_of(kind, _parameters(rest))
    except Failure as failure:
        shown = " ".join(to_json(without_secrets(definition)).split())
        raise InvalidConfig(f"watches: {failure}, in {shown}") from failure
    settings = {key: value for key, value in definition.items() if key.lower() != "token"}
    agent = msgspec.structs.replace(agent, stale=stale, **common)
    return Watch(view, handle, agent, name, settings)


def _take(rest: dict[str, Any], name: str, kind: type, default: Any) -> Any:
    value = rest.pop(name, default)
    if not isinstance(value, kind):
        raise Failure(f'"{name}" takes a {"boolean" if kind is bool else "string"}')
    return value


def _parameters(rest: dict[str, Any]) -> dict[str, Any]:
    """Validate the remaining, type-specific parameters."""
    for name, value in rest.items():
        if name == "passingonly":
            if not isinstance(value, bool):
                raise Failure('"passingonly" takes a boolean')
        elif name == "tag" and isinstance(value, list):
            if not all(isinstance(each, str) for each in value):
                raise Failure('"tag" takes one or more strings')
        elif name in {"key", "prefix", "service", "state", "name", "service_id", "tag"} and (
            not isinstance(value, str)
        ):
            what = "one or more strings" if name == "tag" else "a string"
            raise Failure(f'"{name}" takes {what}')
    return rest


def _handler(rest: dict[str, Any], watch: str) -> Handle:
    kind = rest.pop("handler_type", "script")
    line, words = rest.pop("handler", None), rest.pop("args", None)
    if kind == "http":
        settings = rest.pop("http_handler_config", None)
        if settings is None:
            raise Failure('handler_type = "http" needs an http_handler_config block with a path')
        try:
            first = settings[0] if isinstance(settings, list) and settings else settings
            return replace(_post(first), watch=watch)
        except Failure as failure:
            raise Failure(f"http_handler_config: {failure}") from failure
    if kind != "script":
        raise InvalidConfig(f'watches: handler_type is "{kind}"; use "script" or "http"')
    if line is not None and words is not None:
        raise InvalidConfig('watches: "args" and "handler" exclude each other')
    return _command(words, line, watch)


def _command(words: Any, line: Any, watch: str) -> Handle:
    """A handler that runs ``words`` directly, or ``line`` through the shell."""
    if words is not None:
        words = [words] if isinstance(words, str) else words
        if not isinstance(words, list) or not all(isinstance(word, str) for word in words):
            raise InvalidConfig('watches: "args" takes strings, such as ["/bin/notify", "-v"]')
        if words:
            return _script(words, watch)
    if not isinstance(line, str | None):
        raise InvalidConfig('watches: "handler" takes one shell command; for a list, use "args"')
    if not line:
        raise InvalidConfig('watches: each needs "args", "handler" or handler_type = "http"')
    return _script([os.environ.get("SHELL") or "/bin/sh", "-c", line], watch)


def _post(settings: Any) -> Post:
    if not isinstance(settings, Mapping):
        raise Failure("expected a block of settings")
    settings = {name.lower(): value for name, value in settings.items()}
    if unknown := sorted(settings.keys() - _HTTP_HANDLER_KEYS):
        raise Failure(f"unknown settings: {', '.join(unknown)}")
    if not isinstance(settings.get("tls_skip_verify", False), bool):
        raise Failure('"tls_skip_verify" takes a boolean')
    if not isinstance(settings.get("header") or {}, Mapping):
        raise Failure('"header" takes a block of names and values')
    path = settings.get("path") or ""
    if not path:
        raise Failure('"path" is required: the URL to call')
    try:
        timeout = durations.parse(str(settings.get("timeout") or f"{HTTP_TIMEOUT:g}s"))
    except durations.InvalidDuration as error:
        raise Failure(f'"timeout": {error}') from error
    try:
        urlsplit(str(path))
    except ValueError as error:
        raise Failure('"path" is not a valid URL') from error
    headers = tuple(
        (str(name), str(value))
        for name, values in (settings.get("header") or {}).items()
        for value in (values if isinstance(values, list) else [values])
    )
    return Post(
        url=str(path),
        method=str(settings.get("method") or "POST"),
        headers=headers,
        timeout=timeout,
        verify=not settings.get("tls_skip_verify"),
    )
