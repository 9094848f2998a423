"""The API server, called from an event loop with the pod's service account."""

from __future__ import annotations

import re
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor.runtime.http_client import open_response, read_body
from lictor.runtime.tls_context import client_context
from lictor.sync.errors import KubernetesError
from lictor.sync.pods.json_patch import Object

TIMEOUT: Final = 5.0
MAX_OBJECT: Final = 4 << 20
"""Bytes. The API server accepts objects of up to 3 MiB."""
_ONLY_METADATA: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")


def path_of(*segments: str) -> str:
    """Join ``segments``. Raises KubernetesError for one that no object can have as its name."""
    for each in segments:
        if not _NAME.fullmatch(each):
            raise KubernetesError(HTTPStatus.NOT_FOUND, f"{each[:80]!r} is not a valid name")
    return "/" + "/".join(segments)


class ApiServer:
    """The API server at ``url``. The folder ``account`` has the files ``token`` and ``ca.crt``."""

    def __init__(self, url: str, account: Path) -> None:
        self._url, self._account = url, account

    async def metadata(self, path: str) -> Object:
        """Read the metadata of one object. Raises KubernetesError."""
        found = await self.request("GET", path, accept=_ONLY_METADATA)
        return dict(found["metadata"])

    async def request(
        self, method: str, path: str, body: Object | None = None, *, accept: str = "*/*"
    ) -> Object:
        """Send one request, and return the object in the response. Raises KubernetesError."""
        try:
            # the kubelet replaces both files
            token, roots = ((self._account / it).read_text("ascii") for it in ("token", "ca.crt"))
            headers = {
                "Authorization": f"Bearer {token.strip()}",
                "Accept": accept,
                "User-Agent": "lictor-webhook",
            }
            async with open_response(
                method,
                self._url + path,
                timeout=TIMEOUT,
                tls=client_context(ca_pem=roots),
                headers=headers.items(),
                json=body,
            ) as response:
                content = await read_body(response, MAX_OBJECT)
            answer = msgspec.json.decode(content, type=dict[str, Any])
        except (OSError, ValueError) as error:
            raise KubernetesError(0, f"no answer to {method} {path}: {error}") from error
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise KubernetesError(response.status, str(answer.get("message")))
        return answer
