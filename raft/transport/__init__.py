"""TCP transport between Raft peers: handshake, framing and snapshot transfer."""

from .tcp import PeerTransport, stuck

__all__ = ["PeerTransport", "stuck"]
