"""The values that normalization loses, although Consul returns them and a Go client compares them.

An entry stores them by path in its field ``verbatim``. Only HTTP responses use it, so a proxy of
any release still gets the normalized entry. Format versions before 11 drop the field.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias, cast

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import IngressGateway, ProxyDefaults, ServiceDefaults
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute

AnyWithVerbatim: TypeAlias = (
    ServiceDefaults | ProxyDefaults | IngressGateway | APIGateway | HTTPRoute
)

ZEROS: Final[dict[re.Pattern[str], object]] = {
    re.compile(r"TransparentProxy|AccessLogs|.*\.Headers\[\d+\]\.(Add|Set)"): {},
    re.compile(r"RateLimits\.InstanceLevel\.Routes"): [],
    re.compile(r".*\.BaseEjectionTime|Listeners\[\d+\]\.Services\[\d+\]\.Max\w+"): 0,
}
"""The fields whose zero is stored as unset, but is not nil in Go; by path, with that zero."""


def with_verbatim[E](entry: E, written: object, zeros: Iterable[str]) -> E:
    """``entry`` with what it lost of ``written``, in which the paths ``zeros`` had zero values."""
    if not isinstance(entry, AnyWithVerbatim):
        return entry
    if isinstance(entry, ServiceDefaults) and entry.upstream_config is None:  # dropped if empty
        zeros = (path for path in zeros if not path.startswith("UpstreamConfig"))
    lost = {path: zero for path in zeros for each, zero in ZEROS.items() if each.fullmatch(path)}
    for (path, given), (_, stored) in zip(_hostnames(written), _hostnames(entry), strict=True):
        if given != stored:
            lost[path] = given
    return cast("E", replace(cast("Any", entry), verbatim=lost or None))


def _hostnames(entry: object) -> Iterator[tuple[str, object]]:
    if isinstance(entry, HTTPRoute):
        yield "Hostnames", list(entry.hostnames)
    elif isinstance(entry, APIGateway):
        for at, listener in enumerate(entry.listeners):
            yield f"Listeners[{at}].Hostname", listener.hostname


def verbatim_of(entry: object) -> dict[str, Any]:
    """These values of ``entry``, which may be of any kind."""
    return getattr(entry, "verbatim", None) or {}


def without_verbatim[E](entry: E) -> E:
    """``entry``, which may be of any kind, without these values."""
    return cast("E", replace(cast("Any", entry), verbatim=None)) if verbatim_of(entry) else entry
