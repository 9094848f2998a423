"""The election: of the copies for one cluster and node, the holder of a lock does the work."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

import msgspec

from lictor.client import AgentError, Client

from .api import Kubernetes
from .errors import KubernetesError, SyncError
from .options import Options
from .term import Retries, Term, log
from .to_catalog import ToCatalog
from .to_kubernetes import ToKubernetes

LOCK_PREFIX: Final = "lictor/sync"
LOCK_TTL: Final = 10.0
MAX_SILENCE: Final = 60.0
"""Seconds without the API server after which another copy, which may reach it, gets its turn."""
REJOIN_DELAY: Final = 2.0


def run_sync(
    client: Client,
    api: Kubernetes,
    options: Options,
    *,
    now: Callable[[], float],
    stop: threading.Event,
) -> None:
    """Sync whenever this copy holds the lock, until ``stop`` is set. What was synced stays.

    Raises:
        SyncError: either side refused the credentials at the start. Later failures are retried.
    """
    if not options.cluster_id:
        options = msgspec.structs.replace(options, cluster_id=_cluster_id(api, stop))
    name = f"{LOCK_PREFIX}/{options.consul_node_name.lower()}/{options.cluster_id}"
    retries, has_led = Retries("acquire the lock"), False
    while not stop.is_set():
        log.info("waiting for the lock", key=name)
        try:
            with client.lock(name, ttl=LOCK_TTL) as lock:
                has_led = True
                retries.succeeded()
                log.info("acquired the lock", cluster=options.cluster_id)
                _lead(client, api, options, Term(lock, now), stop)
        except AgentError as error:
            if not has_led:
                raise SyncError(f"cannot acquire the lock {name}: {error}") from error
            stop.wait(retries.failed(error))
        stop.wait(REJOIN_DELAY)


def _cluster_id(api: Kubernetes, stop: threading.Event) -> str:
    retries = Retries("reach Kubernetes")
    while not stop.is_set():
        try:
            return api.cluster_id()
        except KubernetesError as error:
            if not error.is_transient:
                message = f"cannot read the namespace kube-system for -cluster-id: {error}"
                raise SyncError(message) from error
            stop.wait(retries.failed(error))
    return ""


def _lead(
    client: Client, api: Kubernetes, options: Options, term: Term, stop: threading.Event
) -> None:
    """Work until the lock is lost. Each term lists afresh: another copy has worked meanwhile."""
    directions: list[ToCatalog | ToKubernetes] = []
    if options.to_consul:
        directions.append(ToCatalog(client, api, options, term))
    if options.to_k8s:
        directions.append(ToKubernetes(client, api, options, term))
    informers = [informer for direction in directions for informer in direction.informers]
    try:
        for informer in informers:
            informer.start()
        for direction in directions:
            direction.start()
        while not stop.wait(0.1):
            if term.crash is not None:
                raise term.crash
            if term.ended.is_set() or term.lock.lost.is_set():
                log.warning("lost the lock")
                return
            if term.now() - max(each.answered_at for each in informers) > MAX_SILENCE:
                log.warning("released the lock, since Kubernetes does not respond")
                return
    finally:
        term.ended.set()
