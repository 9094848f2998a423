"""How to reach an agent: from arguments first, then from the environment.

Each variable is read as ``LICTOR_<NAME>`` and, if that is empty, as ``CONSUL_<NAME>``.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, override

import msgspec

from lictor.client.errors import BadConnectionSettings
from lictor.runtime.credentials import read_secret
from lictor.runtime.os_text import open_error, parse_bool

from . import agent_socket

DEFAULT_HOST: Final = "127.0.0.1"
DEFAULT_PORT: Final = 8500
DEFAULT_ADDRESS: Final = f"{DEFAULT_HOST}:{DEFAULT_PORT}"

PREFIXES: Final = ("LICTOR_", "CONSUL_")
"""Environment variable prefixes, in order of precedence."""

VARIABLES: Final = {
    "address": "HTTP_ADDR",
    "ca_file": "CACERT",
    "ca_path": "CAPATH",
    "client_cert": "CLIENT_CERT",
    "client_key": "CLIENT_KEY",
    "server_name": "TLS_SERVER_NAME",
    "token": "HTTP_TOKEN",
    "token_file": "HTTP_TOKEN_FILE",
    "basic_auth": "HTTP_AUTH",
    "namespace": "NAMESPACE",
    "partition": "PARTITION",
}
SWITCHES: Final = {"ssl": "HTTP_SSL", "verify": "HTTP_SSL_VERIFY"}
"""The variables of text and of boolean fields."""


class ConnectionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How to reach an agent. Values are as given; no file has been opened yet."""

    address: str = DEFAULT_ADDRESS
    ssl: bool = False
    verify: bool = True
    ca_file: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    server_name: str = ""
    token: str = ""
    token_file: str = ""
    basic_auth: str = ""
    namespace: str = ""
    partition: str = ""
    datacenter: str = ""
    stale: bool = False

    @override
    def __repr__(self) -> str:
        return f"ConnectionSettings(address={self.address!r}, ...)"  # no secrets

    def read_token(self) -> str:
        """The token to send; ``token_file`` overrides ``token``. Raises BadConnectionSettings."""
        if not self.token_file:
            return self.token
        try:
            secret = read_secret(self.token_file)
        except ValueError as error:
            raise BadConnectionSettings(
                f"the token file {self.token_file} is unusable: {error}"
            ) from error
        except OSError as error:
            reason = open_error(error, self.token_file)
            raise BadConnectionSettings(f"the token file is unusable: {reason}") from error
        if not secret and self.token:  # as after a failed `command > file`
            raise BadConnectionSettings(
                f"the token file {self.token_file} is empty. Write the token to it, or omit the "
                "file to use the other token that is set"
            )
        if not secret:
            _warn_of_empty(self.token_file)
        return secret


@lru_cache(maxsize=16)
def _warn_of_empty(path: str) -> None:
    """Warn once, because a long-running process reads the file again for each denied request."""
    sys.stderr.write(f"Warning: the token file {path!r} is empty, so no token is sent\n")


def variable(name: str, environment: Mapping[str, str] | None = None) -> str:
    """The environment variable ``name`` under our prefix or Consul's; empty when neither is set."""
    source = os.environ if environment is None else environment
    return next(filter(None, (source.get(prefix + name) for prefix in PREFIXES)), "")


def with_environment(
    given: Mapping[str, object], environment: Mapping[str, str] | None = None
) -> ConnectionSettings:
    """The fields in ``given`` that are not ``None``, and the rest from the environment.

    Raises:
        BadConnectionSettings: a boolean variable has another value.
    """
    fields: dict[str, Any] = {}
    for field, name in VARIABLES.items():
        if text := variable(name, environment):
            fields[field] = text
    for field, name in SWITCHES.items():
        try:
            if text := variable(name, environment):
                fields[field] = parse_bool(text)
        except ValueError as error:
            raise BadConnectionSettings(f"CONSUL_{name}: {error}") from error
    if given.get("token") is not None:
        fields.pop("token_file", None)  # an argument wins over any variable
    fields |= {field: value for field, value in given.items() if value is not None}
    path = agent_socket.default_path(os.environ if environment is None else environment)
    if path and not fields.get("ssl"):
        fields.setdefault("address", f"unix://{path}")
    return ConnectionSettings(**fields)
