"""Forwards the xDS streams of proxyless gRPC clients to the agent, with the current token.

gRPC reads its bootstrap once, so a running client can follow a token file in no other way.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic, sleep  # noqa: TID251 - a blocking command without a Runtime
from typing import Any, Final

import grpc

from lictor.client.http.blocking import HTTPClient
from lictor.connect.xds.client import TOKEN_HEADER
from lictor.process.errors import Failure
from lictor.runtime.credentials import POLL_INTERVAL, FollowedFiles, RejectionBackoff

SERVICE: Final = "envoy.service.discovery.v3.AggregatedDiscoveryService"
METHOD: Final = "StreamAggregatedResources"
MAX_STREAMS: Final = 1024
REJECTIONS: Final = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)


class Forwarder:
    """Listens on the Unix socket ``path``, which only its owner can use. Raises Failure."""

    def __init__(
        self, agent: HTTPClient, target: str, ca_files: Sequence[Path], path: Path
    ) -> None:
        self._credentials, settings = agent.credentials, agent.settings
        self._target = target
        self._options: list[tuple[str, object]] = [
            ("grpc.max_receive_message_length", -1),
            ("grpc.enable_http_proxy", 0),
        ]
        self._tls: FollowedFiles[list[bytes]] | None = None
        if ca_files:
            given = (ca_files[0], settings.client_key, settings.client_cert)
            files = [Path(each) for each in given if each]
            try:
                self._tls = FollowedFiles(files, lambda: [each.read_bytes() for each in files])
            except OSError as error:
                raise Failure(f"==> Error loading TLS files: {error}") from error
            if settings.server_name:
                self._options.append(("grpc.ssl_target_name_override", settings.server_name))
        self._backoff = RejectionBackoff()
        self._calls: dict[Any, str] = {}
        """The token of each open stream."""
        methods = {METHOD: grpc.stream_stream_rpc_method_handler(self._forward)}
        self._server = grpc.server(
            ThreadPoolExecutor(MAX_STREAMS),
            handlers=[grpc.method_handlers_generic_handler(SERVICE, methods)],
            maximum_concurrent_rpcs=MAX_STREAMS,
        )
        self._listen(path)

    def end_outdated_streams(self) -> None:
        """End the streams whose token has been replaced. Their clients reconnect at once."""
        for call, token in self._calls.copy().items():
            if token != self._credentials.token():
                call.cancel()

    def close(self) -> None:
        """End all streams, and remove the socket."""
        self._server.stop(None).wait()

    def _listen(self, path: Path) -> None:
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(str(path)) == 0:
                raise Failure(f"==> Another grpc-bootstrap -watch serves {path}")
        previous = os.umask(0o177)
        try:
            self._server.add_insecure_port(f"unix:{path}")
        except RuntimeError as error:
            raise Failure(f"==> Error listening on {path}") from error
        finally:
            os.umask(previous)
        self._server.start()

    def _channel(self) -> Any:
        if self._tls is None:
            return grpc.insecure_channel(self._target, self._options)
        credentials = grpc.ssl_channel_credentials(*self._tls.current())
        return grpc.secure_channel(self._target, credentials, self._options)

    def _forward(self, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        while self._backoff.delay(token := self._credentials.token(), now=monotonic()):
            if not context.is_active():
                return
            sleep(POLL_INTERVAL)
        with self._channel() as channel:
            stream = channel.stream_stream(f"/{SERVICE}/{METHOD}")
            call = stream(_until_cancelled(requests), metadata=[(TOKEN_HEADER, token)])
            if not context.add_callback(call.cancel):
                return
            self._calls[call] = token
            try:
                for response in call:
                    self._backoff.accepted()
                    yield response
            except grpc.RpcError:
                if call.code() in REJECTIONS:
                    self._backoff.rejected(token, now=monotonic())
                context.abort(call.code(), call.details() or "")
            finally:
                del self._calls[call]


def _until_cancelled(requests: Iterator[bytes]) -> Iterator[bytes]:
    try:
        yield from requests
    except grpc.RpcError:  # the client has gone
        return
