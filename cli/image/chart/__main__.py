"""Repeats the cluster's set-up for as long as the pod runs, and writes only what has changed."""

from __future__ import annotations

import json
import sys
from contextlib import closing
from pathlib import Path
from time import sleep
from typing import Any, Final

from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import with_environment
from lictor.process.errors import Failure
from lictor.process.files import saving
from lictor.process.terminal import echo
from lictor.registry.model.host_api import AgentCA

from .access import ensure_invitation, ensure_login, ensure_token
from .bootstrap import create_secrets, finish_bootstrap, mark_volumes
from .mesh_pods import unfinished_pods
from .namespace import API_SERVER, Secret
from .pod_tokens import delete_orphaned_tokens
from .restore import AWAITS_RESTORE, awaits_restore, remove_earlier_agents

STATE: Final = Path("/dev/shm")  # noqa: S108 - the pod's own memory
"""The folder with the token and the CA for commands in this pod, and the readiness probe's file."""
DONE: Final = "The cluster is set up"
WAITING: Final = (
    "No pod can log in yet: this cluster is empty, and pods of an earlier mesh exist, which would "
    "lose their intentions here. Restore a snapshot: see docs/reference/helm.md#lost-volumes. "
    "Or start without intentions, in this namespace: "
    f"kubectl annotate secret lictor-management {AWAITS_RESTORE}-"
)


def run_round(wanted: Any) -> str:
    """Set the cluster and its Kubernetes Secrets up once, from the chart's settings ``wanted``.

    Returns the outcome for the log. Raises AgentError, Failure or OSError.
    """
    management = Secret("lictor-management")
    if not management.files:
        create_secrets(management, wanted["init"])
    for name in ("token", "ca.pem"):
        with saving(STATE / name, mode=0o600, replace=True) as file:
            file.write(management.files.get(name, b""))
    finish_bootstrap(management)
    with closing(HTTPClient(with_environment({}))) as cluster:
        authority = cluster.get("/v1/lictor/hosts/ca").decode(AgentCA)
        mark_volumes()
        roots = {"ca.pem": "".join(it.certificate for it in authority.roots).encode()}
        management.write(management.files | roots)
        for name, rules in wanted["tokens"].items():
            token = ensure_token(cluster, name, rules)
            Secret(name).write({"token": token} | roots if token else {})
        agents = Secret("lictor-agent")
        files = ensure_invitation(cluster, wanted["group"], agents.files, authority.signing_key_id)
        agents.write(files | {"cluster": management.files.get("cluster", b"")})
        if awaits_restore(cluster, management):
            return WAITING
        ensure_login(cluster, _with_reviewer(wanted["authMethod"]), wanted["bindingRules"])
        delete_orphaned_tokens(cluster, unfinished_pods)
        remove_earlier_agents(cluster, int(management.files.get("set-up-at", 0)))
    return DONE


def _with_reviewer(method: dict[str, Any]) -> dict[str, Any]:
    """Add to the auth ``method`` what the servers need to call Kubernetes. Raises Failure."""
    reviewer = Secret("lictor-reviewer").files
    if "token" not in reviewer:
        raise Failure("Kubernetes has put no token into the Secret lictor-reviewer")
    access = {
        "Host": f"https://{API_SERVER}",
        "CACert": reviewer["ca.crt"].decode(),
        "ServiceAccountJWT": reviewer["token"].decode(),
    }
    return method | {"Config": method["Config"] | access}


def main(settings: Path) -> None:
    """Repeat the cluster's set-up forever, and log the outcome whenever the outcome changes."""
    last = ""
    while True:
        try:
            outcome = run_round(json.loads(settings.read_bytes()))
        except (AgentError, Failure, OSError) as error:
            outcome = f"The set-up is not complete: {error}"
            (STATE / "ready").unlink(missing_ok=True)
        else:
            (STATE / "ready").touch()
        if outcome != last:
            echo(last := outcome, err=True)
        sleep(10 if outcome == DONE else 2)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
