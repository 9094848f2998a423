"""The attributes of the cookie that a hash policy generates, on both data planes. Pure."""

from __future__ import annotations

from lictor.connect.discovery.route_rules import COOKIE_PATH, TOKEN
from lictor.connect.discovery.traffic_entries import HashPolicy
from lictor.registry.compat import durations


def cookie_attributes(policy: HashPolicy) -> str:
    """The attributes of the cookie that ``policy`` generates; empty if it generates none."""
    cookie = policy.cookie_config
    if cookie is None or not (cookie.session or cookie.ttl):
        return ""
    if not TOKEN.fullmatch(policy.field_value) or not COOKIE_PATH.fullmatch(cookie.path):
        return ""  # stored by an earlier release, which did not check them
    age = f"Max-Age={max(int(durations.parse(cookie.ttl)), 1)}; " if cookie.ttl else ""
    return age + (f"Path={cookie.path}; " if cookie.path else "") + "HttpOnly"
