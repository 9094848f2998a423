"""Starts a new cluster with ``lictor init``.

The directory that ``lictor init`` writes is stored in the Secret ``lictor-management`` until the
servers have the CA.

Invariants
    I1  One write stores all new secrets, before any server has them. So an interrupted set-up
        continues with the same secrets.
    I2  No secrets are made while a volume claim is marked as that of a cluster.
    I3  The directory leaves the Secret last. From then on, a server with an empty volume gets no
        bootstrap setting, and so cannot start a second cluster.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.process.errors import Failure

from .mesh_pods import started_pods, unfinished_pods
from .namespace import Secret, annotate, chart_objects
from .restore import AWAITS_RESTORE, has_earlier_pods

ARCHIVE: Final = "init.tgz"
CLAIMS: Final = "persistentvolumeclaims"
MARK: Final = "lictor/has-cluster"


def finish_bootstrap(secret: Secret) -> None:
    """Hand the CA to the servers, if ``secret`` still has the directory from ``lictor init``.

    The directory is then removed from ``secret``. Raises Failure or OSError.
    """
    if ARCHIVE not in secret.files:
        return
    mark_volumes()
    with TemporaryDirectory() as folder:
        _run("tar", "-xzC", folder, given=secret.files[ARCHIVE])
        _run("lictor", "init", "-finish", "-timeout=1m", folder)
        _run("lictor", "host", "adopt", folder)  # -finish adopts only on its first attempt
    secret.write({key: it for key, it in secret.files.items() if key != ARCHIVE})  # I3


def mark_volumes() -> None:
    """Record on the servers' volume claims that they belong to a cluster."""
    for claim in chart_objects(CLAIMS):
        annotate(CLAIMS, claim, MARK, "true")


def create_secrets(secret: Secret, init_flags: Sequence[str]) -> None:
    """Write the secrets of a new cluster into the empty ``secret``. Raises Failure or OSError."""
    if any(MARK in it["metadata"].get("annotations", {}) for it in chart_objects(CLAIMS)):  # I2
        raise Failure(
            "the Secret lictor-management is missing, but the servers' volumes have a cluster. "
            "Create the Secret again: see docs/reference/helm.md#a-lost-secret"
        )
    installed_at = Secret("lictor-reviewer").created_at  # Helm creates it before the webhook
    if has_earlier_pods(unfinished_pods(), started_pods(), installed_at):
        secret.annotations[AWAITS_RESTORE] = "true"
    with TemporaryDirectory() as folder:
        _run("lictor", "init", folder, *init_flags)
        token = json.loads(Path(folder, "init.json").read_bytes())["management"]
        files = {
            "token": token["secret"].encode(),
            "ca.pem": Path(folder, "ca.pem").read_bytes(),
            "cluster": token["accessor"].encode(),  # tells a node that its data is of another one
            "set-up-at": str(int(time())).encode(),
        }
        secret.write({**files, ARCHIVE: _run("tar", "-czC", folder, ".")})  # I1


def _run(*command: str, given: bytes = b"") -> bytes:
    done = subprocess.run(command, input=given, capture_output=True, check=False)  # noqa: S603
    if done.returncode:
        raise Failure(f"`{' '.join(command[:3])}` failed: {done.stderr.decode(errors='replace')}")
    return done.stdout
