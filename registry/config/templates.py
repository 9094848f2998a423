"""go-sockaddr address templates, over the interfaces that the caller lists.

``{{ GetPrivateIP }}``, or a pipeline such as ``{{ GetAllInterfaces | attr "address" }}``.
Source: the results of each function and their order, as observed on Consul 1.8.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from lictor.registry.errors import RegistryError


class InterfaceAddress(NamedTuple):
    """An address of a network interface."""

    interface: str
    address: str
    size: int = 32
    """The prefix length of its network."""
    flags: frozenset[str] = frozenset({"up"})
    """Of the interface: ``up``, ``broadcast``, ``loopback``, ``multicast``, ``point-to-point``."""
    is_default: bool = False
    """Whether the interface has the default route."""

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        """The parsed address."""
        return ipaddress.ip_address(self.address)

    @property
    def is_forwardable(self) -> bool:
        """Whether packets from it may leave the link."""
        ip = self.ip
        return not (ip.is_loopback or ip.is_link_local or ip.is_unspecified or ip.is_multicast)


Interfaces = Callable[[], Sequence[InterfaceAddress]]


class InvalidAddress(RegistryError):
    """An address is unusable. The message does not name the setting."""


RFCS: Final = {
    number: tuple(ipaddress.ip_network(block) for block in blocks.split())
    for number, blocks in {
        "1918": "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16",
        "3927": "169.254.0.0/16",
        "4193": "fc00::/7",
        "4291": "::/128 ::1/128 fe80::/10 ff00::/8",
        "6598": "100.64.0.0/10",
        "6890": "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 "
        "192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 "
        "203.0.113.0/24 240.0.0.0/4 ::/128 ::1/128 64:ff9b::/96 ::ffff:0:0/96 100::/64 2001::/16 "
        "2002::/16 fc00::/7 fe80::/10",
    }.items()
}
"""Reserved networks by RFC. go-sockaddr counts all of 2001::/16 as RFC 6890."""

_TEMPLATE: Final = re.compile(r"{{-?(?P<pipe>(?:\"(?:\\.|[^\"\\])*\"|`[^`]*`|[^}\"`])*?)-?}}")
_WORD: Final = re.compile(r"\s*(?:\"(?P<quoted>(?:\\.|[^\"\\])*)\"|`(?P<raw>[^`]*)`|(?P<bare>\S+))")
_BARS: Final = re.compile(r"((?:\"(?:\\.|[^\"\\])*\"|`[^`]*`|[^|\"`])+)")


_SAMPLE: Final = InterfaceAddress("eth0", "10.0.0.1")


def fill(text: str, interfaces: Interfaces) -> str:
    """Expands the templates in ``text``.

    Raises:
        InvalidAddress: a template cannot be expanded.
    """
    return _substitute(text, lambda match: _run(match["pipe"], interfaces))


def fill_for_other_host(text: str, *, is_ipv6: bool) -> str:
    """Checks the templates in ``text``, and replaces each with an address that stands for it.

    Equal templates get equal addresses. Raises InvalidAddress.
    """

    def one(match: re.Match[str]) -> str:
        _run(match["pipe"], lambda: [_SAMPLE], keeps_all=True)
        is_bracketed = text.endswith("[", 0, match.start())
        return stand_in_address(match["pipe"].strip(), is_ipv6=is_ipv6 or is_bracketed)

    return _substitute(text, one)


def stand_in_address(source: str, *, is_ipv6: bool) -> str:
    """An address that stands for what ``source`` gives on another host. Source: RFC 2544, 4193."""
    first = ipaddress.ip_address("fd00::" if is_ipv6 else "198.18.0.0")
    return str(first + crc32(source.encode(errors="replace")) % 2**17)


def _substitute(text: str, result_of: Callable[[re.Match[str]], str]) -> str:
    def one(match: re.Match[str]) -> str:
        try:
            return result_of(match)
        except (LookupError, ValueError, TypeError, re.error) as error:
            has_reason = isinstance(error, LookupError | ValueError)
            reason = str(error.args[0]) if has_reason else "wrong arguments"
            raise InvalidAddress(f'in the template "{text}": {reason}') from error

    filled = _TEMPLATE.sub(one, text)
    if "{{" in filled:
        raise InvalidAddress(f'in the template "{text}": the closing braces are missing')
    return filled


def _run(pipe: str, interfaces: Interfaces, *, keeps_all: bool = False) -> str:
    """With ``keeps_all``, each step gets all interfaces, so that its arguments are checked."""
    source, *steps = [_words(part) for part in _BARS.findall(pipe)] or [[""]]
    name, *arguments = source or [""]
    if name in _PLAIN:
        found: _Value = _PLAIN[name](interfaces(), *arguments)
    elif name in _SOURCES:
        found = _SOURCES[name](interfaces(), *arguments)
    else:
        raise _undefined(name)
    for step in steps:
        name, *arguments = step or [""]
        if name not in _STEPS:
            raise _undefined(name)
        if isinstance(found, str):
            raise ValueError(f"{name} takes no text")  # noqa: TRY004
        found = _STEPS[name](list(interfaces()) if keeps_all else found, *arguments)
    if not isinstance(found, str):
        raise ValueError('end it with attr "address"')  # noqa: TRY004
    return found


def _undefined(name: str) -> LookupError:
    return LookupError(f'there is no function "{name}"')


def _words(part: str) -> list[str]:
    words = []
    for match in _WORD.finditer(part):
        if match["quoted"] is not None:
            words.append(re.sub(r"\\(.)", r"\1", match["quoted"]))
        else:
            words.append(match["raw"] if match["raw"] is not None else match["bare"])
    return words


# -- functions ------------------------------------------------------------------------------------

_Addresses = list[InterfaceAddress]
_Value = str | _Addresses


def _private(found: Iterable[InterfaceAddress]) -> _Addresses:
    return [one for one in found if one.is_forwardable and _is_of("6890", one)]


def _public(found: Iterable[InterfaceAddress]) -> _Addresses:
    return [one for one in found if one.is_forwardable and not _is_of("6890", one)]


def _is_of(rfc: str, one: InterfaceAddress) -> bool:
    return any(one.ip in block for block in RFCS[rfc] if block.version == one.ip.version)


def _default(found: Sequence[InterfaceAddress]) -> _Addresses:
    return [one for one in found if one.is_default]


def _named(found: Iterable[InterfaceAddress], name: str) -> _Addresses:
    return _sort([one for one in found if re.search(name, one.interface)], "type,size")


def _include(found: _Addresses, what: str, expected: str) -> _Addresses:
    return [one for one in found if _matches(one, what, expected)]


def _exclude(found: _Addresses, what: str, expected: str) -> _Addresses:
    return [one for one in found if not _matches(one, what, expected)]


def _matches(one: InterfaceAddress, what: str, expected: str) -> bool:
    match what:
        case "address":
            return re.search(expected, one.address) is not None
        case "name":
            return re.search(expected, one.interface) is not None
        case "network":
            networks = [ipaddress.ip_network(text, strict=False) for text in expected.split("|")]
            return any(one.ip in network for network in networks)
        case "rfc" | "rfcs":
            return any(_is_of(number, one) for number in expected.split("|"))
        case "size":
            return one.size == int(expected.removeprefix("/"))
        case "type":
            return expected.lower() in {"ip", f"ipv{one.ip.version}"}
        case "flag" | "flags":
            flags = one.flags | ({"forwardable"} if one.is_forwardable else set())
            return not flags.isdisjoint(expected.lower().split("|"))
        case _:
            raise ValueError(f'there is no selector "{what}"')


_SORT_KEYS: Final[dict[str, Callable[[InterfaceAddress], int | str]]] = {
    "address": lambda one: int(one.ip),
    "default": lambda one: not one.is_default,
    "name": lambda one: one.interface,
    "private": lambda one: not _is_of("6890", one),
    "size": lambda one: one.size - one.ip.max_prefixlen,  # the largest network first
    "type": lambda one: one.ip.version,
}


def _sort(found: _Addresses, by: str) -> _Addresses:
    for key in reversed(by.split(",")):  # the first key is the most significant
        sort_key = _SORT_KEYS.get(key.strip().removeprefix("-").removeprefix("+"))
        if sort_key is None:
            raise ValueError(f'there is no sort key "{key}"')
        found = sorted(found, key=sort_key, reverse=key.strip().startswith("-"))
    return found


def _unique(found: _Addresses, by: str) -> _Addresses:
    return list({_attribute(one, by): one for one in reversed(found)}.values())[::-1]


def _offset(found: _Addresses, number: str) -> _Addresses:
    return found[int(number) :]


def _limit(found: _Addresses, number: str) -> _Addresses:
    return found[: int(number)]


def _join(found: _Addresses, name: str, separator: str) -> str:
    return separator.join(_attribute(one, name) for one in found)


def _attr(found: _Addresses, name: str) -> str:
    return _attribute(found[0], name) if found else ""


def _attribute(one: InterfaceAddress, name: str) -> str:
    match name:
        case "address":
            return one.address
        case "name":
            return one.interface
        case "size":
            return str(2 ** (one.ip.max_prefixlen - one.size))
        case "type":
            return f"IPv{one.ip.version}"
        case _:
            raise ValueError(f'there is no attribute "{name}"')


def _one_of(found: _Addresses, name: str) -> str:
    """Without a forwardable address, falls back to loopback, where Consul returns nothing."""
    named = _named(found, name)
    return _first([one for one in named if one.is_forwardable] or named)


def _first(found: _Addresses) -> str:
    return _attr(found, "address")


def _all(found: _Addresses) -> str:
    return _join(found, "address", " ")


_PLAIN: Final[dict[str, Callable[..., str]]] = {
    "GetPrivateIP": lambda found: _first(_sort(_private(found), "default,type,size")),
    "GetPrivateIPs": lambda found: _all(_sort(_private(found), "type,size")),
    "GetPublicIP": lambda found: _first(_sort(_public(found), "default,type,size")),
    "GetPublicIPs": lambda found: _all(_sort(_public(found), "type,size")),
    "GetInterfaceIP": _one_of,
    "GetInterfaceIPs": lambda found, name: _all(_named(found, name)),
}
"""Functions that return addresses directly."""

_SOURCES: Final[dict[str, Callable[..., _Addresses]]] = {
    "GetAllInterfaces": list,
    "GetDefaultInterfaces": _default,
    "GetPrivateInterfaces": lambda found: _sort(_private(found), "default,type,size"),
    "GetPublicInterfaces": lambda found: _sort(_public(found), "default,type,size"),
}
"""Functions that start a pipeline."""

_STEPS: Final[dict[str, Callable[..., _Value]]] = {
    "include": _include, "exclude": _exclude, "sort": _sort, "unique": _unique, "limit": _limit,
    "offset": _offset, "join": _join, "attr": _attr,
}  # fmt: skip
