"""The Secrets, pods and volume claims of a pod's own Kubernetes namespace."""

from __future__ import annotations

import json
import ssl
from base64 import b64decode, b64encode
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from typing import Any, Final

from lictor.process.errors import Failure
from lictor.runtime.kubeconfig import SERVICE_ACCOUNT
from lictor.runtime.tls_context import add_trust_anchors, new_context

API_SERVER: Final = "kubernetes.default.svc"
LABELS: Final = {"app.kubernetes.io/name": "lictor"}


class Missing(Failure):
    """The requested Kubernetes object does not exist."""


def request(method: str, path: str, body: object = None, *, accept: str = "*/*") -> Any:
    """Call the API server with the pod's service account. Raises Failure or OSError.

    A relative ``path`` is in the pod's namespace.
    """
    tls = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=True)
    add_trust_anchors(tls, (SERVICE_ACCOUNT / "ca.crt").read_bytes())
    namespace, token = ((SERVICE_ACCOUNT / it).read_text("ascii") for it in ("namespace", "token"))
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {token}", "Content-Type": kind, "Accept": accept}
    content = None if body is None else json.dumps(body)
    target = path if path.startswith("/") else f"/api/v1/namespaces/{namespace}/{path}"
    with closing(HTTPSConnection(API_SERVER, context=tls, timeout=10)) as connection:
        try:
            connection.request(method, target, content, headers)
            response = connection.getresponse()
            answer = json.load(response)
        except (HTTPException, OSError, ValueError) as error:
            raise Failure(f"Kubernetes did not answer {method} {path}: {error}") from error
    if response.status >= HTTPStatus.BAD_REQUEST:
        failure = Missing if response.status == HTTPStatus.NOT_FOUND else Failure
        raise failure(f"Kubernetes refused {method} {path}: {answer.get('message')}")
    return answer


def chart_objects(kind: str) -> list[Any]:
    """List the Helm chart's Kubernetes objects of ``kind``, such as ``pods``."""
    return list(request("GET", f"{kind}?labelSelector=app.kubernetes.io/name%3Dlictor")["items"])


def annotate(kind: str, target: Any, key: str, value: str) -> None:
    """Give ``target`` an annotation, unless ``target`` has that annotation or is gone."""
    if target["metadata"].get("annotations", {}).get(key) != value:
        patch = {"metadata": {"annotations": {key: value}}}
        with suppress(Missing):
            request("PATCH", f"{kind}/{target['metadata']['name']}", patch)


class Secret:
    """A copy of a Kubernetes Secret. A write fails if the Secret has changed since it was read."""

    def __init__(self, name: str) -> None:
        try:
            stored = request("GET", f"secrets/{name}")
        except Missing:
            stored = {"metadata": {"name": name, "labels": LABELS}}
        self._metadata = stored["metadata"]
        self.created_at: str = self._metadata.get("creationTimestamp", "")
        self.files = {key: b64decode(it) for key, it in stored.get("data", {}).items()}

    @property
    def annotations(self) -> dict[str, str]:
        """The Secret's annotations. One that is added here is stored with the next new content."""
        annotations: dict[str, str] = self._metadata.setdefault("annotations", {})
        return annotations

    def remove_annotation(self, key: str) -> None:
        """Remove one annotation from the stored Secret."""
        patch = {"metadata": {"annotations": {key: None}}}
        stored = request("PATCH", f"secrets/{self._metadata['name']}", patch)
        self._metadata = stored["metadata"]
        self.files = {name: b64decode(it) for name, it in stored.get("data", {}).items()}

    def write(self, files: dict[str, bytes]) -> None:
        """Store ``files`` as the Secret's whole content, unless nothing would change."""
        if files == self.files:
            return
        data = {key: b64encode(it).decode() for key, it in files.items()}
        name, exists = self._metadata["name"], "uid" in self._metadata
        method, path = ("PUT", f"secrets/{name}") if exists else ("POST", "secrets")
        stored = request(method, path, {"metadata": self._metadata, "data": data})
        self._metadata, self.files = stored["metadata"], files
        # A change of a pod makes the kubelet refresh the pod's files at once, not in a minute.
        for pod in chart_objects("pods"):
            if not all(it["ready"] for it in pod["status"].get("containerStatuses", ())):
                annotate("pods", pod, "lictor/secrets", self._metadata["resourceVersion"])
