"""What the annotations of a Service ask for. A bad one is left out, and noted as a problem."""

from __future__ import annotations

import re
from typing import Final

from lictor.connect.units.labels import BOOLEANS, MAX_NUMBER, META_KEY, split_tags

from .errors import Problem
from .objects import ANNOTATION, Port, Service
from .options import LABEL, Options

OWN_META: Final = ("external-source", "external-k8s-")
"""Prefixes of the meta keys that only the sync sets."""
SERVICE_NAME: Final = re.compile(r"[\w.-]{1,253}")
MAX_META_VALUE_BYTES: Final = 512
MAX_META_PAIRS: Final = 64 - 8
"""The catalog's limit, less the sync's own keys."""


class Annotations:
    """Reads the annotations of ``service``, and collects ``problems``."""

    def __init__(self, service: Service, options: Options) -> None:
        self._service = service
        self._options = options
        self._values = {
            key.removeprefix(ANNOTATION): value
            for key, value in service.metadata.annotations.items()
            if key.startswith(ANNOTATION)
        }
        self.problems: list[Problem] = []

    def report(self, reason: str) -> None:
        """Note a problem of this Service."""
        metadata = self._service.metadata
        self.problems.append(Problem(f"{metadata.namespace}/{metadata.name}", reason))

    def is_synced(self) -> bool | None:
        """Whether it belongs in the catalog; ``None`` if its annotation is mistyped.

        An ExternalName never does, so there is no loop.
        """
        options, kind = self._options, self._service.spec.type
        if kind == "ExternalName" or not options.allows(self._service.metadata.namespace):
            return False
        if kind == "ClusterIP" and not options.sync_clusterip_services:
            return False
        text = self._values.get("sync")
        if text is not None and text not in BOOLEANS:
            self.report(f"service-sync {text!r} is not true or false, so nothing changes")
            return None
        return BOOLEANS.get(text or "", options.k8s_default_sync)

    def name(self) -> str:
        """The name in the catalog."""
        metadata, options = self._service.metadata, self._options
        name = self._values.get("name", "").strip()
        if not SERVICE_NAME.fullmatch(name):
            if "name" in self._values:
                self.report(f"service-name {name[:64]!r} is no service's name, and is ignored")
            suffix = f"-{metadata.namespace}" if options.add_k8s_namespace_suffix else ""
            name = f"{options.consul_service_prefix}{metadata.name}{suffix}"
        if not LABEL.fullmatch(name.lower()):
            self.report(f"the name {name!r} is not a DNS label, so DNS clients may not find it")
        return name

    def port(self) -> Port | int:
        """The chosen port of the Service, or a number to register as it is."""
        ports, text = self._service.spec.ports, self._values.get("port", "").strip()
        if number := _number(text):
            return number
        if text:
            if named := next((port for port in ports if port.name == text), None):
                return named
            self.report(f"service-port {text!r} is no port of the Service, so its first is used")
        return ports[0] if ports else Port()

    def tags(self) -> tuple[str, ...]:
        """The sync's tag, and the listed ones."""
        listed = split_tags(self._values.get("tags", ""))
        return tuple(dict.fromkeys((self._options.consul_k8s_tag, *listed)))

    def weight(self) -> int:
        """The weight of a passing instance."""
        text = self._values.get("weight", "").strip()
        if text and not _number(text):
            self.report(f"service-weight {text!r} is not from 1 to {MAX_NUMBER}, and is ignored")
        return _number(text) or 1

    def meta(self) -> dict[str, str]:
        """The pairs of ``service-meta-*``, and ``port-NAME`` for each port."""
        pairs = {
            key.removeprefix("meta-"): value
            for key, value in sorted(self._values.items())
            if key.startswith("meta-")
        }
        for port in self._service.spec.ports:
            pairs.setdefault(f"port-{port.name or ''}", str(port.port))
        meta: dict[str, str] = {}
        for key, value in pairs.items():
            if not META_KEY.fullmatch(key) or key.startswith(OWN_META):
                self.report(f"the meta key {key!r} is invalid or reserved, and is left out")
            elif len(value.encode()) > MAX_META_VALUE_BYTES:
                self.report(f"the meta value of {key!r} is too long, and is left out")
            elif len(meta) == MAX_META_PAIRS:
                self.report(f"meta pairs beyond the first {MAX_META_PAIRS} are left out")
                break
            else:
                meta[key] = value
        return meta


def _number(text: str) -> int:
    """0 unless ``text`` is a number from 1 to ``MAX_NUMBER``."""
    return int(text) if re.fullmatch(r"[0-9]{1,5}", text) and int(text) <= MAX_NUMBER else 0
