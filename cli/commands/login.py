"""``lictor login`` and ``logout``."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import PAIR, TEXT, flag
from lictor.client.core.login import IssuedToken, login_body
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.files import saving
from lictor.process.output_file import regular_target, require_replaceable
from lictor.runtime.os_text import open_error, os_reason
from lictor.runtime.text import NotText, decode_text

from .base import command

_SECRET: Final = re.compile(rb"[\w-]{0,64}")
"""What a sink may hold already: a token's secret or a placeholder, but no JWT and no key."""


@command("login", http=Http.SERVER)
@flag("-method", TEXT, "The auth method to log in with.", default="")
@flag("-bearer-token-file", TEXT, "The file with the bearer token, such as a JWT.", default="")
@flag("-token-sink-file", TEXT, "The file to write the token's secret to.", default="")
@flag("-meta", PAIR, "Token metadata, as key=value. May be repeated.", multiple=True)
@flag("-type", TEXT, "The type of the auth method.", default="")
def login(
    agent: HTTPClient,
    method: str,
    bearer_token_file: str,
    token_sink_file: str,
    meta: tuple[tuple[str, str], ...],
    type: str,
) -> None:
    """Exchanges a bearer token from an identity provider, such as a JWT, for an ACL token.

    $ lictor login -method=ci -bearer-token-file=jwt -token-sink-file=token
    $ lictor services register -token-file=token web.hcl
    """
    for name, value in (("method", method), ("token-sink-file", token_sink_file)):
        if not value:
            raise Failure(f"Error: -{name} is required")
    if not bearer_token_file:
        raise Failure("Error: -bearer-token-file is required")
    try:
        bearer_token = decode_text(Path(bearer_token_file).read_bytes()).strip()
    except OSError as error:
        raise Failure(open_error(error, bearer_token_file)) from error
    except NotText as error:
        raise Failure(f"Error reading the bearer token: {bearer_token_file}: {error}") from error
    if not bearer_token:
        raise Failure(f"Error: the -bearer-token-file {bearer_token_file} is empty")
    sink = regular_target(token_sink_file)  # before the login, whose token would be left behind
    require_replaceable(token_sink_file, "token", lambda start: _SECRET.fullmatch(start.strip()))
    body = login_body(method, bearer_token, dict(meta))
    with error_prefix("Error logging in"):
        token = agent.post("/v1/acl/login", body=body).decode(IssuedToken)
    try:
        with saving(sink) as file:
            file.write(token.secret_id.encode())
    except OSError as error:
        raise Failure(
            f"Error writing the -token-sink-file {token_sink_file}: {os_reason(error)}"
        ) from error


@command("logout", http=Http.SERVER)
def logout(agent: HTTPClient) -> None:
    """Destroys the request's own token, which "lictor login" must have created.

    $ lictor logout -token-file=token
    """
    with error_prefix("Error logging out"):
        agent.post("/v1/acl/logout")
