"""Installs a pod's firewall rules as root, or runs its sidecar without any privilege."""

from __future__ import annotations

import os
import signal
import sys

import msgspec
from msgspec.structs import replace

from lictor.connect.firewall.kernel import FirewallError
from lictor.connect.records import POD_NAME
from lictor.connect.units.model import CLOSED, POD_NETWORK, SIDECAR_PORT, Unit

from .network import capture_pod, listen


def main() -> None:
    """Install the pod's firewall rules, or run its sidecar.

    The first argument is ``rules`` or ``sidecar``, and the second is the settings as JSON.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # process 1 would ignore it
    addresses = tuple(sorted(os.environ["POD_IPS"].split(","), key=lambda address: ":" in address))
    injected = msgspec.json.decode(sys.argv[2], type=Unit)
    settings = replace(
        injected,
        meta=injected.meta | {POD_NAME: os.environ["POD_NAME"]},
        container=os.environ["POD_UID"].replace("-", ""),
        interfaces=addresses,
        networks=(POD_NETWORK,),
        address=addresses[0],
        advertised=(addresses[0], SIDECAR_PORT),
    )
    if sys.argv[1] == "sidecar":
        sockets = listen(settings)
        from .main import run

        run(settings, sockets)
        return
    try:
        capture_pod(settings)
    except (FirewallError, OSError) as error:
        sys.exit(f"Error: cannot take over the pod's network: {error}")
    sys.stderr.write(f"{CLOSED}\n")


if __name__ == "__main__":
    main()
