"""``lictor acl``: one module for each kind of ACL object.

API responses stay plain dicts, so an update sends back fields that this version does not know.
"""

from __future__ import annotations

from . import auth_methods, binding_rules, explain, policies, roles, setup, templated, tokens
from .group import acl

__all__ = [
    "acl",
    "auth_methods",
    "binding_rules",
    "explain",
    "policies",
    "roles",
    "setup",
    "templated",
    "tokens",
]
