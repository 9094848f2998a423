"""The names on which the Helm chart, the webhook and the nodes agree."""

from __future__ import annotations

from typing import Final

from lictor.connect.records import POD_INIT_CONTAINER

INIT: Final = POD_INIT_CONTAINER
"""The init container that the webhook adds. Its last argument is the pod's settings, as JSON."""
SIDECAR: Final = "lictor-sidecar"
"""The init container of a pod with a sidecar of 0.6.0, which has the same last argument."""
UID_META: Final = "pod-uid"
"""The metadata key with a pod's UID in a login, used to find the tokens of ended pods."""
LABEL: Final = "lictor-mesh"
"""The label by which the sync selects the pods of the mesh."""
AUTH_METHOD: Final = "pods"
NAME: Final = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
SEPARATOR: Final = "--"
"""Joins the parts of a service's name, ``ACCOUNT--NAMESPACE``.

A pod cannot log in if its namespace contains this separator.
"""
