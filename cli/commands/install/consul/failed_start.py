"""Decides whether Consul may start again on a server where Lictor failed to start.

A starting server offers Consul's state to the other Lictor servers. Once one of them has heard the
offer, they may import the state and serve without this host. Restarting Consul here could then form
a second cluster that also takes writes.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from lictor.cli.commands.install.layout import DATA
from lictor.registry.cluster.affiliation import is_server
from lictor.registry.config import AgentConfig
from lictor.registry.config.consul_directory import GOSSIP_LOG
from lictor.registry.membership.events import Member
from lictor.registry.model.server_tags import cluster_id_of
from lictor.registry.server.reconcile import SERVER_SERVICE
from lictor.registry.state.store import State

from . import cluster, translation
from .raft_copy import lictor_state
from .record import Replaced


def state_holders(node: str, own: State, members: Iterable[Member]) -> list[str]:
    """Name the other Lictor servers that have, or can still import, the state of ``node``.

    ``own`` is the state in the Raft log of the server ``node``. ``members`` are the agents that the
    gossip peers of ``node`` list. Pure.
    """
    servers = [it for it in members if is_server(it)]  # those of Consul have no Raft ID
    names = {it.name for it in servers}
    # The leader registers the servers, and an import has all of Consul's, which took part in it.
    known = {it.node for it in own.services.rows.values() if it.service.id == SERVER_SERVICE}
    is_heard = known - {node} or node in names or any(cluster_id_of(it.tags) for it in servers)
    return sorted((names | known) - {node}) if is_heard else []


def find_state_holders(consul: Replaced, config: AgentConfig) -> list[str]:
    """Name the other Lictor servers that may have this host's state. The local agent is stopped.

    Raises Failure, StorageError or OSError.
    """
    if not (config.server and (DATA / "raft/raft.db").exists()):  # it opens that before it gossips
        return []
    log = Path(consul.data_dir, GOSSIP_LOG).read_text(errors="replace")
    peers = translation.known_members(log, config.node_name)
    members = cluster.members_seen(config, config.encrypt, DATA, peers)
    return state_holders(config.node_name, lictor_state(DATA, consul.user), members)
