"""``lictor operator rotate``: replaces the secrets that a cluster shares."""

from __future__ import annotations

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.flags import BOOL, DURATION, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.host_api import AgentCA

from .rotate_hosts import read_progress, rotate_hosts
from .rotate_keyring import rotate_keyring
from .rotate_requests import RetryingAgent

rotate = Group(
    "rotate",
    summary="Replace a secret of the cluster",
    help="""
    Replaces a secret in all datacenters, while the cluster keeps serving. You
    can interrupt each command, and run it again to continue.

    $ lictor operator rotate gossip-key
    $ lictor operator rotate agent-ca
    """,
)

force_flag = flag("-force", BOOL, "Go on without the hosts that are down or cannot take part.")
timeout_flag = flag(
    "-timeout", DURATION, "Give up after this long without progress.", default=120.0
)


@rotate.command("gossip-key", http=Http.CLIENT, summary="Replace the gossip encryption key")
@force_flag
@flag("-keyring", BOOL, "Send the key by gossip, to every member, even a removed host.")
@timeout_flag
def gossip_key(agent: HTTPClient, force: bool, keyring: bool, timeout: float) -> None:
    """Replaces the gossip key on every agent, and retires all earlier keys.

    $ lictor operator rotate gossip-key

    If the cluster manages its hosts, only they get the new key. Otherwise every
    member gets it by gossip, and you must send the command to a server.
    """
    retrying = RetryingAgent(agent, timeout)
    with error_prefix("Error rotating the gossip key"):
        if not keyring and (progress := read_progress(retrying)).managed:
            rotate_hosts(retrying, "gossip-key", progress, force=force)
        else:
            rotate_keyring(retrying, force=force)


@rotate.command("agent-ca", http=Http.CLIENT, summary="Replace the CA of the agents' certificates")
@force_flag
@timeout_flag
def agent_ca(agent: HTTPClient, force: bool, timeout: float) -> None:
    """Replaces the agent CA, and with it the key, certificate and tokens of every host.

    $ lictor operator rotate agent-ca

    The cluster must manage its hosts.
    """
    retrying = RetryingAgent(agent, timeout)
    with error_prefix("Error rotating the agent CA"):
        if (progress := read_progress(retrying)).managed and agent.settings.ca_file:
            _require_next_root(agent)
        rotate_hosts(retrying, "agent-ca", progress, force=force)
    echo("Give HTTPS clients the new CA file, which `lictor host ca` prints.")
    echo("Run `lictor snapshot save` now: an older snapshot cannot bring the hosts back.")


def _require_next_root(agent: HTTPClient) -> None:
    """Without the old CA's key the new root is not cross-signed, so an old CA file will fail."""
    if (context := agent.endpoint.context) is None or not agent.settings.verify:
        return
    from ssl import PEM_cert_to_DER_cert  # slow to load, and only HTTPS needs it

    ca = agent.get("/v1/lictor/hosts/ca").decode(AgentCA)
    trusted = context.get_ca_certs(binary_form=True)
    known = [each for each in ca.roots if PEM_cert_to_DER_cert(each.certificate) in trusted]
    if not ca.can_sign and 0 < len(known) < len(ca.roots):
        raise Failure(
            f"Error: {agent.settings.ca_file} lacks the new root, so nothing was changed",
            "Run `lictor host ca > new-ca.pem`, and give that file to every HTTPS client.",
            "Then run this command with -ca-file=new-ca.pem.",
        )
