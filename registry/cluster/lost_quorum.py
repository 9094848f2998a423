"""Recognizes a cluster whose voters have come back with empty data directories. Pure."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from pathlib import PurePath

from lictor.registry.model.agent_health import LostQuorum
from lictor.registry.model.server_tags import ServerInfo
from lictor.shell import command_line


def lost_quorum(
    alive: Sequence[ServerInfo],
    voters_of: Mapping[int, Collection[int]],
    *,
    known: Collection[int],
    importing: Collection[str],
    data_dir: str,
) -> LostQuorum | None:
    """The fault and its recovery; ``None`` if to start the stopped servers may be enough.

    ``voters_of`` has the voters that each answering server knows, and ``known`` the servers that
    gossip knows, even as failed. All are Raft ids, which a server loses with its data.
    ``importing`` has the names of the servers that wait with a snapshot, which may be newer.
    """
    voters = {voter for each in voters_of.values() for voter in each}
    alive = sorted(alive, key=lambda each: each.name)
    survivors = [it for it in alive if it.raft_id in voters]
    others = (it for it in alive if it.raft_id in voters_of and it.raft_id not in voters)
    empty = [it.name for it in others if not voters_of[it.raft_id]]
    replaced = min(len(empty), len(voters.difference(known)))
    if not survivors or 2 * (len(voters) - replaced) > len(voters):
        return None
    peers = json.dumps([{"id": it.node_id, "address": it.rpc_address} for it in survivors])
    names = ", ".join(it.name for it in survivors)
    if waiting := [name for name in empty if name in importing]:
        return LostQuorum(
            cause=f"a snapshot waits for its import on {', '.join(waiting)}, but the data of "
            f"{names} is from an earlier cluster",
            fix=f"To go on with the snapshot, empty the data directory of {names}. After a return "
            "to Consul, run `lictor install -uninstall` there, and move again. To drop the "
            "snapshot, restart the waiting servers without that file.",
        )
    write = command_line("echo {} > {}", peers, PurePath(data_dir, "raft/peers.json"))
    return LostQuorum(
        cause=f"{', '.join(empty)} came back with an empty data directory, and cannot vote; that "
        f"leaves {len(survivors)} of {len(voters)} voters, which is no majority",
        fix="If the old data directories exist, put them back. Otherwise go on with the data of "
        f"{names}, which may lack the latest writes: run `{write}` there (in a container, from "
        f"`docker exec -it NAME sh`), and then restart {names}. The others join by themselves. "
        "Give every server a volume.",
        peers=peers,
    )
