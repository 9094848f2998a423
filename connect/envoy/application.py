"""Makes Envoy refuse TCP callers before the handshake while its application does not listen.

A caller can choose another instance only until its handshake is complete.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from lictor.connect.xds.runtime_keys import APPLICATION_DOWN, PARENT_LAYER

FAILURES: Final = "/stats?usedonly&type=Counters&filter=local_app.upstream_cx_connect_fail$"
CLUSTER: Final = "/config_dump?resource=dynamic_active_clusters&name_regex=local_app"
PROBE_TIMEOUT: Final = 0.1


def runtime_layer(*, is_down: bool) -> bytes:
    """The content of the file that Envoy polls. Its length is constant."""
    resource = {
        "@type": "type.googleapis.com/envoy.service.runtime.v3.Runtime",
        "name": PARENT_LAYER,
        "layer": {APPLICATION_DOWN: is_down},
    }
    return json.dumps({"resources": [resource]}).encode().ljust(256)


def is_refused(address: dict[str, Any]) -> bool:
    """Whether nothing listens at ``address``, which is in Envoy's form."""
    try:
        if "pipe" in address:
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(PROBE_TIMEOUT)
                probe.connect(address["pipe"]["path"])
        else:
            at = address["socket_address"]
            socket.create_connection((at["address"], at["port_value"]), PROBE_TIMEOUT).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError | FileNotFoundError)
    return False


class ApplicationProbe:
    """Dials the application from Envoy's first failure until it accepts again."""

    def __init__(self, admin: Callable[[str, str], str], path: str) -> None:
        self._path = path
        self._admin = admin
        self._failures = ""
        self.is_down = False

    def step(self) -> None:
        """Update Envoy's runtime. Raises OSError."""
        if not self._path:
            return
        before, self._failures = self._failures, self._admin("GET", FAILURES)
        if self._failures != before or self.is_down:
            is_down = self._probe()
            if is_down != self.is_down:
                with Path(self._path).open("r+b") as file:  # never truncated: Envoy may be reading
                    file.write(runtime_layer(is_down=is_down))
            self.is_down = is_down

    def _probe(self) -> bool:
        try:
            (found,) = json.loads(self._admin("GET", CLUSTER))["configs"]
            (group,) = found["cluster"]["load_assignment"]["endpoints"]
            (only,) = group["lb_endpoints"]
            return is_refused(only["endpoint"]["address"])
        except KeyError, ValueError:  # it was removed, or is an operator's own cluster
            return False
