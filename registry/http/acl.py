"""Compatibility import path for :mod:`lictor.registry.http.api.acl`."""

from .api.acl import auth_methods as acl_methods
from .api.acl import legacy as acl_old
from .api.acl import policies as acl_policies
from .api.acl import templated as acl_templated
from .api.acl import tokens as acl_tokens
from .api.acl.routes import route

__all__ = ["acl_methods", "acl_old", "acl_policies", "acl_templated", "acl_tokens", "route"]
