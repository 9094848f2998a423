"""Keeps the webhook's key in a Secret, and its certificate in the webhook's configuration.

Each write names the version that it replaces, so one of two racing replicas fails and reads again.
"""

from __future__ import annotations

import ssl
from base64 import b64decode, b64encode
from http import HTTPStatus
from typing import Final

from lictor.runtime.interfaces import Clock
from lictor.runtime.tls_context import HTTP1, load_identity, new_context
from lictor.sync.errors import KubernetesError
from lictor.sync.pods.json_patch import Object
from lictor.sync.term import log

from .api import ApiServer
from .rotation import KeyPair, Rotation, is_usable, new_pair, split

NAME: Final = "lictor-webhook"
"""The name of the Secret, the Service and the configuration."""
CONFIGURATION: Final = f"/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{NAME}"
INTERVAL: Final = 5.0
BUSY_INTERVAL: Final = 1.0
"""Seconds between two rounds: at rest, and during a change or after a failure."""


class Trust:
    """Gives ``tls`` a certificate that the API server trusts, for a webhook in ``namespace``."""

    def __init__(self, api: ApiServer, namespace: str, clock: Clock) -> None:
        self._api, self._clock = api, clock
        self._host = f"{NAME}.{namespace}.svc"
        self._secrets = f"/api/v1/namespaces/{namespace}/secrets"
        self._loaded: KeyPair | None = None
        self.rotation = Rotation()
        self.tls = new_context(ssl.PROTOCOL_TLS_SERVER, verify=False, protocols=HTTP1)

    async def run(self) -> None:
        """Repeat :meth:`renew` until cancelled. A failure changes nothing, and is logged once."""
        last = ""
        while True:
            try:
                is_settled, last = await self.renew(), ""
            except KubernetesError as error:
                is_settled, before, last = False, last, str(error)
                if last != before and error.status != HTTPStatus.CONFLICT:
                    log.warning("failed to check the webhook's certificate", error=last)
            await self._clock.sleep(INTERVAL if is_settled else BUSY_INTERVAL)

    async def renew(self) -> bool:
        """Take one step, and return whether this replica presents the shared certificate.

        Raises KubernetesError.
        """
        configuration = await self._api.request("GET", CONFIGURATION)
        shared = await self._shared_pair(configuration)
        clients = [each["clientConfig"] for each in configuration.get("webhooks") or ()]
        bundles = [set(split(_decoded(each.get("caBundle")))) for each in clients]
        trusted = sorted(set.intersection(*bundles)) if bundles else []
        self._observe(shared, trusted)
        wanted = self.rotation.wanted_bundle(shared, now=self._clock.now())
        if any(each != set(wanted) for each in bundles):
            for each in clients:
                each["caBundle"] = _encoded("".join(wanted))
            await self._api.request("PUT", CONFIGURATION, configuration)
            self._observe(shared, wanted)
        return self.rotation.presented == shared

    def _observe(self, shared: KeyPair, bundle: list[str]) -> None:
        self.rotation.observe(shared, bundle, now=self._clock.now())
        if (pair := self.rotation.presented) is not None and pair != self._loaded:
            load_identity(self.tls, pair.certificate, pair.key)
            self._loaded = pair
            log.info("loaded the webhook's certificate")

    async def _shared_pair(self, configuration: Object) -> KeyPair:
        """Return the pair in the Secret, after replacing one that is missing or unusable."""
        method, path = "PUT", f"{self._secrets}/{NAME}"
        try:
            secret = await self._api.request("GET", path)
        except KubernetesError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            method, path, secret = "POST", self._secrets, _new_secret(configuration)
        data = secret.get("data") or {}
        pair = KeyPair(_decoded(data.get("tls.crt")), _decoded(data.get("tls.key")))
        if not is_usable(pair, self._host, wall=self._clock.wall()):
            pair = new_pair(self._host, wall=self._clock.wall())
            secret["data"] = {"tls.crt": _encoded(pair.certificate), "tls.key": _encoded(pair.key)}
            await self._api.request(method, path, secret)
            log.info("created a certificate for the webhook")
        return pair


def _new_secret(configuration: Object) -> Object:
    """Build an empty Secret, which Kubernetes deletes together with ``configuration``."""
    owner = {key: configuration[key] for key in ("apiVersion", "kind")}
    owner |= {"name": NAME, "uid": configuration["metadata"]["uid"]}
    labels = {"app.kubernetes.io/name": "lictor", "app.kubernetes.io/component": "webhook"}
    return {
        "metadata": {"name": NAME, "labels": labels, "ownerReferences": [owner]},
        "type": "kubernetes.io/tls",
    }


def _encoded(text: str) -> str:
    return b64encode(text.encode()).decode()


def _decoded(data: str | None) -> str:
    return b64decode(data or "").decode("ascii", "replace")
