"""Compatibility import path for :mod:`lictor.raft.transport.handshake`."""

from .transport.handshake import RAFT_VERSIONS as SPOKEN
from .transport.handshake import Handshake as Greeter
from .transport.handshake import InboundHandshake as Accepting
from .transport.handshake import Keys, Versions
from .transport.handshake import OutboundHandshake as Opening

__all__ = ["SPOKEN", "Accepting", "Greeter", "Keys", "Opening", "Versions"]
