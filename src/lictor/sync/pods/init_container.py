"""The init container that holds a pod's programs back until its node has closed its ports. Pure.

The profile ``restricted`` admits the container, and the pod keeps its class of service.
"""

from __future__ import annotations

import math
import re
from typing import Final

import msgspec

from lictor.connect.units.labels import Unusable
from lictor.connect.units.model import USER, Unit

from . import names
from .json_patch import Object

NOBODY: Final = 65534
LEAST_MEMORY: Final = "32Mi"
"""The lowest limit under which the container's interpreter starts safely."""
_QUANTITY: Final = re.compile(r"(\+?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)([A-Za-z]*)")
_FACTORS: Final[dict[str, float]] = {
    **{suffix: 1e3**power for power, suffix in enumerate(["n", "u", "m", "", *"kMGTPE"], -3)},
    **{f"{prefix}i": 1024**power for power, prefix in enumerate("KMGTPE", 1)},
}


def build(spec: Object, settings: Unit, image: str, former: Object | None) -> Object:
    """Build the container for the pod ``spec``.

    ``former`` is the one from an earlier admission. It keeps what other webhooks gave it, such as
    an image from a mirror.
    """
    encoded = msgspec.json.encode(settings, enc_hook=str, order="sorted")
    text = encoded.decode().replace("$", "\\u0024")  # Kubernetes would replace $(NAME)
    fresh = {
        "name": names.INIT,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["python3", "-m", "lictor.run.pod"],
        "workingDir": "/",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {
            "runAsUser": _user(spec),
            "runAsNonRoot": True,
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    return fresh | (former or {}) | {"args": ["wait", text], "resources": _resources(spec)}


def settings_of(container: Object) -> Unit:
    """Return the settings that :func:`build` gave ``container``. Raises Unusable."""
    try:
        return msgspec.json.decode(container["args"][-1], type=Unit)
    except (LookupError, ValueError) as error:
        raise Unusable(f"the name {names.INIT} is reserved: rename that container") from error


def _user(spec: Object) -> int:
    """Choose a user that the pod already has, since a policy may allow only a range."""
    users = (
        each.get("securityContext", {}).get("runAsUser", 0) for each in (spec, *spec["containers"])
    )
    return next((int(user) for user in users if user not in {0, USER}), NOBODY)


def _resources(spec: Object) -> Object:
    """Copy the CPU and memory of the pod's largest container.

    Whatever quota or range admits that container admits the copy. The pod reserves no more than
    before, because an init container ends before the others start.
    """
    largest = max((each.get("resources", {}) for each in spec["containers"]), key=_size)
    copied = {
        kind: amounts
        for kind in ("requests", "limits")
        if (amounts := {k: v for k, v in largest.get(kind, {}).items() if k in {"cpu", "memory"}})
    }
    limit = _amount(copied.get("limits", {}).get("memory", 0))
    if 0 < limit < _amount(LEAST_MEMORY) and not spec.get("resources"):
        for kind in ("requests", "limits"):
            copied[kind] = copied.get(kind, {}) | {"memory": LEAST_MEMORY}
    return copied


def _size(resources: Object) -> list[float]:
    """Order containers by memory, and then by CPU. No limit is the highest limit."""
    return [
        _amount(resources.get(kind, {}).get(key, 0)) or absent
        for key in ("memory", "cpu")
        for kind, absent in (("limits", math.inf), ("requests", 0.0))
    ]


def _amount(quantity: object) -> float:
    """Convert a Kubernetes quantity, such as ``500m`` or ``1Gi``. Raises Unusable."""
    match = _QUANTITY.fullmatch(str(quantity))
    if not match or match[2] not in _FACTORS:
        raise Unusable(f"{str(quantity)[:80]!r} is not an amount of CPU or memory")
    return float(match[1]) * _FACTORS[match[2]]
