"""Resolves one question for an explanation, and has it diagnosed."""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.dns import zone as zones
from lictor.dns.backend import Cached, Registry
from lictor.dns.codec.wire import SERVFAIL, Query
from lictor.dns.options import DNSOptions
from lictor.dns.reply import Reply
from lictor.dns.trace import RecordingTrace
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.acl.authorizer import MANAGEMENT
from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.errors import NoToken, RegistryError
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Runtime

from .causes import NO_DNS_TOKEN, Cause, no_route, read_failed
from .diagnosis import Diagnosis
from .subject import Subject
from .visibility import Visibility, VisibleBackend

DIAGNOSIS_TIMEOUT: Final = 3.0
"""Seconds. In an outage DNS answers from its cache, but other reads may hang."""


class Explainer:
    """The reads for the explanation of ``query``. Without ``access``, ACLs are off."""

    def __init__(
        self,
        query: Query,
        access: DNSAccess | None,
        *,
        zone: zones.Zone,
        options: DNSOptions,
        runtime: Runtime,
        registry: Registry,
        cached: Cached | None,
    ) -> None:
        self._access, self._zone, self._options = access, zone, options
        self._runtime, self._registry = runtime, registry
        self._subject = Subject.of(query.name, query.qtype, zone)
        self.visibility = Visibility(access, zone, self._subject)
        self.source = VisibleBackend(self.visibility, registry, runtime, options, cached)
        """Reads what both the DNS token and the caller may read."""

    async def cause(self, reply: Reply, trace: RecordingTrace) -> Cause | None:
        """Why ``reply`` has no answer. If that cannot be read, ``trace`` gets a note."""
        diagnosis, clock = self._diagnose(reply, trace), self._runtime.clock
        try:
            return await within(clock, DIAGNOSIS_TIMEOUT, diagnosis, peer="the servers")
        except RegistryError as error:
            if reply.rcode == SERVFAIL:
                return read_failed(reply.reason, self._subject.lookup)
            trace.note(f"the DNS token and other causes were not checked: {error}")
            return None

    async def _diagnose(self, reply: Reply, trace: RecordingTrace) -> Cause | None:
        access, zone, runtime = self._access, self._zone, self._runtime
        datacenter = getattr(self._subject.lookup, "datacenter", "")
        if datacenter == zone.datacenter.lower():
            datacenter = ""
        if datacenter in self.source.unreachable:
            return no_route(datacenter)
        source, dns = self.source, MANAGEMENT
        if access is not None and source.has_read:
            try:
                dns = await access.dns(datacenter or zone.datacenter)
            except NoToken:
                return None if reply.answers else NO_DNS_TOKEN
            if not reads_catalog(dns):
                scoped = self._registry.with_token(access.caller_secret)
                source = VisibleBackend(self.visibility, scoped, runtime, self._options)
        diagnosis = Diagnosis(
            subject=self._subject,
            reply=reply,
            trace=trace,
            zone=zone,
            options=self._options,
            datacenter=datacenter,
            read=partial(source.read, until=runtime.clock.now()),
            visibility=self.visibility,
            caller=await self.visibility.authorizer(datacenter),
            dns=dns,
            has_dns_token=access is None or access.has_dns_token,
        )
        return await diagnosis.cause()
