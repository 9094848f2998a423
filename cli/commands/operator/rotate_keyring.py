"""Rotates the gossip key through the keyring API, in a cluster that does not manage its hosts.

A keyring does not say which of two keys is the newer. So each run makes a key of its own, and
retires all that it found, also those of an interrupted run.
"""

from __future__ import annotations

from typing import Final

from lictor.cli.commands.keyring import Keyring, new_key
from lictor.process.errors import Failure
from lictor.process.terminal import echo

from .rotate_requests import RetryingAgent

PATH: Final = "/v1/operator/keyring"
MAX_LEFTOVERS: Final = 8
"""With more unused keys, they are removed first: a member can list only so many."""


def rotate_keyring(agent: RetryingAgent, *, force: bool) -> None:
    """Install a new key, use it, and remove every other one."""
    pools = _list(agent, force=force)
    old = {key for pool in pools for key in pool.keys or ()}
    unused = old - _primary_keys(pools)
    if len(unused) > MAX_LEFTOVERS:
        _remove(agent, unused)
        old -= unused
    key = new_key()
    echo("==> Step 1 of 3: every member accepts the new gossip key")
    agent.send("POST", PATH, {"Key": key})
    if any((pool.keys or {}).get(key, 0) < pool.num_nodes for pool in _list(agent, force=force)):
        agent.send("POST", PATH, {"Key": key})  # a member has joined meanwhile
    echo("==> Step 2 of 3: every member uses the new gossip key")
    agent.send("PUT", PATH, {"Key": key})
    pools = _list(agent, force=force)
    if _primary_keys(pools) - {key}:
        raise Failure(
            "Error: a member has joined, or another command has changed the keys",
            "No key in use was retired. Run this command again.",
        )
    if down := _down(pools):
        echo(f"Warning: these members are down, and need the new key as encrypt: {down}", err=True)
    echo("==> Step 3 of 3: every member drops the old gossip key")
    _remove(agent, old)
    echo(
        "The gossip key is replaced.",
        "New agents need it as encrypt; `lictor keyring -list-primary` shows it.",
    )


def _list(agent: RetryingAgent, *, force: bool) -> list[Keyring]:
    pools = agent.send("GET", PATH).decode(list[Keyring])
    if (down := _down(pools)) and not force:
        raise Failure(
            f"Error: these members are down, and would miss the new key: {down}",
            "No key in use was retired. Start them or `lictor force-leave` them, and run this",
            "command again. With -force, you must give each the new key as encrypt.",
        )
    return pools


def _remove(agent: RetryingAgent, keys: set[str]) -> None:
    for key in sorted(keys):
        agent.send("DELETE", PATH, {"Key": key})


def _primary_keys(pools: list[Keyring]) -> set[str]:
    return {key for pool in pools for key in pool.primary_keys or ()}


def _down(pools: list[Keyring]) -> str:
    return ", ".join(sorted({name for pool in pools for name in pool.messages or ()}))
