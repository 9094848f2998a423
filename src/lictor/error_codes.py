"""The codes of the API's errors. Programs decide by the code, and show the message to people.

A code is sent in RPC failures and in an HTTP header, so its value never changes. The reference
page and the OpenAPI document are generated from this module.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Self

HEADER: Final = "X-Lictor-Error"
"""Has the code in every response with a status of 400 or more."""


class ErrorCode(StrEnum):
    """Why a request failed. Each member has its ``meaning`` and a ``remedy``, as Markdown."""

    meaning: str
    remedy: str

    def __new__(cls, value: str, meaning: str = "", remedy: str = "") -> Self:
        """Declare a code."""
        code = str.__new__(cls, value)
        code._value_, code.meaning, code.remedy = value, meaning, remedy
        return code

    # -- the request -------------------------------------------------------------------------------

    INVALID_REQUEST = (
        "invalid-request",
        "The request is malformed.",
        "Correct what the message names. Do not repeat the request unchanged.",
    )
    INVALID_FILTER = (
        "invalid-filter",
        "The `?filter` expression is malformed, or names a field that the results lack.",
        "Correct the expression.",
    )
    INVALID_ID = (
        "invalid-id",
        "An ID is not a UUID.",
        "Pass the whole ID, not a name or a prefix.",
    )
    MALFORMED_ENTRY = (
        "malformed-entry",
        "A config entry cannot be decoded: a field is unknown, or has the wrong type.",
        "Compare the entry with the fields of its kind.",
    )
    UNKNOWN_ENTRY_KIND = (
        "unknown-entry-kind",
        "The agent does not know this kind of config entry.",
        "Correct the kind, or upgrade the agent.",
    )
    METHOD_NOT_ALLOWED = (
        "method-not-allowed",
        "The path does not support this HTTP method.",
        "Use a method from the `Allow` header.",
    )
    TOO_LARGE = (
        "too-large",
        "The request, a value in it or its result exceeds a size limit.",
        "Send or request less at a time.",
    )
    REFUSED = (
        "refused",
        "A rule or the current state rejects the request. Nothing changed.",
        "Correct what the message names.",
    )

    # -- missing objects and conflicts -------------------------------------------------------------

    NOT_FOUND = (
        "not-found",
        "The object or the path does not exist.",
        "Check the name and the datacenter.",
    )
    ENTRY_NOT_FOUND = (
        "entry-not-found",
        "No config entry has this kind and name.",
        "List the entries with `lictor config list`.",
    )
    UNKNOWN_NODE = (
        "unknown-node",
        "The write refers to a node that is not in the catalog.",
        "Register the node. If its agent has just started, try again.",
    )
    UNKNOWN_SERVICE = (
        "unknown-service",
        "The write refers to a service instance that is not registered on this node.",
        "Pass the instance's ID, not the service's name, or register the instance again.",
    )
    UNKNOWN_CHECK = (
        "unknown-check",
        "The check is not registered on this node, or is not the TTL check that an update needs.",
        "Pass the check's ID, or register the check again.",
    )
    INVALID_SESSION = (
        "invalid-session",
        "The session has ended, or never existed. It holds no locks.",
        "Create a new session, and acquire the locks again.",
    )
    STALE_INDEX = (
        "stale-index",
        "A transaction expected an index that the object no longer has. Nothing changed.",
        "Read the object again, and repeat the transaction with its new index.",
    )
    CONFLICT = (
        "conflict",
        "The request conflicts with the current state. Nothing changed.",
        "Read the body. For a transaction, `Errors` lists the operations that failed.",
    )
    OWNED_BY_CONSUL = (
        "owned-by-consul",
        "Consul owns this record during a migration, and the request cannot be passed on to it.",
        "Send the request to Consul, or repeat it after `lictor migrate finish`.",
    )
    HISTORY_GONE = (
        "history-gone",
        "The history no longer reaches back to the requested index or time.",
        "Read at the index in `X-Lictor-Oldest-Index` or later.",
    )

    # -- access ------------------------------------------------------------------------------------

    PERMISSION_DENIED = (
        "permission-denied",
        "The token lacks a permission, or a login was rejected.",
        "Give the token a policy with the permission that the message names.",
    )
    TOKEN_REQUIRED = (
        "token-required",
        "The request has no token, and the anonymous token lacks a permission.",
        "Send a token in the `X-Consul-Token` header.",
    )
    TOKEN_UNRESOLVED = (
        "token-unresolved",
        "The primary datacenter is needed to resolve the token, and cannot be reached.",
        "Try again later. `acl.enable_token_replication` keeps tokens usable in such an outage.",
    )
    ACL_NOT_FOUND = (
        "acl-not-found",
        "The request's token, or the ACL record that it names, does not exist or has expired.",
        "Log in again or use another token. Check the record's ID.",
    )
    ACL_DISABLED = (
        "acl-disabled",
        "The request needs ACLs, and they are disabled.",
        "Set `acl.enabled` on all agents.",
    )
    ENDPOINT_BLOCKED = (
        "endpoint-blocked",
        "The agent's configuration blocks this path, or writes from this address.",
        "Check `http_config.block_endpoints` and `http_config.allow_write_http_from`.",
    )
    FORBIDDEN = (
        "forbidden",
        "Access is refused for a reason other than permissions, such as a web page's origin.",
        "Follow the message. Check any proxy in front of the agent.",
    )

    # -- the cluster -------------------------------------------------------------------------------

    NO_LEADER = (
        "no-leader",
        "The agent reaches no leader. Nothing changed.",
        "Try again, or read with `?stale`. If it lasts, start a majority of the servers.",
    )
    NO_SERVERS = (
        "no-servers",
        "The agent knows no server. Nothing changed.",
        "Join the agent to its cluster, and check `retry_join`.",
    )
    DATACENTER_UNREACHABLE = (
        "datacenter-unreachable",
        "No live server of the requested datacenter is known. Nothing changed.",
        "Check the datacenter's name, and `lictor members -wan`.",
    )
    OVERLOADED = (
        "overloaded",
        "A rate limit is exceeded, or a queue is full. Nothing changed.",
        "Try again after the seconds in `Retry-After`.",
    )
    QUOTA_EXCEEDED = (
        "quota-exceeded",
        "The write would grow the state, which has reached its quota. Nothing changed.",
        "Delete what `lictor operator quota` shows, or raise `limits.state_max_bytes`.",
    )
    UNAVAILABLE = (
        "unavailable",
        "The request was interrupted or timed out. A write may or may not have been applied.",
        "Repeat a read. After a write, read to find out, or repeat the write if that is safe.",
    )
    UNHEALTHY = (
        "unhealthy",
        "The request succeeded, and its status reports an unhealthy service or cluster.",
        "Read the body, which has the health report.",
    )
    OLDER_SERVER = (
        "older-server",
        "The server that must answer runs a release that lacks this request.",
        "Upgrade the servers of the datacenter that answers.",
    )
    UPGRADE_INCOMPLETE = (
        "upgrade-incomplete",
        "The write uses a feature that an older server or the cluster's held format lacks.",
        "Upgrade or remove the servers that still run an older release. "
        "End a hold with `lictor operator format release`.",
    )
    INVALID_CONFIG = (
        "invalid-config",
        "The agent's configuration is invalid.",
        "Correct the files, and check them with `lictor validate`.",
    )

    # -- replication and the CA --------------------------------------------------------------------

    NO_REPLICATION_TOKEN = (
        "no-replication-token",
        "A secondary datacenter has no token with which to read from the primary.",
        "Set `acl.tokens.replication` on its servers.",
    )
    NOT_PRIMARY = (
        "not-primary",
        "The datacenter that is configured as the primary has a primary of its own.",
        "Set the same `primary_datacenter` on all servers.",
    )
    PROMOTION_UNSAFE = (
        "promotion-unsafe",
        "The primary datacenter still answers, or a promotion would lose records.",
        "Stop the primary, promote another secondary, or force the promotion.",
    )
    OLDER_SECONDARY = (
        "older-secondary",
        "The primary datacenter has a record that the secondary's format cannot store.",
        "Upgrade the servers of the secondary datacenter. "
        "End a hold there with `lictor operator format release`.",
    )
    NO_PRIMARY_CA = (
        "no-primary-ca",
        "The primary datacenter has no certificate authority.",
        "Set `connect.enabled` on its servers.",
    )
    CLOCK_SKEW = (
        "clock-skew",
        "A certificate that the primary datacenter has just signed is not current here.",
        "Correct the clocks of the servers.",
    )
    VAULT_FAILED = (
        "vault-failed",
        "Vault, which holds the CA's keys, cannot be reached or refused a request.",
        "Check Vault, and the CA's credentials and policy for it.",
    )

    # -- hosts -------------------------------------------------------------------------------------

    HOSTS_UNMANAGED = (
        "hosts-unmanaged",
        "The cluster does not manage its hosts, and has no agent CA.",
        "If `lictor init` made it, run `lictor host adopt`.",
    )
    INVITATION_UNKNOWN = (
        "invitation-unknown",
        "The invitation was withdrawn, or expired long ago.",
        "Make a new one with `lictor host invite`.",
    )
    INVITATION_EXPIRED = (
        "invitation-expired",
        "The invitation has expired.",
        "Make a new one with `lictor host invite`.",
    )
    INVITATION_USED = (
        "invitation-used",
        "The invitation has admitted as many hosts as it may.",
        "Make a new one with `lictor host invite`.",
    )
    INVITATION_MISMATCH = (
        "invitation-mismatch",
        "The invitation does not allow this name, role or datacenter.",
        "Correct the agent's settings, or make another invitation.",
    )
    HOST_NAME_TAKEN = (
        "host-name-taken",
        "Another host, gossip member or catalog node has this name.",
        "Choose another name, or remove the other host.",
    )
    QUORUM_NEEDED = (
        "quorum-needed",
        "Without this server, the others would have no quorum.",
        "First add a server, or start or remove those that are down.",
    )
    HOST_FORGOTTEN = (
        "host-forgotten",
        "The servers were restored from a snapshot that is older than this host.",
        "Start the agent with a valid invitation in `-enroll-file`.",
    )
    HOST_REMOVED = (
        "host-removed",
        "The cluster has no host with this key, or the agent is a refused copy of a host.",
        "Empty the data directory, and enroll with a new invitation.",
    )

    # -- anything else -----------------------------------------------------------------------------

    INTERNAL = (
        "internal",
        "The agent or a server hit a bug. A write may or may not have been applied.",
        "Find the error in its log, and report it.",
    )
    FAILED = (
        "failed",
        "The request failed for a reason that has no code of its own.",
        "Read the message.",
    )


DENIALS: Final = frozenset(
    {ErrorCode.PERMISSION_DENIED, ErrorCode.TOKEN_REQUIRED, ErrorCode.TOKEN_UNRESOLVED}
)
"""The codes with which ACLs deny a request."""

_BY_STATUS: Final = {
    401: ErrorCode.FORBIDDEN,
    403: ErrorCode.FORBIDDEN,
    404: ErrorCode.NOT_FOUND,
    405: ErrorCode.METHOD_NOT_ALLOWED,
    409: ErrorCode.CONFLICT,
    410: ErrorCode.HISTORY_GONE,
    413: ErrorCode.TOO_LARGE,
    414: ErrorCode.TOO_LARGE,
    429: ErrorCode.OVERLOADED,
    431: ErrorCode.TOO_LARGE,
    502: ErrorCode.UNAVAILABLE,
    503: ErrorCode.UNAVAILABLE,
    504: ErrorCode.UNAVAILABLE,
}


def code_of_status(status: int) -> ErrorCode:
    """The code of an HTTP error of which only the status is known."""
    general = ErrorCode.INVALID_REQUEST if 400 <= status < 500 else ErrorCode.FAILED
    return _BY_STATUS.get(status, general)


def parse_code(value: str) -> ErrorCode | None:
    """The code that a peer sent; ``None`` if it is one of a later release."""
    try:
        return ErrorCode(value)
    except ValueError:
        return None
