"""The phrases of error messages that must keep their wording, each with who searches for it.

Any other text of a message may change. A phrase keeps its place too: one that begins or ends a
message today must go on doing so. "Released" programs are those of Lictor 0.2.0 and earlier.
Newer programs decide by an error's code (``error_codes.py``).
"""

from typing import Final

# -- ACLs ------------------------------------------------------------------------------------------

PERMISSION_DENIED: Final = "Permission denied"
"""Begins a denial. Released proxies, UIs, syncs, Python clients and ``apply``; the audit log."""

LACKS_PERMISSION: Final = "lacks permission"
"""Before ``'key:write' on "name"``, where the audit log finds the object of a denial."""

ACL_NOT_FOUND: Final = "ACL not found"
"""Released proxies, UIs and doctors."""

NOT_ADMITTED: Final = "is not admitted"
"""The doctor, in the reason why a connection to another datacenter has failed."""

ACL_DISABLED: Final = "ACL support disabled"
"""Released doctors."""

DOWN_POLICY: Final = "acl.down_policy"
"""In a denial, and only there, it shows released proxies that the primary datacenter is down."""

ENDPOINT_BLOCKED: Final = "Endpoint is blocked"
"""Released proxies, which then do without the route."""

ACCESS_RESTRICTED: Final = "Access is restricted"
"""Released proxies, which then do without the route."""

# -- reaching the servers --------------------------------------------------------------------------

RPC_ERROR: Final = "rpc error"
"""Begins the failure of a call to a server. Released doctors."""

RPC_CALL_FAILED: Final = "rpc error making call: "
"""Released agents, which add this prefix to a server's error or remove it."""

NO_LEADER: Final = "No cluster leader"
"""Ends its message. Released Python clients, CLIs, UIs and doctors."""

NO_SERVERS: Final = "No known Consul servers"
"""Ends its message. Released Python clients, CLIs and doctors."""

NO_PATH: Final = "No path to datacenter"
"""Released agents, proxies, Python clients, UIs and doctors."""

OLDER_RELEASE: Final = "of an older release"
"""Released agents and ``apply``, which then use an older call; released doctors."""

INTERNAL_ERROR: Final = "internal error"
"""Begins its message. Released Python clients, to which a write's outcome is then unknown."""

RETRY_IN: Final = "try again in "
"""Before the ``3s`` that ends a message. Agents take ``Retry-After`` from it."""

OLDEST_INDEX: Final = "the oldest index is "
"""Before the number that ends a message. Agents put the number into a header."""

# -- malformed requests ----------------------------------------------------------------------------

INVALID_FILTER: Final = "Failed to create boolean expression evaluator"
"""Begins its message, before a colon. Released agents, proxies and Python clients."""

UUID_LENGTH: Final = "UUID must be 36 characters"
"""Released Python clients and ``intention`` commands."""

UNKNOWN_ENTRY_KIND: Final = "invalid config entry kind"
"""Released proxies and ``apply``, which then take the kind to have no entries."""

MALFORMED_ENTRY: Final = "Bad request: Request decoding failed: "
"""Begins its message. The released ``config write``."""

# -- missing objects and conflicts -----------------------------------------------------------------

ENTRY_NOT_FOUND: Final = "Config entry not found"
"""Begins its message. Released Python clients, which then return ``None``."""

UNKNOWN_SERVICE: Final = "Unknown service"
"""Released Python clients, when they deregister."""

UNKNOWN_CHECK: Final = "Unknown check"
"""Released Python clients, which then register the service again."""

NO_TTL_CHECK: Final = "does not have associated TTL"
"""Released Python clients, which then register the service again."""

INVALID_SESSION: Final = "invalid session"
"""The locks of released Python clients, which then create another session."""

NO_SESSION_TO_RENEW: Final = "Session id '{id}' not found"
"""The whole message. Python clients, whose agent may be too old to send a code."""

MISSING_NODE: Final = "Missing node registration"
"""Released Python clients and syncs, which then retry."""

MISSING_SERVICE: Final = "Missing service registration"
"""Released syncs, which then read the catalog again."""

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

# Success lines on stdout, which scripts written against a release may parse.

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

# A released doctor chooses its advice by the following phrases in a replication error, in any
# letter case. It shows the error up to the first semicolon.

VAULT: Final = "Vault"
NO_REPLICATION_TOKEN: Final = "no replication token"  # noqa: S105 - an error text
PRIMARY_SETTING: Final = "primary_datacenter"
UNTIL_UPGRADED_HERE: Final = "this datacenter is upgraded"
UNUSABLE_UNTIL: Final = "cannot be used until"
UPGRADE_FIRST: Final = "must be upgraded first"
NO_CA: Final = "has no CA"
CLOCKS: Final = "clocks"
NO_ANSWER: Final = "does not answer"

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

# -- the quota -------------------------------------------------------------------------------------

QUOTA_EXCEEDED: Final = "state quota exceeded"
"""Begins the refusal. Clients find its code by this when a released agent has passed it on."""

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
