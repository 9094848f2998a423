"""Questions about intentions, config entries, gateways, flows and the mesh CA."""

from __future__ import annotations

from lictor.connect.discovery.chain import Overrides
from lictor.connect.intentions.match import DEFAULT_NS

from .base import Question


class ListIntentions(Question, frozen=True, omit_defaults=True, tag="ListIntentions"):
    """All intentions. Value: a list of ``ServiceIntentions``, by destination."""

    only: tuple[str, str] | None = None
    """The name and namespace of the one destination that is needed."""


class ReadIntention(Question, frozen=True, tag="ReadIntention"):
    """One intention by ID. Value: a list of at most one ``ServiceIntentions``, with only it."""

    id: str


class DumpGateway(Question, frozen=True, tag="DumpGateway"):
    """The services linked to a gateway, each with its instances and their checks.

    Value: a list of ``LinkedInstances``, by service and port.
    """

    gateway: str


class GatewayIntentions(Question, frozen=True, tag="GatewayIntentions"):
    """The intentions that match a gateway's services. Value: a list of ``ServiceIntentions``."""

    gateway: str


class ReadTopology(Question, frozen=True, tag="ReadTopology"):
    """A service's upstreams and downstreams in its datacenter. Value: ``Topology``."""

    service: str
    datacenter: str
    default_allow: bool
    """The decision if no intention matches."""


class NameExported(Question, frozen=True, tag="NameExported"):
    """The services in ``exported-services``, ascending. Value: a list of strings."""

    peer: str = ""
    """Only those for this peer; empty for all."""


class MatchIntentions(Question, frozen=True, tag="MatchIntentions"):
    """The intentions that match a destination. Value: a list of up to 3 ``ServiceIntentions``."""

    destination: str
    namespace: str = DEFAULT_NS


class ReadConfigEntry(Question, frozen=True, tag="ReadConfigEntry"):
    """One config entry. Value: an ``AnyConfigEntry`` or ``None``."""

    kind: str
    name: str
    as_stored: bool = False
    """Without a status, and with the field that is only stored."""


class ListConfigEntries(Question, frozen=True, tag="ListConfigEntries"):
    """The config entries of a kind, or of all if it is empty. Value: a list, by name."""

    kind: str


class CompileChain(Question, frozen=True, tag="CompileChain"):
    """A service's discovery chain. Value: ``Chain``.

    Raises:
        Refused: on evaluation, if the config entries conflict.
    """

    service: str
    datacenter: str
    overrides: Overrides = Overrides()
    home: str = ""
    """The source datacenter of the traffic, if it is a different one."""


class ListGatewayServices(Question, frozen=True, tag="ListGatewayServices"):
    """The services linked to a gateway. Value: a list of ``GatewayService``."""

    gateway: str


class ListMeshAddresses(Question, frozen=True, tag="ListMeshAddresses"):
    """The addresses that mean a mesh service. Value: a list of ``MeshAddresses``, by service."""


class ReadCARoots(Question, frozen=True, tag="ReadCARoots"):
    """The CA root certificates. Value: ``CARoots``."""


class ReadCAConfiguration(Question, frozen=True, tag="ReadCAConfiguration"):
    """The CA configuration. Value: ``CAConfiguration`` or ``None``."""


class ListFlows(Question, frozen=True, tag="ListFlows"):
    """The observed mesh flows, sorted by their fields in order. Value: a list of ``Flow``."""

    source: str = ""
    """Only flows from this service; empty for all."""
    destination: str = ""
