"""The phrases of error messages that must keep their wording, each with who searches for it.

Any other text of a message may change. A phrase keeps its place too: one that begins or ends a
message today must go on doing so. Lictor's own programs decide by an error's code
(``error_codes.py``). "The classifier" derives one from the text of Consul's errors, and of the
failed operations of a transaction (``error_classifier.py``).
"""

from typing import Final

# -- ACLs ------------------------------------------------------------------------------------------

PERMISSION_DENIED: Final = "Permission denied"
"""Begins a denial. Consul's clients, the classifier and the audit log."""

LACKS_PERMISSION: Final = "lacks permission"
"""Before ``'key:write' on "name"``, where the audit log finds the object of a denial."""

ACL_NOT_FOUND: Final = "ACL not found"
"""Consul's clients, and the classifier."""

NOT_ADMITTED: Final = "is not admitted"
"""The doctor, in the reason why a connection to another datacenter has failed."""

ACL_DISABLED: Final = "ACL support disabled"
"""The classifier."""


ENDPOINT_BLOCKED: Final = "Endpoint is blocked"
"""The classifier."""

ACCESS_RESTRICTED: Final = "Access is restricted"
"""The classifier."""

# -- reaching the servers --------------------------------------------------------------------------


RPC_CALL_FAILED: Final = "rpc error making call: "
"""Agents, which add this prefix to a server's error or remove it."""

NO_LEADER: Final = "No cluster leader"
"""Ends its message. Consul's clients, and the classifier."""

NO_SERVERS: Final = "No known Consul servers"
"""Ends its message. The classifier."""

NO_PATH: Final = "No path to datacenter"
"""The classifier."""


RETRY_IN: Final = "try again in "
"""Before the ``3s`` that ends a message. Agents take ``Retry-After`` from it."""

OLDEST_INDEX: Final = "the oldest index is "
"""Before the number that ends a message. Agents put the number into a header."""

# -- malformed requests ----------------------------------------------------------------------------

INVALID_FILTER: Final = "Failed to create boolean expression evaluator"
"""Begins its message, before a colon. The classifier."""

UUID_LENGTH: Final = "UUID must be 36 characters"
"""The classifier."""

UNKNOWN_ENTRY_KIND: Final = "invalid config entry kind"
"""The classifier."""

MALFORMED_ENTRY: Final = "Bad request: Request decoding failed: "
"""Begins its message. The classifier."""

# -- missing objects and conflicts -----------------------------------------------------------------

ENTRY_NOT_FOUND: Final = "Config entry not found"
"""Begins its message. The classifier."""

UNKNOWN_SERVICE: Final = "Unknown service"
"""The classifier."""

UNKNOWN_CHECK: Final = "Unknown check"
"""The classifier."""

NO_TTL_CHECK: Final = "does not have associated TTL"
"""The classifier."""

INVALID_SESSION: Final = "invalid session"
"""The classifier."""

NO_SESSION_TO_RENEW: Final = "Session id '{id}' not found"
"""The whole message. The classifier."""

MISSING_NODE: Final = "Missing node registration"
"""The classifier."""

MISSING_SERVICE: Final = "Missing service registration"
"""The classifier."""

STALE_INDEX: Final = "index is stale"
"""Ends the error of a transaction's operation. The sync and the UI."""

CURRENT_INDEX: Final = "current modify index"
"""Before the two numbers that end a failed ``check-index``. Agents derive its code from it."""

DOES_NOT_EXIST: Final = "doesn't exist"
"""Ends the error of a transaction's operation. The UI."""

# -- Raft peers ------------------------------------------------------------------------------------

NOT_A_RAFT_PEER: Final = "was not found in the Raft configuration"
"""After ``address "x"`` or ``id "x"``. The tests of the Go client and of Consul.NET."""

NO_OTHER_PEER: Final = "cannot find peer"
"""The Go client's test of a leadership transfer."""

# -- output of commands ----------------------------------------------------------------------------

UNEXPECTED_STATUS: Final = "Unexpected response code:"
"""Before the HTTP status. Programs that run a command, and retry on a 500."""

AGENT_QUERY_FAILED: Final = "Error querying Consul agent"
"""Programs that run a command to detect an outage."""

NO_KEY: Final = "Error! No key exists at:"
"""Wrappers of ``kv get``: a missing key has the same exit code as any other failure."""

CAS_FAILED: Final = "CAS failed"
"""Wrappers of ``kv put -cas``: a lost race has the same exit code as any other failure."""

ACL_BOOTSTRAP_FAILED: Final = "Failed ACL bootstrapping"
"""Installers that run ``acl bootstrap`` until the servers are ready."""

LOG_FOLLOWS: Final = "==> Log data will now stream in as it occurs:"
"""Ends a process's banner. Testcontainers fixtures wait for it."""

AGENT_RUNNING: Final = "Consul agent running!"
"""Logged once the agent listens. The Consul module of Testcontainers for Go waits for it."""

NODE_SYNCED: Final = "Synced node info"
"""Logged once the agent's node is in the catalog too. Tests of Java programs wait for it."""

VERSION_PREFIX: Final = "Consul v"
"""Begins ``consul version``. Puppet's module, Ansible roles and installation scripts."""

# Success lines on stdout, which scripts may parse.

JOINED: Final = "Successfully joined cluster by contacting"
SNAPSHOT_SAVED: Final = "Saved and verified snapshot to index"
INGRESS_UPDATED: Final = "Successfully updated config entry for ingress service"
PROTOCOL_RANGE: Final = "Protocol {default} spoken by default, understands {low} to {high}"

# -- reports that the doctor of another agent reads ------------------------------------------------

CONSUL_SERVER: Final = "is a server of Consul"
"""Ends the reason why a member was rejected."""

ROUTER_IGNORED: Final = "has no effect at an API gateway"
"""Ends a gateway's report of a service-router."""

PROXY_DENIED: Final = "its token is denied "
"""Begins a proxy's report of a denied request."""

# -- errors that clients of Consul, or their own tests, match --------------------------------------
# They also match some of the above: Patroni tests whether a message begins with INVALID_SESSION,
# Java and .NET clients look for NO_TTL_CHECK, and the Go client's tests for DOES_NOT_EXIST.

INVALID_SESSION_TTL: Final = "Invalid Session TTL"
"""Begins its message. Patroni, which then raises its TTL."""

MISSING_SESSION: Final = "missing session"
"""The Go client's tests."""

MISSING_CHECK: Final = "Missing check '{name}' registration"
"""Programs that retry the Go client's lock until ``serfHealth`` is registered."""

TOO_LARGE: Final = "is too large"
"""Vault's storage backend, in the answer to a transaction."""

INVALID_DURATION: Final = "invalid duration"
"""The Go client's tests."""

MESH_DISABLED: Final = "Connect must be enabled"
"""The Go client's tests."""

BOOTSTRAPPED: Final = "ACL bootstrap no longer allowed"
"""Installation scripts, and the Terraform provider's tests."""

RESET_INDEX: Final = "reset index: "
"""In parentheses with the number, which the Terraform provider's tests extract."""

BOOTSTRAP_FIRST: Final = (
    "ACL system must be bootstrapped before making any requests that require authorization"
)
"""The Go client's tests, which compare the whole message."""

ANONYMOUS_HINT: Final = (
    ". The anonymous token is used implicitly when a request does not specify a token."
)
"""The Go client's tests, which compare the whole message."""

ONE_TOKEN_FILTER: Final = "can only filter by one of"  # noqa: S105 - an error text
"""The Go client's tests."""

NAME_TAKEN: Final = 'Invalid {kind}: A {kind} with Name "{name}" already exists'
"""consul-k8s, which then updates the policy or role."""

ID_TAKEN: Final = "is already in use"
"""After "AccessorID" or "SecretID". Tests of Go programs that create a token with a fixed ID."""

NOTHING_TO_DELETE: Final = "Cannot find {what} to delete"
"""Nomad, when it revokes a token."""

UNKNOWN_ID: Final = "Unknown {what} ID"
"""Go programs, which then take their service to be deregistered already."""

NO_CHECKED_SERVICE: Final = 'ServiceID "{id}" does not exist'
"""consul-k8s, when it registers a check."""

NO_ACL_RECORD: Final = f"does not exist: {ACL_NOT_FOUND}"
"""After "token". Programs that test a token with ``/v1/acl/token/self``."""

UNKNOWN_BIND_TYPE: Final = "unknown BindType"
"""Before the quoted value. The Terraform provider's tests."""

ENTERPRISE_FEATURE: Final = "Consul Enterprise feature"
"""After the feature's name. The Terraform provider's tests."""

UNKNOWN_PATH: Final = "Invalid URL path: not a recognized HTTP API endpoint"
"""The whole message. The Terraform provider's tests."""

ROUTING_NEEDS_HTTP: Final = (
    'discovery chain "{service}" uses a protocol "{protocol}" that does not permit advanced'
    " routing or splitting behavior"
)
"""The whole message. The tests of consul-k8s."""

# -- values that programs compare ------------------------------------------------------------------

DECIDED_BY_ACLS: Final = "Default behavior configured by ACLs"
"""The ``Reason`` of an authorization. The Go client's tests."""

NO_HEALTH_BY_ID: Final = "ServiceId {id} not found"
NO_HEALTH_BY_NAME: Final = "ServiceName {name} Not Found"
"""Values of the header ``X-Consul-Reason``, which otherwise has the service's status."""

SYNTHETIC_POLICY: Final = "synthetic policy generated from templated policy: "
"""Begins a description, which goes into the policy's hash. The tests of Consul's CLI."""

REQUEST_LOGGED: Final = "Request finished"
"""The event of the request log, which log pipelines match."""

CHECK_USER_AGENT: Final = "Consul Health Check"
"""Applications keep health checks out of their logs by it."""

# -- stored text -----------------------------------------------------------------------------------
# Each server's state machine writes these itself, so servers of mixed versions must agree on them.

MANAGEMENT_POLICY: Final = "Builtin Policy that grants unlimited access"
ANONYMOUS_DESCRIPTION: Final = "Anonymous Token"
SESSION_IN_FORCE: Final = "Session '{id}' in force"
SESSION_ENDED: Final = "Session '{id}' is invalid"

# The leader or an agent writes these. Existing records have them, and scripts find a token or a
# check by them.

INITIAL_TOKEN: Final = "Initial Management Token"  # noqa: S105 - not a secret
BOOTSTRAP_TOKEN: Final = "Bootstrap Token (Global Management)"  # noqa: S105 - not a secret
LOGIN_TOKEN: Final = "token created via login"  # noqa: S105 - not a secret
SIDECAR_CHECK: Final = "Connect Sidecar Listening"
SIDECAR_ALIAS: Final = "Connect Sidecar Aliasing"
MAINTENANCE_CHECK: Final = "Maintenance Mode"
SERF_CHECK: Final = "Serf Health Status"
SERF_ALIVE: Final = "Agent alive and reachable"
SERF_AWAITED: Final = "Agent not seen since the servers were rebuilt"
SERF_FAILED: Final = "Agent not live or unreachable"
