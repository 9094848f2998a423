"""Keeps the clients of an API gateway from forging the headers that proxies vouch for.

Envoy finds the client's address and scheme by the number of trusted hops. A Lua filter then removes
what is not trusted, before routes match on it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from lictor.connect.discovery.gateway_entries import TrustedProxies
from lictor.connect.intentions.overrides import PATH_OVERRIDES
from lictor.connect.xds.resource import EXTENSION, JSON, Definition
from lictor.connect.xds.resources.base import extension
from lictor.connect.xds.resources.normalization import MESSAGE, lua_literal

FOR: Final = "x-forwarded-for"
PROTO: Final = "x-forwarded-proto"
SIBLINGS: Final = (
    "forwarded", "forwarded-for", "x-forwarded", "x-original-forwarded-for", "x-real-ip",
    "x-client-ip", "x-cluster-client-ip", "client-ip", "true-client-ip", "cf-connecting-ip",
    "fastly-client-ip", "x-original-host", "x-host", "x-url-scheme",
    "front-end-https", "x-scheme", "x-real-scheme", "x-arr-ssl", "cf-visitor", "fastly-ssl",
    "cloudfront-forwarded-proto", "wl-proxy-ssl", "x-original-proto", "x-original-for",
    "cf-connecting-ipv6", "cf-pseudo-ipv4", "cloudfront-viewer-address", "fly-client-ip",
    "x-azure-clientip", "x-appengine-remote-addr", "x-appengine-user-ip", "proxy-client-ip",
    "wl-proxy-client-ip", "x-originating-ip", "x-remote-ip", "x-remote-addr",
)  # fmt: skip
"""Besides ``x-forwarded-*``: where frameworks look for a client's address, host or scheme."""
CLIENT_KEY: Final[JSON] = {"key": "lictor.forwarded", "path": [{"key": "client"}]}
"""The metadata with what counts as one client: an IPv4 address, or an IPv6 /64."""

_SCRIPT: Final = r"""
local function items(value)
  local found = {}
  for item in (value or ""):gmatch("[^, \t]+") do found[#found + 1] = item end
  return found
end

local function set(headers, name, value)
  if headers:get(name) ~= value then headers:replace(name, value) end
end

local function remove_forged(fields, kept)
  local forged = {}
  for name in pairs(fields) do
    local plain = name:gsub("_", "-")
    local is_listed = S.dropped[plain] or S.dropped[name:gsub("%W", "-")]
    if not kept[name] and (is_listed or name:find("^x%Wforwarded%W")) then
      forged[#forged + 1] = name
    end
  end
  for _, name in ipairs(forged) do fields:remove(name) end
end

local function groups(text)
  local found = {}
  for group in text:gmatch("%x+") do found[#found + 1] = tonumber(group, 16) end
  return found
end

-- of an address with a port; nil for anything else
local function client_of(address)
  local ipv4 = address:match("^([%d.]+):%d+$") or address:match("^%[::ffff:([%d.]+)%]:%d+$")
  local ipv6 = address:match("^%[([%x:.]+)%]:%d+$")
  if ipv4 or not ipv6 then return ipv4 end
  -- each of these stands for an IPv4 address, the last one through NAT64
  if ipv6:find("^::") or ipv6:find("^64:ff9b:") then return ipv6 end
  local before, after = ipv6:match("^(.-)::(.*)$")
  local all, last = groups(before or ipv6), groups(after or "")
  for at = #all + 1, 4 do all[at] = last[at - 8 + #last] or 0 end
  return table.concat(all, ":", 1, 4)
end

function envoy_on_request(handle)
  local headers = handle:headers()
  remove_forged(headers, S.kept)

  -- Envoy has appended the peer, which is the client if the trusted hops have named none
  local hops = items(headers:get("x-forwarded-for"))
  local first = #hops - tonumber(S.hops)
  local client = hops[first]
  if not client or not client:find("^[%x.:%[%]]+$") then first = math.max(#hops, 1) end
  set(headers, "x-forwarded-for", table.concat(hops, ",", first))

  -- Envoy has parsed that hop, unless it has a port
  local info = handle:streamInfo()
  client = client_of((hops[first] or ""):lower()) or client_of(info:downstreamRemoteAddress())
  info:dynamicMetadata():set(S.notes, "client", client or "")

  -- of the proxy that named the client; the list is shorter if some proxies did not append to it
  local schemes = items(headers:get("x-forwarded-proto"))
  local proxies = math.max(#hops - first, 1)
  local scheme = (schemes[math.max(#schemes - proxies + 1, 1)] or ""):lower()
  if scheme ~= "http" and scheme ~= "https" then
    scheme = info:downstreamSslConnection() and "https" or "http"
  end
  set(headers, "x-forwarded-proto", scheme)

  local trailers = handle:trailers()  -- the request streams on meanwhile
  if trailers then remove_forged(trailers, {}) end
end
"""


@dataclass(frozen=True, slots=True)
class Peers:
    """Those that connect to a listener and are trusted alike. They share a filter chain."""

    hops: int = 0
    headers: tuple[str, ...] = ()
    cidrs: tuple[str, ...] = ()
    """Empty for all that no other chain matches."""

    def filter_name(self, chain: str) -> str:
        """The name of their filter in the filter chain ``chain``."""
        return f"lictor.forwarded.{chain}" if self.hops else "lictor.forwarded"

    def filter(self, chain: str, payload_headers: Iterable[str]) -> Definition:
        """Their ECDS filter. It also drops ``payload_headers``, which carry verified tokens."""
        vouched = {each.lower().replace("_", "-") for each in payload_headers}
        kept = {FOR, PROTO, *(each.lower() for each in self.headers)}
        values = {
            "hops": self.hops,
            "notes": CLIENT_KEY["key"],
            "dropped": dict.fromkeys(sorted({*SIBLINGS, *PATH_OVERRIDES, *vouched}), True),
            "kept": {each: True for each in sorted(kept) if each.replace("_", "-") not in vouched},
        }
        source = {"inline_string": f"local S = {lua_literal(values)}\n{_SCRIPT}"}
        config = extension(self.filter_name(chain), MESSAGE, default_source_code=source)
        return Definition(EXTENSION, config)

    def matched(self, chain: JSON) -> JSON:
        """``chain``, only for their connections."""
        if not self.cidrs:
            return chain
        networks = dict.fromkeys(map(ipaddress.ip_network, self.cidrs))
        ranges = [
            {"address_prefix": str(each.network_address), "prefix_len": each.prefixlen}
            for each in networks
        ]
        match = chain.get("filter_chain_match", {}) | {"source_prefix_ranges": ranges}
        return chain | {"filter_chain_match": match}


def peers_of(proxies: TrustedProxies | None) -> list[Peers]:
    """The groups of peers that a listener tells apart."""
    if proxies is None:
        return [Peers()]
    hops = proxies.hops or 1
    everywhere = [each for each in proxies.cidrs if not ipaddress.ip_network(each).prefixlen]
    # Envoy takes a chain without ranges as one for 0.0.0.0/0 and ::/0, and refuses an overlap
    halves = [str(half) for each in everywhere for half in ipaddress.ip_network(each).subnets()]
    cidrs = (*(each for each in proxies.cidrs if each not in everywhere), *halves)
    return [Peers(hops, proxies.headers, cidrs), *([Peers()] if cidrs else [])]
