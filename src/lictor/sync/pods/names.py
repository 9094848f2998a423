"""The names on which the Helm chart, an injected pod and the sync agree."""

from __future__ import annotations

from typing import Final

RULES: Final = "lictor-rules"
SIDECAR: Final = "lictor-sidecar"
"""``RULES`` and ``SIDECAR`` name the two init containers that are added to a pod.

The last argument of each container is the sidecar's settings, as JSON.
"""
UID_META: Final = "pod-uid"
"""The metadata key with a pod's UID in a sidecar's login, used to find the tokens of ended pods."""
LABEL: Final = "lictor-mesh"
"""The label by which the sync selects the injected pods."""
AUTH_METHOD: Final = "pods"
AUDIENCE: Final = "lictor"
TOKEN_FOLDER: Final = "/run/login"  # noqa: S105 - a name
NODE_FOLDER: Final = "/run/lictor-mesh"
NAME: Final = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
SEPARATOR: Final = "--"
"""Joins the parts of a service's name, ``ACCOUNT--NAMESPACE``.

A pod cannot log in if its namespace contains this separator.
"""
