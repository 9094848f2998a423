"""The runtime values (RTDS) that Envoy's filters, its ``/ready`` listener and its parent read."""

from typing import Final

REJECTED: Final = "lictor.rejected"
"""100 while the agent rejects the proxy."""
REASON: Final = "lictor.reason"
"""Why it does."""
CLOSED: Final = "lictor.closed"
"""100 once a rejected proxy must have no connection left."""
EXPIRED: Final = "lictor.expired"
"""100 once the agent has not renewed the proxy's lease in time."""
DENIED_PEERS: Final = "lictor.denied_peers"
"""The connections of denied callers, as ``IP:PORT>LOCAL_PORT`` with spaces between them."""
APPLICATION_DOWN: Final = "lictor.application_down"
"""``true`` while the application refuses connections. The parent sets it."""
PARENT_LAYER: Final = "lictor.parent"
"""The layer for that, in a private file. An admin layer would let any local user set any key."""
