"""DNS errors."""

from __future__ import annotations

import asyncio

from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer


class DNSError(Exception):
    """Base class of this package's errors."""


class BadName(DNSError):
    """An invalid domain name: a label or the whole name is empty or too long."""


class MalformedMessage(DNSError):
    """A packet is not a valid DNS message; the sender is at fault."""


class MalformedOPT(MalformedMessage):
    """An OPT record is invalid. The error reply has one, to show that EDNS is understood."""


class NeedsFetch(DNSError):
    """Resolution needs an input that must be fetched first. Never leaves this package."""


class NeedsDatacenters(NeedsFetch):
    """The list of datacenters must be fetched."""


class NeedsAnswer(NeedsFetch):
    """A registry answer must be fetched."""

    def __init__(
        self,
        question: Question,
        datacenter: str = "",
        sent: asyncio.Future[Answer | None] | None = None,
    ) -> None:
        super().__init__("not read yet")
        self.question = question
        self.datacenter = datacenter
        """Empty for the local datacenter."""
        self.sent = sent
        """The read, if it is under way. Without a result it must be repeated."""
