"""``lictor keygen`` and ``lictor keyring``: the keys that encrypt gossip."""

from __future__ import annotations

import secrets
from base64 import b64encode
from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, INT, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .base import command

KEY_BYTES: Final = 32
MAX_RELAY: Final = 5


class Keyring(msgspec.Struct, frozen=True, rename="pascal"):
    """The keys of one gossip pool, with the number of members that have each."""

    wan: bool = msgspec.field(name="WAN", default=False)
    datacenter: str = ""
    segment: str = ""
    keys: dict[str, int] | None = None
    primary_keys: dict[str, int] | None = None
    num_nodes: int = 0
    messages: dict[str, str] | None = None

    @property
    def title(self) -> str:
        """The heading that names the pool."""
        if self.wan:
            return "WAN:"
        segment = f" [{self.segment}]" if self.segment else ""
        return f"{self.datacenter} (LAN){segment}:"


@command("keygen")
def keygen() -> None:
    """Generates a gossip encryption key for the encrypt setting: 32 random bytes in base64.

    $ lictor keygen
    """
    echo(new_key())


def new_key() -> str:
    """A random gossip key, in base64."""
    # secrets, not a Runtime's rng: a key must never come from a seed
    return b64encode(secrets.token_bytes(KEY_BYTES)).decode()


@command("keyring", http=Http.CLIENT)
@flag("-install", TEXT, "Install this key on every member, without using it yet.", default="")
@flag("-use", TEXT, "Make this installed key the primary encryption key.", default="")
@flag("-remove", TEXT, "Remove this key from every member; it must not be the primary.", default="")
@flag("-list", BOOL, "List the installed keys.")
@flag("-list-primary", BOOL, "List the primary keys.")
@flag("-local-only", BOOL, "List the keys of the local datacenter only.")
@flag("-relay-factor", INT, "Relay each member's response through this many others.", default=0)
@format_flag
def keyring(
    agent: HTTPClient,
    install: str,
    use: str,
    remove: str,
    list: bool,
    list_primary: bool,
    local_only: bool,
    relay_factor: int,
    format: str,
) -> None:
    """Manages the gossip encryption keys on all members at once.

    `lictor operator rotate gossip-key` replaces the key in one command. To choose
    the key yourself, install the new one, use it, then remove the old one:

    $ lictor keyring -install="$KEY"
    $ lictor keyring -use="$KEY"
    $ lictor keyring -remove="$OLD_KEY"

    List the installed keys, and how many members have each:

    $ lictor keyring -list
    """
    as_json = wants_json(format)
    chosen = sum(map(bool, (install, use, remove, list, list_primary)))
    if not chosen:
        raise UsageError("")
    if chosen > 1:
        raise Failure("Error: -install, -use, -remove, -list and -list-primary exclude each other")
    if not 0 <= relay_factor <= MAX_RELAY:
        raise Failure(f"Error: -relay-factor takes a number from 0 to {MAX_RELAY}")
    if local_only and not (list or list_primary):
        raise Failure("Error: -local-only needs -list; a change always goes to every datacenter")
    query = {
        "relay-factor": str(relay_factor) if relay_factor else None,
        "local-only": "true" if local_only else None,
    }
    if list or list_primary:
        _list(agent, query, primary=list_primary, as_json=as_json)
        return
    if install:
        method, doing, key = "POST", "Installing new", install
    elif use:
        method, doing, key = "PUT", "Changing primary", use
    else:
        method, doing, key = "DELETE", "Removing", remove
    _warn_of_failed_members(agent, query)
    echo(f"==> {doing} gossip encryption key...")
    with error_prefix("error"):
        agent.request(method, "/v1/operator/keyring", query, body={"Key": key})


def _warn_of_failed_members(agent: HTTPClient, query: dict[str, str | None]) -> None:
    """They do not hold back a change: a leaked key must be removable while a host is down."""
    with error_prefix("error"):
        try:
            keyrings = agent.get("/v1/operator/keyring", query).decode(list[Keyring])
        except Refused:  # the change itself reports the cause
            return
    if failed := sorted({name for pool in keyrings for name in pool.messages or ()}):
        echo(
            f"Warning: members that are down will miss this change: {', '.join(failed)}",
            "Give each the new key as `encrypt` before you start it.",
            err=True,
        )


def _list(agent: HTTPClient, query: dict[str, str | None], *, primary: bool, as_json: bool) -> None:
    if not as_json:
        echo(f"==> Gathering installed {'primary ' if primary else ''}encryption keys...")
    with error_prefix("error"):
        answer = agent.get("/v1/operator/keyring", query)
        keyrings = answer.decode(list[Keyring])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    for pool in keyrings:
        echo("", pool.title)
        for key, count in sorted(((pool.primary_keys if primary else pool.keys) or {}).items()):
            echo(f"  {key} [{count}/{pool.num_nodes}]")
        for name, message in sorted((pool.messages or {}).items()):
            echo(f"  {name}: {message}")
