"""Builds the A, AAAA, CNAME and SRV records of instances. Pure; a callback follows CNAMEs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Final, TypeAlias

import msgspec

from lictor.registry.model.records import CheckServiceNode, Node

from .codec.names import Name, below
from .codec.records import ANY, SRV, Record, address, cname, parse_ip, srv, texts_of_meta
from .codec.wire import MAX_MESSAGE, answer_wire
from .context import Context, DNSQuestion
from .datacenters import DatacenterNames
from .instances import node_address, service_address, service_port, weight
from .options import DNSOptions
from .reply import Reply

Follow: TypeAlias = Callable[[Name, DNSQuestion, Context, Reply, int | None], Sequence[Record]]
"""Returns the records of a CNAME target; those in the zone with our TTL, if one is given."""

MIN_RECORD: Final = 12
"""Bytes of a record without RDATA, when its owner is a compression pointer."""

NO_ADDRESS: Final = "has no address"
NO_NAME: Final = "its address is neither an IP nor a domain name"
OTHER_TYPE: Final = "its address is not of the type asked for"
NO_TARGET: Final = "its SRV target is not a valid domain name"
SAME_ADDRESS: Final = "duplicates another instance's address"
SAME_PORT: Final = "duplicates another instance's node, address and port"
ALIAS_AMONG_ADDRESSES: Final = "has a domain name for its address, and others have addresses"
SECOND_ALIAS: Final = "has a domain name for its address, and another CNAME is in the answer"


class InstanceSet(msgspec.Struct, frozen=True):
    """Instances to answer with."""

    instances: Sequence[CheckServiceNode]
    """In the order in which they are answered."""
    ttl: int
    """Seconds."""
    datacenter: DatacenterNames


class ServiceRecords:
    """Builds the records of instances according to the options."""

    def __init__(self, options: DNSOptions, follow: Follow) -> None:
        self._options = options
        self._follow = follow

    def fill(
        self, found: InstanceSet, question: DNSQuestion, context: Context, reply: Reply
    ) -> None:
        """Answer with ``found``."""
        if question.qtype == SRV:
            self._services(found, question, context, reply)
        else:
            self._addresses(found, question, context, reply)

    def node(
        self,
        node: Node,
        datacenter: DatacenterNames,
        ttl: int,
        question: DNSQuestion,
        context: Context,
        reply: Reply,
    ) -> None:
        """Answer with the address of ``node`` itself."""
        text = node_address(node, question.qtype, use_wan=datacenter.use_wan)
        if (ip := parse_ip(text)) is not None:
            record = address(question.name, ttl, ip)
            if question.qtype in (record.type, ANY):
                reply.answers.append(record)
        elif (target := datacenter.target(text)) is not None:
            reply.answers.append(cname(question.name, ttl, target))
            reply.answers += self._follow(target, question, context, reply, None)

    def _addresses(
        self, found: InstanceSet, question: DNSQuestion, context: Context, reply: Reply
    ) -> None:
        """One address record per instance; a CNAME only if no instance has an address."""
        limit = min(self._options.a_record_limit or context.enough, context.enough)
        trace = context.trace
        seen: set[str] = set()
        aliases: list[tuple[CheckServiceNode, Name]] = []
        for at, instance in enumerate(found.instances):
            decided = _address(instance, found, question, seen)
            if isinstance(decided, Record):
                reply.answers.append(decided)
                trace.give(instance, decided)
                if len(reply.answers) >= limit:
                    if trace.enabled:
                        for left in found.instances[at + 1 :]:
                            trace.omit(left, f"a_record_limit is {limit}")
                    break
            elif isinstance(decided, bytes):
                aliases.append((instance, decided))
            else:
                trace.omit(instance, decided)
        why = ALIAS_AMONG_ADDRESSES
        if aliases and not reply.answers:
            instance, target = aliases.pop(0)
            record = cname(question.name, found.ttl, target)
            trace.give(instance, record)
            reply.answers.append(record)
            reply.answers += self._follow(target, question, context, reply, found.ttl)
            why = SECOND_ALIAS
        for instance, _ in aliases:
            trace.omit(instance, why)

    def _services(
        self, found: InstanceSet, question: DNSQuestion, context: Context, reply: Reply
    ) -> None:
        """One SRV record each, with glue and the metadata of its node."""
        ttl = found.ttl
        addresses = msgspec.structs.replace(question, qtype=ANY)
        seen: set[tuple[str, str, int]] = set()
        answered: list[tuple[Node, Sequence[Record]]] = []
        # metadata that exceeds a message would all be dropped, so stop building it
        meta_budget = MAX_MESSAGE if self._options.enable_additional_node_meta_txt else -1
        for instance in found.instances:
            ip, decided = _service(instance, found, question, seen)
            if isinstance(decided, str):
                context.trace.omit(instance, decided)
                continue
            target = decided.names[0]
            if ip is None:
                glue = self._follow(target, addresses, context, reply, ttl)
            else:
                glue = [address(target, ttl, ip)]
            answered.append((instance.node, glue))
            reply.answers.append(decided)
            meta_budget -= MIN_RECORD * (1 + len(glue)) + len(decided.head) + len(target)
            context.trace.give(instance, decided)
            if len(reply.answers) >= context.enough:
                break
        for node, glue in answered:
            reply.additional += glue
            if meta_budget >= 0 and (own_name := below(node.name, found.datacenter.nodes)):
                meta = texts_of_meta(own_name, ttl, node.meta)
                meta_budget -= sum(MIN_RECORD + len(record.head) for record in meta)
                reply.additional += meta


class AddressEncoder(msgspec.Struct, frozen=True):
    """Encodes the answer that an instance contributes to a question that is not for SRV."""

    settings: InstanceSet
    question: DNSQuestion

    @classmethod
    def of(cls, found: InstanceSet, question: DNSQuestion) -> AddressEncoder:
        """One that is equal for other instances, and for other spellings of the name."""
        settings = msgspec.structs.replace(found, instances=())
        return cls(settings, DNSQuestion(question.name.lower(), question.qtype))

    def __call__(self, instance: CheckServiceNode) -> bytes | None:
        """The address record; empty for a CNAME, and ``None`` if there is neither."""
        decided = _address(instance, self.settings, self.question, set())
        if isinstance(decided, Record):
            return answer_wire(decided)
        return b"" if isinstance(decided, bytes) else None


def address_records(found: InstanceSet, question: DNSQuestion) -> list[bytes]:
    """What :class:`AddressEncoder` returns for the instances that have an answer."""
    encoded = map(AddressEncoder.of(found, question), found.instances)
    return [record for record in encoded if record is not None]


def _address(
    instance: CheckServiceNode, found: InstanceSet, question: DNSQuestion, seen: set[str]
) -> Record | Name | str:
    """The address record of ``instance``, its CNAME target, or the reason to omit it.

    ``seen`` holds the addresses of earlier instances.
    """
    text, _ = _chosen(instance, found.datacenter, question)
    if not text:
        return NO_ADDRESS
    if text in seen:
        return SAME_ADDRESS
    seen.add(text)
    if (ip := parse_ip(text)) is None:
        return found.datacenter.target(text) or NO_NAME
    record = address(question.name, found.ttl, ip)
    return record if question.qtype in (record.type, ANY) else OTHER_TYPE


def _service(
    instance: CheckServiceNode,
    found: InstanceSet,
    question: DNSQuestion,
    seen: set[tuple[str, str, int]],
) -> tuple[IPv4Address | IPv6Address | None, Record | str]:
    """The target's IP (``None`` for a CNAME), and the SRV record or the reason to omit it.

    ``seen`` holds the node, address and port of earlier instances.
    """
    name, port = (
        instance.node.name,
        service_port(instance.service, use_wan=found.datacenter.use_wan),
    )
    text, is_spelt = _chosen(instance, found.datacenter, question)
    if not text:
        return None, NO_ADDRESS
    key = (name.lower(), text, port)
    if key in seen:
        return None, SAME_PORT
    seen.add(key)
    ip = parse_ip(text)
    if ip is None:
        target = found.datacenter.target(text)
    else:
        target = None if is_spelt else below(name, found.datacenter.nodes)
        target = target or below(ip.packed.hex(), found.datacenter.addresses)
    if target is None:
        return ip, NO_NAME if ip is None else NO_TARGET
    return ip, srv(question.name, found.ttl, weight=weight(instance), port=port, target=target)


def _chosen(
    instance: CheckServiceNode, datacenter: DatacenterNames, question: DNSQuestion
) -> tuple[str, bool]:
    """An instance's address, and whether the SRV target encodes it instead of naming the node."""
    own = service_address(instance.service, question.qtype, use_wan=datacenter.use_wan)
    if own and (parse_ip(own) or datacenter.target(own.lower()) != question.name.lower()):
        return own, True
    text = node_address(instance.node, question.qtype, use_wan=datacenter.use_wan)
    return text, text != instance.node.address
