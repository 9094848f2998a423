"""``-enroll-file``: exchanges an invitation for a host's first credentials.

The key is stored before the servers hear of it, and they admit the same key again. So a crash at
any point is repaired by the same command.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.registry.cluster.cloud_join import join_addresses
from lictor.registry.config import Listen
from lictor.registry.config.enrolled import given_addresses
from lictor.registry.config.sections import Ports
from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import InvalidConfig, Refused, Unavailable
from lictor.registry.hosts import agent_ca, invitation_text, renewal
from lictor.registry.hosts.credentials import Credentials, Enrollment, damaged
from lictor.registry.hosts.invitation_text import InvitationText
from lictor.registry.hosts.messages import Application, CredentialRequest, Grant
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import MembershipError
from lictor.registry.rpc.host_channel import HostChannel, Unverified
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Disk, Runtime
from lictor.runtime.text import decode_verbatim

from .store import PENDING_KEY, save

MAX_FILE_BYTES: Final = 64 * 1024

FIRST_RETRY: Final = 0.5
MAX_RETRY: Final = 30.0
PATIENCE: Final = 120.0
"""Seconds after which a host gives up on servers that do not answer."""


async def enroll(
    file: Path,
    given: Mapping[str, Any],
    runtime: Runtime,
    *,
    hostname: str,
    interfaces: Interfaces,
    report: Callable[[str], None],
) -> Credentials:
    """Enroll with the invitation in ``file``, as the ``given`` settings say, and store the result.

    Raises:
        InvalidConfig: the invitation is unusable or was refused, or no server answered.
        OSError: the data directory cannot be written.
    """
    invitation = read_invitation(file, runtime.disk)
    return await redeem(
        invitation, given, runtime, hostname=hostname, interfaces=interfaces, report=report
    )


async def redeem(
    invitation: InvitationText,
    given: Mapping[str, Any],
    runtime: Runtime,
    *,
    hostname: str,
    interfaces: Interfaces,
    report: Callable[[str], None],
) -> Credentials:
    """:func:`enroll` with an invitation that has been read."""
    if given.get("acl", {}).get("tokens", {}).get("agent"):
        raise InvalidConfig(
            "Cannot enroll: acl.tokens.agent would override the token that the cluster issues. "
            "Remove the setting. In a folder from `lictor init`, delete secrets.hcl, and the tls "
            "block of agent.hcl."
        )
    pending = Path(given["data_dir"]) / PENDING_KEY
    key = _stored_key(pending, runtime.disk)
    try:
        channel = HostChannel(runtime, key=key, root_keys=invitation.root_keys)
    except ValueError as error:
        raise damaged(pending, error) from error
    request = CredentialRequest(
        public_key=channel.public_key,
        addresses=given_addresses(given, interfaces),
        application=Application(
            secret=invitation.secret,
            name=given.get("node_name", ""),
            hostname=hostname,
            datacenter=given.get("datacenter", "").lower(),
            server=given.get("server"),
        ),
    )
    servers = [*invitation.servers, *await configured_servers(given, runtime, report)]
    grant = await _ask(channel, servers, request, runtime, report)
    wall = runtime.clock.wall()
    if abs(wall - grant.issued_at) > CLOCK_SKEW:
        report(f"Warning: {renewal.describe_skew(grant, wall)}, so TLS may fail")
    enrollment = Enrollment(
        address=channel.local_address, bootstrap_expect=grant.bootstrap_expect, caches_dns=True
    )
    new = Credentials(key=key, key_root_id=grant.signing_key_id, grant=grant, enrollment=enrollment)
    held = renewal.accept(new, grant, wall=wall, spread=runtime.rng.random())
    save(runtime.disk, given["data_dir"], held)
    report(f'Enrolled as "{grant.placement.name}" in {grant.placement.datacenter}')
    return held


def read_invitation(file: Path, disk: Disk) -> InvitationText:
    """The invitation in ``file``. Raises InvalidConfig."""
    try:
        return decode_invitation(disk.read_start(file, MAX_FILE_BYTES))
    except OSError as error:
        reason = (error.strerror or "it cannot be read").lower()
        if invitation_text.PREFIX in str(file):  # which must not reach a log
            raise InvalidConfig("-enroll-file takes a file, not the invitation itself") from None
        raise InvalidConfig(f"Cannot enroll with {file}: {reason}") from error
    except ValueError as error:
        raise InvalidConfig(f"Cannot enroll with {file}: {error}") from error


def decode_invitation(content: bytes) -> InvitationText:
    """The invitation in ``content``, whatever bytes surround it. Raises ValueError."""
    return invitation_text.decode(decode_verbatim(content, "replace"))


def _stored_key(path: Path, disk: Disk) -> str:
    try:
        return disk.read(path).decode("ascii", "replace")
    except FileNotFoundError:
        key = agent_ca.make_key()
    disk.write_atomic(path, key.encode(), mode=0o600)
    return key


async def configured_servers(
    given: Mapping[str, Any], runtime: Runtime, report: Callable[[str], None]
) -> list[str]:
    """The server ports of the hosts in ``retry_join``: an invitation can outlive its servers."""
    if not given.get("retry_join"):
        return []
    port = given.get("ports", {}).get("server", Ports().server)
    try:
        gossip = await join_addresses(given["retry_join"], runtime.offload)
        return [Listen(parse_address(each, port)[0], port).text for each in gossip]
    except (MembershipError, OSError, ValueError) as error:
        report(f"Going on without retry_join: {error}")
        return []


async def _ask(
    channel: HostChannel,
    servers: Sequence[str],
    request: CredentialRequest,
    runtime: Runtime,
    report: Callable[[str], None],
) -> Grant:
    clock, rng = runtime.clock, runtime.rng
    until, backoff = clock.now() + PATIENCE, Backoff(FIRST_RETRY, MAX_RETRY)
    while True:
        try:
            return await channel.ask(rng.sample(servers, len(servers)), request)
        except Refused as error:
            raise InvalidConfig(f"Cannot enroll: {error}", code=error.code) from error
        except Unverified as error:
            raise InvalidConfig(f"Cannot enroll: {error}. The invitation was not sent.") from error
        except Unavailable as error:
            if clock.now() >= until:
                raise InvalidConfig(f"Cannot enroll: {error}", code=error.code) from error
            report(f"Not enrolled yet, trying again: {error}")
        await clock.sleep(backoff.next() * rng.random())  # spreads hosts that started together
