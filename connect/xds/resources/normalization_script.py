"""The Lua source of the filters in :mod:`.normalization`, which defines the table ``S`` for it.

It mirrors ``paths``, ``overrides``, ``permissions`` and ``jwt_authn`` of
:mod:`lictor.connect.intentions`. Every pattern takes linear time.
"""

from __future__ import annotations

from typing import Final

_PATHS: Final = r"""
local function starts(text, prefix) return text:sub(1, #prefix) == prefix end

local function decoded(digits) return string.char(tonumber(digits, 16)) end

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
    local plain = decoded(digits)
    return plain:find("^[A-Za-z0-9%-._~!$&'()*+,=:@]") and plain or "%" .. digits:upper()
  end)
  return resolved(path)
end

-- the position of the first character that applications read differently, or nil
local function ambiguity(path)
  path = path:gsub("%%25", ";"):gsub("%%3B", ";")
  if not S.keep_slashes then path = path:gsub("%%2F", ";"):gsub("%%5C", ";") end
  return (path:find("[\\;]"))
end

local function has_dot_segment(path)
  path = path:lower():gsub("%%25", "%%"):gsub("%%2e", "."):gsub("%%3b", ";")
  path = path:gsub("%%2f", "/"):gsub("%%5c", "/"):gsub("\\", "/")
  return ("/" .. path .. "/"):find("/%.%.?[/;]")
end

local function has_dots(path)
  return (path:lower():gsub("%%2e", ".") .. "/"):find("/%.%.?/")
end

-- whether a route that replaces the prefix may keep the rest of the path as it was written
local function can_rewrite(path, prefix)
  return prefix ~= "" and starts(path:lower(), prefix:lower()) and not has_dots(path)
end

-- whether two paths select the same route among those with the beginnings `routed`
local function routed_alike(routed, one, other)
  one, other = one:lower() .. "/", other:lower() .. "/"
  for _, each in ipairs(routed) do
    if starts(one, each) ~= starts(other, each) then return false end
  end
  return true
end

-- whether some reading of the normalized path could select another route
local function routes_differently(routed, path)
  if routed and #routed == 1 then return false end
  if not path or has_dot_segment(path) then return true end
  local at = ambiguity(path)
  if not at then return false end
  if not routed then return true end
  local whole, certain = path:lower() .. "/", path:sub(1, at - 1):lower()
  -- parameters of the last segment are either kept or cut off
  if path:find("^;[^/\\%%]*$", at) then return not routed_alike(routed, path, certain) end
  for _, each in ipairs(routed) do
    if starts(each, certain) and not starts(whole, each) then return true end
  end
end

local function check_path(handle, headers, checks)
  local target = headers:get(":path") or "/"
  if target:find('[^!"$-~]') then return "the target must be visible ASCII without a fragment" end
  local path, query = target:match("^([^?]*)(.*)$")
  if S.raw_paths or not path:find("^/") then return end
  if not path:find("[^A-Za-z0-9_/-]") and not path:find("//", 1, true) then return end
  local normal = normalized(path)
  if checks.paths and (not normal or ambiguity(normal)) then return S.ambiguous_path end
  local routed = S.gateway and handle:virtualHost():metadata():get("paths")
  if S.gateway and routes_differently(routed, normal) then return S.ambiguous_path end
  local forwarded = normal or path
  if forwarded ~= path then
    headers:replace(":path", forwarded .. query)
    handle:clearRouteCache()
  end
  local route = handle:metadata()  -- selects the route
  local prefix = route:get("rewritten_prefix")
  local as_written = not checks.paths and (not prefix or can_rewrite(path, prefix))
  if S.gateway and as_written then  -- if it is the routed path however it is read
    as_written = routed and not has_dots(path) and routed_alike(routed, path, forwarded)
  end
  if forwarded ~= path and as_written then
    forwarded = path
    headers:replace(":path", target)
  end
  if prefix and prefix ~= "" then
    local rest = forwarded:sub(#prefix + 1)
    if rest:find("[.%%]") and has_dot_segment(route:get("last_segment") .. rest) then
      return S.bad_rewrite
    end
  end
end
"""

VALUES: Final = r"""
local UTF8 = {
  "[\194-\223]", "\224[\160-\191]", "[\225-\236\238\239][\128-\191]", "\237[\128-\159]",
  "\240[\144-\191][\128-\191]", "[\241-\243][\128-\191][\128-\191]", "\244[\128-\143][\128-\191]",
}

local function is_utf8(value)
  if not value:find("[\128-\255]") then return true end
  for _, start in ipairs(UTF8) do value = value:gsub(start .. "[\128-\191]", "x") end
  return not value:find("[\128-\255]")
end

local function trimmed(text)
  return text:find("[^ \t]") and text:match("[^ \t].*"):match(".*[^ \t]") or ""
end

local function hyphenated(name) return (name:gsub("_", "-")) end

local function readings(name, value)
  local found = {}
  for item in value:gmatch("[^,]+") do
    item = trimmed(item)
    if item ~= "" then
      found[#found + 1] = item
      if name == ":authority" then
        found[#found + 1] = item:lower()
        found[#found + 1] = item:lower():gsub(":%d*$", ""):gsub("%.$", "")
      end
    end
  end
  return found
end
"""
"""Functions for the names and values of headers."""

_HEADERS: Final = r"""
local function is_forged(name) return S.vouched[hyphenated(name)] and name ~= S.xfcc end

-- leaves something for RBAC to match on
local function note(handle, key, value)
  handle:streamInfo():dynamicMetadata():set(S.notes, key, value)
end

local function check_headers(handle, headers, checks)
  local values, unclear = {}, false
  for name, value in pairs(headers) do
    if (checks.headers[hyphenated(name)] or name) ~= name then return S.ambiguous_header end
    if checks.compared[name] then
      local _, commas = value:gsub(",", "")
      unclear = unclear or values[name] or commas >= S.max_items or not is_utf8(value)
        or name == ":authority" and value:find("[,@%%]")
      values[name] = value
    end
  end
  if unclear then return S.ambiguous_value end
  for name, sent in pairs(values) do
    local value = trimmed(sent)  -- HTTP/2 carries the spaces that an HTTP/1.1 application drops
    if value ~= sent then headers:replace(name, value) end
    local others = (name == ":authority" or value:find(",", 1, true)) and readings(name, value)
    if others and #others > 0 then note(handle, "readings " .. name, others) end
  end
end

local function header_tokens(headers, location)
  local values, prefix, spelling = {}, location.prefix, hyphenated(location.header)
  for name, value in pairs(headers) do
    if hyphenated(name) == spelling then values[#values + 1] = value end
  end
  local joined = table.concat(values, ",")
  local at = joined:lower():find(prefix:lower(), 1, true)
  if #values == 0 or not at then return {} end
  local token = trimmed(joined:sub(#prefix + 1))
  if token:find(",", 1, true) or not headers:get(location.header) then return {joined, token} end
  -- Envoy would look for the prefix anywhere, and skip what follows it up to the token
  if at > 1 or token:find("^[^%w_-]") then return {joined, token} end
  if not starts(joined, prefix) then headers:replace(location.header, prefix .. token) end
  return {token}
end

local function tokens_at(headers, location)
  if location.header then return header_tokens(headers, location) end
  local found = {}
  if location.query then
    for pair in ((headers:get(":path") or ""):match("%?(.*)") or ""):gmatch("[^&]+") do
      local name, value = pair:match("^([^=]*)=?(.*)")
      if name:gsub("%%(%x%x)", decoded) == location.query then
        found[#found + 1] = value:gsub("%%(%x%x)", decoded)
      end
    end
    return found
  end
  for header, cookies in pairs(headers) do
    for pair in (header == "cookie" and cookies or ""):gmatch("[^;]+") do
      local name, value = pair:match("^([^=]*)=?(.*)")
      if trimmed(name) == location.cookie then found[#found + 1] = trimmed(value):gsub('"', "") end
    end
  end
  return found
end

local function check_tokens(handle, headers)
  local first = {}
  for _, location in ipairs(S.locations) do
    local found, provider = tokens_at(headers, location), location.provider
    local token = found[1] ~= "" and found[1]
    first[provider] = first[provider] or token
    if #found > 1 or token and token ~= first[provider] then
      note(handle, "several tokens " .. provider, true)
    end
  end
end
"""

_REQUEST: Final = r"""
local function remove(fields, is_unwanted)
  local names = {}
  for name in pairs(fields) do
    if is_unwanted(name) then names[#names + 1] = name end
  end
  for _, name in ipairs(names) do fields:remove(name) end
end

-- S.overrides go from every request; others by the caller's permissions or the host's routes
local function remove_overrides(handle, headers, checks)
  local own = checks.overrides or S.gateway and handle:virtualHost():metadata():get("overrides")
  if not own and not S.overrides then return end
  remove(headers, function(name)
    name = name:gsub("%W", "-")
    if checks.headers and checks.headers[name] then return false end
    return own and own[name] or S.overrides and S.overrides[name]
  end)
end

local function refusal(handle, checks)
  local headers = handle:headers()
  if (headers:get(":method") or ""):find("%l") then return "the method must be in upper case" end
  if S.gateway and (headers:get(":authority") or ""):find("[,@%%]") then
    return "the host is ambiguous"
  end
  local why = check_path(handle, headers, checks)
  if why then return why end
  remove_overrides(handle, headers, checks)
  if not S.vouched then return end
  remove(headers, is_forged)
  if S.locations then check_tokens(handle, headers) end
  return checks.headers and check_headers(handle, headers, checks)
end

local function checks_for(handle)
  if not S.sources then return {paths = S.gateway and handle:filterContext():get("paths")} end
  local peer = handle:streamInfo():downstreamSslConnection():uriSanPeerCertificate()[1] or ""
  return S.sources[peer:match("/svc/([^/]+)$") or ""] or S.others
end

function envoy_on_request(handle)
  local checks
  local ok, why = pcall(function()
    checks = checks_for(handle)
    return refusal(handle, checks)
  end)
  if why then
    handle:respond({[":status"] = ok and "400" or "500", ["content-type"] = "text/plain"}, why)
    return
  end
  local trailers = S.not_trailers and handle:trailers()  -- the request streams on meanwhile
  if trailers then
    remove(trailers, function(name)
      name = hyphenated(name)
      return S.not_trailers[name] or checks.headers and checks.headers[name]
    end)
  end
end
"""

ROUTING: Final = _PATHS + _REQUEST
"""For a listener that only routes."""
INBOUND: Final = _PATHS + VALUES + _HEADERS + _REQUEST
