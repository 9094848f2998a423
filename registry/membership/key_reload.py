"""What a changed ``encrypt`` means at a reload: the agent accepts the new key beside its others.

A reload never changes the key that encrypts, because the other members may not accept the new one
yet. Nor does it bring back a key that was removed.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from lictor.runtime.interfaces import Disk

from .errors import KeyringError
from .key_file import KeyFile
from .keyring import Keyring, decode_key
from .pool import Pool


class Outcome(NamedTuple):
    """What becomes of a key, and what the operator must be told; empty if nothing."""

    is_installed: bool
    warning: str = ""


def _not_used(reason: str) -> Outcome:
    return Outcome(is_installed=False, warning=f"the changed gossip key is not used: {reason}")


IN_USE: Final = Outcome(is_installed=True)
ACCEPTED: Final = Outcome(
    is_installed=True,
    warning="this agent accepts the changed gossip key, but does not encrypt with it yet. When "
    "`lictor keyring -list` shows it on all members, run `lictor keyring -use`, and then `-remove` "
    "for the old key",
)
REMOVED: Final = _not_used("it was removed from the keyring; configure the cluster's present key")
ISSUED: Final = _not_used(
    "this host gets its keys from the servers; run `lictor operator rotate gossip-key`"
)
NO_HISTORY: Final = _not_used(
    "without a keyring file, the agent cannot tell it from a removed key; run `lictor keyring "
    "-install`"
)


def decide(key: bytes, keys: Sequence[bytes], *, is_issued: bool, was_held: bool | None) -> Outcome:
    """Decide on ``key`` for an agent with ``keys``, the primary first.

    ``was_held`` says whether the agent has had the key before; ``None`` if it keeps no record.
    """
    if key in keys:
        return IN_USE if key == keys[0] else ACCEPTED
    if was_held:
        return REMOVED
    if is_issued:
        return ISSUED
    return NO_HISTORY if was_held is None else ACCEPTED


async def offer_key(
    text: str, pools: Sequence[Pool], disk: Disk, path: Path | None, *, is_issued: bool
) -> Outcome:
    """Install the key ``text`` in ``pools``, the LAN's first, if :func:`decide` accepts it.

    ``path`` is the LAN's keyring file. ``is_issued`` is for a host with keys from the servers.
    """
    try:
        key = decode_key(text)
        was_held = KeyFile(disk, path, Keyring([key])).has_had(key) if path else None
        outcome = decide(key, pools[0].own_keys, is_issued=is_issued, was_held=was_held)
        if outcome is ACCEPTED and not is_issued:
            for pool in pools:  # also one that has the key: its last write may have failed
                await pool.set_keys([*dict.fromkeys([*pool.own_keys, key])], sealed=False)
    except (KeyringError, OSError) as error:
        return Outcome(is_installed=False, warning=f"the changed gossip key is not saved: {error}")
    return outcome
