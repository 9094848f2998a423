"""Lets the routes of an API gateway match a query or a header as applications read it.

Envoy matches the first value of a parameter, undecoded. A Lua filter therefore notes the decoded
value and what is ambiguous in the request's metadata, on which routes can match. The request itself
is not changed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import unquote, unquote_plus

from lictor.connect.discovery.gateway_entries import NamedMatch, RuleMatch
from lictor.connect.intentions.overrides import METHOD_OVERRIDES
from lictor.connect.intentions.permissions import MAX_ITEMS
from lictor.connect.xds.resource import JSON
from lictor.connect.xds.resources.base import envoy_name, extension, regex, typed
from lictor.connect.xds.resources.normalization import MESSAGE, lua_literal
from lictor.connect.xds.resources.normalization_script import VALUES

NAME: Final = "lictor.readings"

_SCRIPT: Final = r"""
local function unescaped(text)
  local function byte(digits) return string.char(tonumber(digits, 16)) end
  return (text:gsub("%+", " "):gsub("%%(%x%x)", byte))
end

-- equal for the names that some framework takes for one
local function folded(name) return (trimmed(name:match("^%Z*")):lower():gsub("[. ]", "_")) end

local function read_query(query, names, notes)
  local known = {}
  for _, name in ipairs(names) do known[name] = folded(name) end

  local function note_lookalike(name)
    name = folded(name) .. "["  -- op[] and op[0] are values of op
    if name == "_method[" then notes["method override"] = true end
    for own, plain in pairs(known) do
      if name:sub(1, #plain + 1) == plain .. "[" then notes["other name query " .. own] = true end
    end
  end

  for pair in query:gmatch("[^&]+") do
    local name, raw = pair:match("^([^=]*)=?(.*)")
    name = unescaped(name)
    if known[name] then
      local key, value = "query " .. name, unescaped(raw)
      if notes[key] or raw:find(";") or value:find("%c") or not is_utf8(value) then
        notes["other value " .. key], value = true, ""
      end
      notes[key] = value
      notes["readings " .. key] = {value, is_utf8(raw) and raw or nil}
    else
      note_lookalike(name:match("^[^;]*"))
    end
    for hidden in pair:gmatch(";([^;=]+)") do note_lookalike(unescaped(hidden)) end
  end
end

local function read_headers(headers, names, notes)
  for name, value in pairs(headers) do
    local plain = hyphenated(name)
    if S.overrides[plain] then notes["method override"] = true end
    for _, own in ipairs(names) do
      local key = "header " .. own
      if own == name then
        local _, commas = value:gsub(",", "")
        if notes["readings " .. key] or commas >= S.max_items or not is_utf8(value) then
          notes["other value " .. key], value = true, ""
        end
        notes["readings " .. key] = {trimmed(value), unpack(readings(name, value))}
      elseif hyphenated(own) == plain then
        notes["other name " .. key] = true
      end
    end
  end
end

function envoy_on_request(handle)
  local ok, why = pcall(function()
    local headers, given, notes = handle:headers(), handle:filterContext(), {}
    read_query((headers:get(":path") or ""):match("%?(.*)") or "", given:get("query"), notes)
    read_headers(headers, given:get("headers"), notes)
    local metadata = handle:streamInfo():dynamicMetadata()
    for key, value in pairs(notes) do metadata:set(S.notes, key, value) end
    handle:clearRouteCache()
  end)
  if not ok then handle:respond({[":status"] = "500"}, why) end  -- Envoy would pass it on
end
"""
_SETTINGS: Final = lua_literal(
    {
        "notes": NAME,
        "max_items": MAX_ITEMS,
        "overrides": dict.fromkeys(sorted(METHOD_OVERRIDES), True),
    }
)

FILTER: Final = extension(
    NAME, MESSAGE, source_codes={NAME: {"inline_string": f"local S = {_SETTINGS}{VALUES}{_SCRIPT}"}}
)
"""Runs only for the virtual hosts that have :func:`reading`."""


def reading(matches: Sequence[RuleMatch]) -> JSON:
    """The ``typed_per_filter_config`` that reads what ``matches`` have conditions on."""
    if not any(each.query or each.headers or each.method for each in matches):
        return {}
    names = {
        "query": sorted({unquote_plus(one.name) for each in matches for one in each.query}),
        "headers": sorted({envoy_name(one.name) for each in matches for one in each.headers}),
    }
    return {NAME: typed("filters.http.lua.v3.LuaPerRoute", name=NAME, filter_context=names)}


def decoded_query(match: RuleMatch) -> list[JSON]:
    """Metadata matchers that all hold if the decoded query meets ``match``."""
    return [_noted(_query_key(each), _query_value(each)) for each in match.query]


def any_reading(match: RuleMatch) -> list[JSON]:
    """Metadata matchers that all hold if some reading of the query and headers meets ``match``."""
    values = [
        *((_query_key(each), _query_value(each)) for each in match.query),
        *((_header_key(each), _value(each)) for each in match.headers),
    ]
    return [_noted(f"readings {key}", {"list_match": {"one_of": value}}) for key, value in values]


def ambiguities(match: RuleMatch) -> Iterator[JSON]:
    """Metadata matchers of which one holds if applications disagree on what ``match`` looks at."""
    is_set = {"bool_match": True}
    if match.method:
        yield _noted("method override", is_set)
    for key_of, conditions in ((_query_key, match.query), (_header_key, match.headers)):
        for each in conditions:
            yield _noted(f"other name {key_of(each)}", is_set)
            if each.match != "present":
                yield _noted(f"other value {key_of(each)}", is_set)


def _query_key(condition: NamedMatch) -> str:
    return f"query {unquote_plus(condition.name)}"


def _header_key(condition: NamedMatch) -> str:
    return f"header {envoy_name(condition.name)}"


def _query_value(condition: NamedMatch) -> JSON:
    if condition.match != "exact":
        return _value(condition)
    # a rule may have its value with escapes, which is what Envoy's own matching needs
    texts = (unquote(condition.value), unquote_plus(condition.value))
    return {"or_match": {"value_matchers": [{"string_match": {"exact": each}} for each in texts]}}


def _value(condition: NamedMatch) -> JSON:
    kind, text = condition.match, condition.value
    if kind == "present":
        return {"present_match": True}
    return {"string_match": regex(text) if kind == "regex" else {kind: text}}


def _noted(key: str, value: JSON) -> JSON:
    return {"filter": NAME, "path": [{"key": key}], "value": value}
