"""Creates the tokens of the agent that ``deploy/mesh-agent.sh`` starts.

The sync's secret exists before its token, so that the proxy has it by the time that it is valid.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Final

from lictor.client import AgentError, Client
from lictor.client.http.blocking import HTTPClient

AGENT: Final = "unix:///run/lictor/socket.http"
MANAGEMENT_FILE: Final = "/data/management.token"
SYNC_FILE: Final = Path("/run/lictor/sync.token")
ANONYMOUS: Final = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
NODE_RULE: Final = 'node_prefix "" { policy = "read" }'
SYNC_RULES: Final = 'service_prefix "" { policy = "write" } agent_prefix "" { policy = "read" }'
DISCOVERY_RULES: Final = 'service_prefix "" { policy = "read" }'
ATTEMPTS: Final = 1200
RETRY: Final = 0.05
"""Seconds between two attempts while the agent starts."""


def create_tokens(agent: HTTPClient, sync_secret: str) -> None:
    """Make ``sync_secret`` valid, and then let anyone see the services. Raises AgentError."""
    policies = [_ensure_policy(agent, "docker-mesh", SYNC_RULES)]
    body = {"Description": "Docker sync", "SecretID": sync_secret, "Policies": policies}
    agent.put("/v1/acl/token", body=body)
    anonymous = agent.get(ANONYMOUS).value()
    discovery = _ensure_policy(agent, "discovery", DISCOVERY_RULES)
    agent.put(
        ANONYMOUS, body=anonymous | {"Policies": [*(anonymous.get("Policies") or ()), discovery]}
    )


def _ensure_policy(agent: HTTPClient, name: str, rules: str) -> dict[str, str]:
    if all(policy["Name"] != name for policy in agent.get("/v1/acl/policies").value()):
        agent.put("/v1/acl/policy", body={"Name": name, "Rules": f"{rules} {NODE_RULE}"})
    return {"Name": name}


def _await_agent(agent: HTTPClient) -> None:
    """Return once the agent takes writes. Raises AgentError."""
    for attempts_left in reversed(range(ATTEMPTS)):
        try:
            _ensure_policy(agent, "docker-mesh", SYNC_RULES)
        except AgentError:
            if not attempts_left:
                raise
            time.sleep(RETRY)
        else:
            return


def main() -> None:
    """Wait for the agent, and create the tokens. The script repeats this after a failure."""
    with Client(AGENT, token_file=MANAGEMENT_FILE) as client:
        try:
            _await_agent(client.http)
            create_tokens(client.http, SYNC_FILE.read_text().strip())
        except AgentError as error:
            sys.exit(f"The mesh's tokens are not created yet: {error}")


if __name__ == "__main__":
    main()
