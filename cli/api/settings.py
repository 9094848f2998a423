"""The flags by which a command reaches its agent."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final

from lictor.cli.console.flags import BOOL, VALUE, Flag, text_named
from lictor.client.http.settings import ConnectionSettings, with_environment
from lictor.process.errors import error_prefix

FIELDS: Final = {"http_addr": "address", "tls_server_name": "server_name"} | {
    name: name
    for name in (
        *("ca_file", "ca_path", "client_cert", "client_key", "token", "token_file"),
        *("namespace", "partition", "datacenter", "stale"),
    )
}
"""The field of the connection settings for each flag."""


class Http(Enum):
    """Which connection flags a command takes."""

    NONE = "none"
    """The command never contacts an agent."""
    CLIENT = "client"
    """The command queries only the agent itself."""
    SERVER = "server"
    """The command queries the cluster, so it also takes ``-datacenter`` and ``-stale``."""

    def flags(self) -> list[Flag]:
        """New instances of the flags."""
        if self is Http.NONE:
            return []
        return _client_flags() + (_server_flags() if self is Http.SERVER else [])


def _http_flag(name: str, text: str, variable: str = "") -> Flag:
    if variable:
        text += f" Environment: LICTOR_{variable} or CONSUL_{variable}."
    return Flag(name, VALUE, text, http=True)


def _client_flags() -> list[Flag]:
    address = Flag(
        "-http-addr",
        text_named("address"),
        "The agent's HTTP API address: host:port, http://host:port, https://host:port or"
        " unix:///path. Environment: LICTOR_HTTP_ADDR or CONSUL_HTTP_ADDR.",
        http=True,
    )
    return [
        address,
        _http_flag("-ca-file", "A PEM file of the CAs to trust.", "CACERT"),
        _http_flag("-ca-path", "A directory of PEM files of the CAs to trust.", "CAPATH"),
        _http_flag("-client-cert", "A client certificate for mutual TLS.", "CLIENT_CERT"),
        _http_flag("-client-key", "The private key of -client-cert.", "CLIENT_KEY"),
        _http_flag("-tls-server-name", "The TLS server name to verify.", "TLS_SERVER_NAME"),
        _http_flag("-token", "The ACL token to send; overrides both variables.", "HTTP_TOKEN"),
        _http_flag("-token-file", "An ACL token file; overrides -token.", "HTTP_TOKEN_FILE"),
        _http_flag(
            "-namespace",
            'The namespace of the request. A Lictor cluster has only "default".',
            "NAMESPACE",
        ),
        _http_flag(
            "-partition",
            'The admin partition of the request. A Lictor cluster has only "default".',
            "PARTITION",
        ),
    ]


def _server_flags() -> list[Flag]:
    stale = "Allow any server, not only the leader, to serve a read. The result may be stale."
    return [
        _http_flag("-datacenter", "The datacenter of the request; by default the agent's own."),
        Flag("-stale", BOOL, stale, http=True),
    ]


def settings_from(
    values: Mapping[str, object], environment: Mapping[str, str] | None = None
) -> ConnectionSettings:
    """Merge parsed connection flags with the environment (by default the process's own)."""
    # An empty flag counts as omitted, so scripts can pass unset variables.
    given = {field: values.get(flag) or None for flag, field in FIELDS.items()}
    with error_prefix("Error"):
        return with_environment(given, environment)
