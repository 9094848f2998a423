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
from .namespace import API_SERVER, Secret
from .pod_tokens import delete_orphaned_tokens, running_pods

STATE: Final = Path("/run/lictor")
"""The folder with the token and the CA for commands in this pod, and the readiness probe's file."""
DONE: Final = "The cluster is set up"


def run_round(wanted: Any) -> None:
    """Set the cluster and its Kubernetes Secrets up once, from the chart's settings ``wanted``.

    Raises AgentError, Failure or OSError.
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
        reviewer = Secret("lictor-reviewer").files
        if "token" not in reviewer:
            raise Failure("Kubernetes has put no token into the Secret lictor-reviewer")
        config = wanted["authMethod"]["Config"]
        config["Host"], config["CACert"] = f"https://{API_SERVER}", reviewer["ca.crt"].decode()
        config["ServiceAccountJWT"] = reviewer["token"].decode()
        ensure_login(cluster, wanted["authMethod"], wanted["bindingRules"])
        for name, rules in wanted["tokens"].items():
            token = ensure_token(cluster, name, rules)
            Secret(name).write({"token": token} | roots if token else {})
        agents = Secret("lictor-agent")
        files = ensure_invitation(cluster, wanted["group"], agents.files, authority.signing_key_id)
        agents.write(files | {"cluster": management.files.get("cluster", b"")})
        delete_orphaned_tokens(cluster, running_pods)


def main(settings: Path) -> None:
    """Repeat the cluster's set-up forever, and log the outcome whenever the outcome changes."""
    last = ""
    while True:
        try:
            run_round(json.loads(settings.read_bytes()))
        except (AgentError, Failure, OSError) as error:
            outcome = f"The set-up is not complete: {error}"
            (STATE / "ready").unlink(missing_ok=True)
        else:
            outcome = DONE
            (STATE / "ready").touch()
        if outcome != last:
            echo(last := outcome, err=True)
        sleep(10 if outcome == DONE else 2)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
