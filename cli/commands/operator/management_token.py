"""``lictor operator rotate management-token``.

Invariants
    I1  The journal has the new token before the cluster does, so no run leaves a stray token.
    I2  The operator's file always has a valid token: it changes between creation and deletion.
"""

from __future__ import annotations

from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag
from lictor.client.errors import PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.runtime.os_text import open_error

from .deadline import Deadline

if TYPE_CHECKING:
    from .token_file import Journal, TokenFile

OWN_TOKEN: Final = "/v1/acl/token/self"  # noqa: S105 - a path


class _Link(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="ID")


class _Role(_Link, frozen=True, rename="pascal"):
    policies: list[_Link] | None = None


class _Token(msgspec.Struct, frozen=True, rename="pascal"):
    accessor: str = msgspec.field(name="AccessorID")
    description: str = ""
    policies: list[_Link] | None = None
    roles: list[_Link] | None = None
    local: bool = False
    auth_method: str = ""
    expiration_time: str | None = None


class _Users(msgspec.Struct, frozen=True, rename="pascal"):
    users: list[str]
    unknown: list[str]


@command("management-token", http=Http.CLIENT, summary="Replace your management token")
@flag("-env-file", TEXT, "A shell file that sets the token, such as operator.env.", default="")
@flag("-force", BOOL, "Delete the old token although agents use it.")
@flag("-timeout", DURATION, "How long to wait for a leader.", default=60.0)
def management_token(agent: HTTPClient, env_file: str, force: bool, timeout: float) -> None:
    """Replaces the management token in a file, and then deletes the old token.

    The file is -env-file, or else -token-file, or else the operator.env of
    `lictor init` that the shell has loaded. If the command is interrupted, run
    it again to continue.

    $ lictor operator rotate management-token -token-file=management.token
    $ lictor operator rotate management-token -env-file=cluster/operator.env
    """
    settings = agent.settings
    try:
        file = _find_file(settings, env_file)
        with file.directory.locked(), error_prefix("Error replacing the management token"):
            journal = _resume(file) or _begin(settings, file, force=force)
            deadline = Deadline(timeout)
            deadline.retry(lambda: _create(settings, journal))
            file.switch(journal)
            echo(f"Saved the new token {journal.new.accessor} in {file.path}")
            deadline.retry(lambda: _delete(settings, journal))
            echo(f"Deleted the old token {journal.old.accessor}")
            echo("Run `lictor snapshot save` now: an older snapshot has only the old token.")
            if file.is_shell:
                echo(f"Load the file again in each shell: . {file.path}")
            deadline.retry(lambda: _list_others(settings, journal))
            file.end()
    except OSError as error:
        reason = open_error(error, str(error.filename or "the token's file"))
        raise Failure(f"Error replacing the management token: {reason}") from error


def _find_file(settings: ConnectionSettings, env_file: str) -> TokenFile:
    from lictor.cli.commands.init.plan import OPERATOR  # loads OpenSSL

    from .token_file import TokenFile

    if env_file or settings.token_file:
        return TokenFile(Path(env_file or settings.token_file), is_shell=bool(env_file))
    if settings.ca_file and (path := Path(settings.ca_file).parent / OPERATOR).is_file():
        file = TokenFile(path, is_shell=True)
        journal = file.journal()
        if settings.token in {file.secret(), journal and journal.old.secret}:
            return file
        raise Failure(f"Error: {path} has another token than this shell. Load it, or name a file.")
    raise Failure("Error: name the file that has the token, with -token-file or -env-file")


def _resume(file: TokenFile) -> Journal | None:
    if (journal := file.journal()) is None:
        return None
    if file.secret() not in {journal.old.secret, journal.new.secret}:
        raise Failure(
            f"Error: {file.path} has got another token since a rotation was interrupted.",
            f"Delete the tokens {journal.old.accessor} and {journal.new.accessor} if they exist,",
            f"and remove {file.journal_path}.",
        )
    echo("Continuing the rotation that was interrupted")
    return journal


def _begin(settings: ConnectionSettings, file: TokenFile, *, force: bool) -> Journal:
    from lictor.cli.commands.init.inventory import Token, new_token

    from .token_file import Journal

    secret = file.secret()
    client = _client(settings, secret)
    old = client.get(OWN_TOKEN).decode(_Token)
    if not _manages(old.policies):
        raise Failure(f"Error: the token in {file.path} does not have the policy global-management")
    if old.auth_method or old.expiration_time:
        raise Failure(f"Error: the token in {file.path} expires or is from a login; get a new one")
    found = client.get("/v1/lictor/acl/token-users").decode(_Users)
    if found.unknown:
        echo(f"Warning: cannot tell if these use the token: {', '.join(found.unknown)}", err=True)
    if found.users:
        lines = [f"  {each}" for each in found.users]
        if not force:
            advice = "Give them tokens of their own, or add -force. Nothing was changed."
            raise Failure("Error: agents use this token:", *lines, advice)
        echo("Warning: these need another token now:", *lines, err=True)
    journal = Journal(Token(old.accessor, secret), new_token(SystemRandom()))
    file.begin(journal)  # I1
    return journal


def _create(settings: ConnectionSettings, journal: Journal) -> None:
    """Create the new token with the links of the old one, unless it exists."""
    if _exists(settings, journal.new.secret):
        return
    client = _client(settings, journal.old.secret)
    old = client.get(OWN_TOKEN).decode(_Token)
    body: dict[str, Any] = {
        "AccessorID": journal.new.accessor,
        "SecretID": journal.new.secret,
        "Description": old.description,
        "Policies": msgspec.to_builtins(old.policies),
        "Roles": msgspec.to_builtins(old.roles),
        "Local": old.local,
    }
    client.put("/v1/acl/token", body=body)


def _delete(settings: ConnectionSettings, journal: Journal) -> None:
    """The request has the new token, which proves that it works."""
    if _exists(settings, journal.old.secret):
        _client(settings, journal.new.secret).delete(f"/v1/acl/token/{journal.old.accessor}")


def _list_others(settings: ConnectionSettings, journal: Journal) -> None:
    client = _client(settings, journal.new.secret)
    roles = client.get("/v1/acl/roles").decode(list[_Role])
    managing = {role.id for role in roles if _manages(role.policies)}
    others = [
        f"  {token.accessor}  {token.description}".rstrip()
        for token in client.get("/v1/acl/tokens").decode(list[_Token])
        if token.accessor not in {journal.old.accessor, journal.new.accessor}
        if _manages(token.policies) or any(link.id in managing for link in token.roles or ())
    ]
    if others:
        echo("These tokens also have the policy global-management, and stay valid:", *others)
    else:
        echo("No other token of this datacenter has the policy global-management.")


def _manages(policies: list[_Link] | None) -> bool:
    return any(link.id == MANAGEMENT_ID for link in policies or ())


def _exists(settings: ConnectionSettings, secret: str) -> bool:
    try:
        _client(settings, secret).get(OWN_TOKEN)
    except PermissionDenied as error:
        if error.code is not ErrorCode.ACL_NOT_FOUND:  # as when the primary cannot be asked
            raise
        return False
    return True


def _client(settings: ConnectionSettings, secret: str) -> HTTPClient:
    return HTTPClient(replace(settings, token=secret, token_file=""))
