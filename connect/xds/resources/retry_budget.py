"""The retry budgets of routes: :mod:`lictor.connect.proxy.policy.route_budget` as a Lua filter.

Envoy's own ``retry_budget`` limits only the retries in progress, even with a ``budget_interval``,
and it also refuses those that replace a failed connection. So a route with a budget leaves its
conditions on responses to an upstream filter of its cluster, which sees every attempt. To have a
response retried, the filter adds the header that every route retries on and then removes.

Only the clusters of upstreams with such a route have the filter.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from lictor.connect.discovery.traffic_entries import RouteDestination
from lictor.connect.proxy.policy.retries import (
    RATE_LIMITED,
    UNREACHED,
    Failure,
    RetryPolicy,
    retry_policy,
)
from lictor.connect.proxy.policy.route_budget import WINDOW
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import JSON

from .base import extension

SAFE_RETRIES: Final = (
    "connect-failure",
    "refused-stream",
    "reset-before-request",
    "retriable-headers",
)
"""Failures that the application cannot have noticed; they are always retried."""
NAME: Final = "lictor.retry_budget"
SCRIPT: Final = f"""
local NAME, WINDOW, RATE_LIMITED = "{NAME}", {WINDOW}e6, "{RATE_LIMITED}"
local MARK, MARK_VALUE = "{UNREACHED[0]}", "{UNREACHED[1]}"
local budgets = {{}}  -- of this worker thread; times are in microseconds

local function listed(list, value)
  return value ~= nil and list:find(" " .. value .. " ", 1, true) ~= nil
end

local function covers(route, headers)
  if headers:get(RATE_LIMITED) then return route:get("rate_limited") end
  if listed(route:get("statuses"), headers:get(":status")) then return true end
  local status = headers:get("grpc-status")
  return status ~= nil and listed(route:get("grpc_statuses"), status)
end

local function take_reserve(handle, route, key, now)
  if route:get("per_second") == 0 then return false end
  local interval = math.floor(1e6 / route:get("per_second"))
  local empty = now + interval * route:get("reserve")
  -- when the reserve is full again; a gauge is the only memory that the threads share
  local full_at = handle:stats():gauge("reserve_" .. key)
  if full_at:value() < now then full_at:set(now) end
  if full_at:value() > empty + 1e6 then full_at:set(empty) end  -- the clock or the limit changed
  if full_at:value() + interval > empty then return false end
  full_at:add(interval)
  return true
end

local function retries(handle, route, key, budget, headers)
  local notes = handle:streamInfo():dynamicMetadata()
  local done = (notes:get(NAME) or {{retries = 0}}).retries
  if done >= route:get("retries") then return false end
  if headers:get(MARK) ~= MARK_VALUE then  -- else the application was not reached: it is free
    if budget.earned >= 1 then
      budget.earned = budget.earned - 1
    elseif not take_reserve(handle, route, key, budget.stamp) then
      handle:stats():counter("overflow"):inc()
      return false
    end
  end
  notes:set(NAME, "retries", done + 1)
  return true
end

function envoy_on_response(handle)
  local route = handle:metadata()
  local key = route:get("key")
  if key == nil then return end
  local now, headers = handle:timestamp() * 1000, handle:headers()
  local budget = budgets[key] or {{earned = 0, stamp = now}}
  budgets[key] = budget
  budget.earned = budget.earned * math.exp(math.min(budget.stamp - now, 0) / WINDOW)
  budget.stamp = now
  if covers(route, headers) and retries(handle, route, key, budget, headers) then
    headers:remove(RATE_LIMITED)  -- with it, Envoy would not look for the mark
    headers:replace(MARK, MARK_VALUE)
  else  -- a request has one final response
    budget.earned = budget.earned + route:get("share")
  end
end
"""
FILTERS: Final = [
    extension(
        NAME,
        "filters.http.lua.v3.Lua",
        default_source_code={"inline_string": SCRIPT},
        stat_prefix="retry_budget",
        clear_route_cache=False,
    ),
    extension("envoy.filters.http.upstream_codec", "filters.http.upstream_codec.v3.UpstreamCodec"),
]


def destinations(upstream: Upstream) -> Iterator[RouteDestination]:
    """Those of the routes of the upstream's router."""
    nodes = upstream.chain.nodes.values() if upstream.chain else ()
    return filter(None, (route.definition.destination for node in nodes for route in node.routes))


def enabled(
    upstream: Upstream, routes: Iterable[RouteDestination], client: Client, notes: list[str]
) -> Upstream:
    """``upstream``, with the filter if one of ``routes`` needs it and ``client`` can run it."""
    budgeted = [each for each in routes if budgeted_policy(each)]
    if budgeted and client.has_lua_stats:
        return replace(upstream, has_retry_filter=True)
    if any(each.retry_budget for each in budgeted):
        notes.append(f"upstream {upstream.name}: RetryBudget needs Envoy 1.40")
    return upstream


def budgeted_policy(destination: RouteDestination) -> RetryPolicy | None:
    """The policy of ``destination``, if it retries responses within a budget."""
    policy = retry_policy(destination)
    if policy is None or policy.limits is None:
        return None
    return policy if policy.statuses or policy.grpc_statuses or policy.rate_limited else None


def delegated(route: JSON, upstream: Upstream, destination: RouteDestination) -> JSON:
    """``route``, with its conditions on responses left to the filter if they have a budget."""
    policy = budgeted_policy(destination) if upstream.has_retry_filter else None
    if policy is None or policy.limits is None:
        return route
    on_reset = ["reset"] if Failure.RESET in policy.failures else []
    own = {"retry_on": ",".join((*on_reset, *SAFE_RETRIES)), "retriable_status_codes": []}
    action = route["route"] | {"retry_policy": route["route"]["retry_policy"] | own}
    settings = {
        "upstream": upstream.name,
        "retries": policy.attempts - 1,
        "statuses": f" {' '.join(map(str, sorted(policy.statuses)))} ",
        "grpc_statuses": f" {' '.join(sorted(policy.grpc_statuses))} ",
        "rate_limited": policy.rate_limited,
        "share": policy.limits.share,
        "per_second": policy.limits.per_second,
        "reserve": policy.limits.reserve,
    }
    return _with_settings(route | {"route": action}, settings)


def with_keys(name: str, virtual_hosts: list[JSON]) -> list[JSON]:
    """The hosts of the RDS resource ``name``, with a key for each budget.

    Keys go by position, so that routes which come and go leave no gauges behind.
    """
    seen = Counter[str]()

    def keyed(route: JSON) -> JSON:
        if (settings := _metadata(route).get(NAME)) is None:
            return route
        seen[settings["upstream"]] += 1
        key = f"{crc32(name.encode()):08x}_{seen[settings['upstream']]}"
        return _with_settings(route, settings | {"key": key})

    return [host | {"routes": list(map(keyed, host["routes"]))} for host in virtual_hosts]


def _metadata(route: JSON) -> JSON:
    found: JSON = route.get("metadata", {}).get("filter_metadata", {})
    return found


def _with_settings(route: JSON, settings: JSON) -> JSON:
    return route | {"metadata": {"filter_metadata": _metadata(route) | {NAME: settings}}}
