"""Path normalization and request validation, as a Lua filter that runs before RBAC and routing.

Envoy's own ``normalize_path`` decodes and escapes other characters than the built-in proxy does, so
one intention would give two verdicts. This is :func:`lictor.connect.intentions.paths.read` in Lua.
Routes match the normalized path; it is also forwarded if the caller's permissions match on paths.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.intentions.permissions import (
    AMBIGUOUS,
    AMBIGUOUS_FIELD,
    fields_of,
    match_on_path,
)
from lictor.connect.proxycfg.snapshot import Rule
from lictor.connect.xds.resource import JSON

from .base import extension, typed
from .identities import segment
from .rbac import Decisions

MESSAGE: Final = "filters.http.lua.v3.Lua"
OUTBOUND: Final = "lictor.normalization"
XFCC: Final = "x-forwarded-client-cert"

_SCRIPT: Final = r"""
local function resolved(path)
  local kept, last = {}, ""
  for part in path:gmatch("/([^/]*)") do
    if part == ".." then
      kept[#kept] = nil
    elseif part ~= "" and part ~= "." then
      kept[#kept + 1] = part
    end
    last = part
  end
  local directory = #kept > 0 and (last == "" or last == "." or last == "..")
  return "/" .. table.concat(kept, "/") .. (directory and "/" or "")
end

-- nil if the path has an invalid escape
local function normalized(path)
  if path:gsub("%%%x%x", ""):find("%", 1, true) then return nil end
  if path:find("%%[01]%x") or path:find("%%7[fF]") then return nil end
  path = path:gsub('["<>%[%]^`{|}]', function(raw) return ("%%%X"):format(raw:byte()) end)
  path = path:gsub("%%(%x%x)", function(digits)
    local plain = string.char(tonumber(digits, 16))
    return plain:find("^[A-Za-z0-9%-._~!$&'()*+,=:@]") and plain or "%" .. digits:upper()
  end)
  return resolved(path)
end

local function is_ambiguous(path)
  return path:find("[\\;]") or path:find("%%25") or path:find("%%3B")
    or not S.keep_slashes and (path:find("%%2F") or path:find("%%5C"))
end

-- whether a route that replaces the prefix may keep the rest of the path as it was written
local function can_rewrite(path, prefix)
  local dots = (path:lower():gsub("%%2e", ".") .. "/"):find("/%.%.?/")
  return prefix ~= "" and path:sub(1, #prefix):lower() == prefix:lower() and not dots
end

local function check_path(handle, headers, checks)
  local target = headers:get(":path") or "/"
  if target:find('[^!"$-~]') then return "the target must be visible ASCII without a fragment" end
  local path, query = target:match("^([^?]*)(.*)$")
  if S.raw_paths or not path:find("^/") then return end
  if not path:find("[^A-Za-z0-9_/-]") and not path:find("//", 1, true) then return end
  local normal = normalized(path)
  if checks.paths and (not normal or is_ambiguous(normal)) then return S.ambiguous_path end
  if not normal or normal == path then return end
  headers:replace(":path", normal .. query)
  handle:clearRouteCache()
  local prefix = handle:metadata():get("rewritten_prefix")  -- selects the route
  if not checks.paths and (not prefix or can_rewrite(path, prefix)) then
    headers:replace(":path", target)
  end
end

local function check_headers(headers, checks)
  local forged = {}
  for name in pairs(headers) do
    local hyphenated = name:gsub("_", "-")
    if S.vouched[hyphenated] and name ~= S.xfcc then
      forged[#forged + 1] = name
    elseif checks.headers and (checks.headers[hyphenated] or name) ~= name then
      return S.ambiguous_header
    end
  end
  for _, name in ipairs(forged) do headers:remove(name) end
end

local function refusal(handle)
  local headers = handle:headers()
  local checks = {paths = not S.sources and handle:filterContext():get("paths")}
  if S.sources then
    local tls = handle:streamInfo():downstreamSslConnection()
    local peer = tls:uriSanPeerCertificate()[1] or ""
    checks = S.sources[peer:match("/svc/([^/]+)$") or ""] or S.others
  end
  return check_path(handle, headers, checks) or S.vouched and check_headers(headers, checks)
end

function envoy_on_request(handle)
  local ok, why = pcall(refusal, handle)
  if why then
    handle:respond({[":status"] = ok and "400" or "500", ["content-type"] = "text/plain"}, why)
  end
end
"""


def outbound_filter() -> JSON:
    """The filter of a listener that only routes."""
    return _filter(OUTBOUND, {"ambiguous_path": AMBIGUOUS})


def strict_paths() -> JSON:
    """The ``typed_per_filter_config`` that makes it treat paths as if a permission matched them."""
    return {OUTBOUND: typed("filters.http.lua.v3.LuaPerRoute", filter_context={"paths": True})}


def inbound_filter(name: str, decisions: Decisions, settings: RequestNormalization) -> JSON:
    """The filter of a mesh listener.

    It also refuses what is ambiguous to the caller's permissions, and drops the caller's own
    versions of the headers that the proxy vouches for.
    """
    vouched = [XFCC, *(one.forwarding.header_name for one in decisions.providers if one.forwarding)]
    values: JSON = {
        "raw_paths": settings.insecure_disable_path_normalization,
        "keep_slashes": settings.path_with_escaped_slashes_action == "KEEP_UNCHANGED",
        "vouched": {each.lower().replace("_", "-"): True for each in vouched},
        "xfcc": XFCC,
        "ambiguous_path": AMBIGUOUS,
        "ambiguous_header": AMBIGUOUS_FIELD,
    }
    if decisions.permissions:
        values["sources"] = {segment(one): _checks(rule) for one, rule in decisions.named.items()}
        values["others"] = _checks(decisions.others)
    return _filter(name, values)


def rewriting(prefix: str) -> JSON:
    """The ``metadata`` of a route that replaces ``prefix``; empty if it replaces the whole path."""
    return {"filter_metadata": {"envoy.filters.http.lua": {"rewritten_prefix": prefix}}}


def _checks(rule: Rule) -> JSON:
    permissions = rule.permissions or ()
    return {"paths": match_on_path(permissions), "headers": fields_of(permissions) or False}


def _filter(name: str, values: JSON) -> JSON:
    source = {"inline_string": f"local S = {lua_literal(values)}\n{_SCRIPT}"}
    return extension(name, MESSAGE, default_source_code=source, clear_route_cache=False)


def lua_literal(value: object) -> str:
    """A Lua literal for a table, a boolean or a string."""
    if isinstance(value, Mapping):
        items = (f"[{lua_literal(key)}] = {lua_literal(each)}" for key, each in value.items())
        return f"{{{', '.join(items)}}}"
    if isinstance(value, bool):
        return str(value).lower()
    codes = str(value).encode()
    plain = (chr(b) if 32 <= b < 127 and b not in b'"\\' else f"\\{b:03d}" for b in codes)
    return f'"{"".join(plain)}"'
