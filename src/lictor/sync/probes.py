"""Tries the credentials of both sides regularly. An open watch outlives its credentials."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from lictor import phrases
from lictor.client import Client, ClientError, PermissionDenied
from lictor.registry.model.sync_status import LOCK_KEY
from lictor.runtime.credentials import POLL_INTERVAL, RejectionBackoff

from .api import Kubernetes
from .errors import SyncError
from .health import CATALOG, KUBERNETES, Health
from .objects import EndpointSlice, Service
from .options import Options
from .permissions import allowed
from .term import Retries

INTERVAL: Final = 5.0
"""Seconds between two probes that succeed."""


def probe_kubernetes(api: Kubernetes, options: Options) -> None:
    """Raise KubernetesError unless it lists what the sync cannot do without."""
    if options.to_consul:
        api.probe(Service, options.k8s_source_namespace)
        api.probe(EndpointSlice, options.k8s_source_namespace)
    else:
        api.probe(Service, options.k8s_write_namespace)


def probe_catalog(client: Client, options: Options) -> None:
    """Raise AgentError unless the servers respond, and the token may write the lock and node."""
    needed = {"key": options.key_prefix + LOCK_KEY}
    if options.to_consul:
        needed["node"] = options.consul_node_name
    answers = allowed(client, "write", list(needed.items()))
    for (kind, name), is_allowed in zip(needed.items(), answers, strict=True):
        if not is_allowed:
            raise PermissionDenied(
                403, f"{phrases.PERMISSION_DENIED}: the token lacks {kind}:write on {name}"
            )
    client.kv.get(needed["key"])


def may_write_any(client: Client, services: set[str]) -> bool:
    """Whether the token may write one of ``services``. Raises AgentError."""
    return any(allowed(client, "write", [("service", name) for name in services]))


@contextmanager
def probing(
    client: Client, api: Kubernetes, options: Options, health: Health, now: Callable[[], float]
) -> Iterator[None]:
    """Keep ``health`` current during the block."""
    ended = threading.Event()

    def run(task: str, probe: Callable[[], None], credential: Callable[[], object]) -> None:
        retries, backoff = Retries(task), RejectionBackoff(INTERVAL / 5, INTERVAL * 2)
        while not ended.is_set():
            if delay := backoff.delay(used := credential(), now=now()):
                ended.wait(min(delay, POLL_INTERVAL))
                continue
            began = now()
            try:
                probe()
            except (ClientError, SyncError) as error:
                if ended.is_set():
                    return
                retries.failed(error)
                health.failed(task, error, now=began)
                health.metrics.failures.labels(task).inc()
                backoff.rejected(used, now=now())
            else:
                retries.succeeded()
                health.succeeded(task)
                backoff.accepted()
                ended.wait(INTERVAL)

    for arguments in (
        (KUBERNETES, partial(probe_kubernetes, api, options), api.credential),
        (CATALOG, partial(probe_catalog, client, options), client.http.credentials.token),
    ):
        threading.Thread(target=run, args=arguments, name=arguments[0], daemon=True).start()
    try:
        yield
    finally:
        ended.set()
