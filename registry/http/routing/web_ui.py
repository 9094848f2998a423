"""Serves the web UI: the operator's files from ``ui_config.dir``, or else the built-in one."""

from __future__ import annotations

import mimetypes
from collections.abc import Mapping

from lictor.registry.ui import bundle

from .interfaces import HTTPConfig
from .outcomes import Reply


def root_of(content_path: str) -> str:
    """The UI's path prefix, with a slash at both ends."""
    inner = content_path.strip("/")
    return f"/{inner}/" if inner else "/"


def has_prefix(config: HTTPConfig) -> bool:
    """Whether the UI's own path starts with ``http_config.path_prefix``."""
    return root_of(config.ui_path).startswith(f"{config.path_prefix}/")


def page(path: str, raw_path: str, config: HTTPConfig) -> Reply | None:
    """The UI's response for the decoded ``path``; ``None`` if there is nothing at that path."""
    root = root_of(config.ui_path)
    if not path.startswith(root):
        return None
    name = path.removeprefix(root)
    if config.ui_files:
        return _custom(name, config.ui_files)
    settings = bundle.Settings(
        root=root,
        api=f"{config.path_prefix}/v1/" if has_prefix(config) else "/v1/",
        datacenter=config.datacenter,
        domain=config.domain.strip("."),
        acl_enabled=config.acl_enabled,
        dashboard=config.ui_dashboard,
    )
    found = bundle.find(name, settings, raw_path.count("/") - root.count("/"))
    return None if found is None else Reply(200, *found)


def _custom(name: str, files: Mapping[str, bytes]) -> Reply | None:
    """The operator's file. Any other path gets the index page, which routes in the browser."""
    if name not in files:
        name = bundle.INDEX
    if name not in files:
        return None
    kind = mimetypes.guess_type(name)[0] or "application/octet-stream"
    return Reply(200, files[name], f"{kind}; charset=utf-8" if kind.startswith("text/") else kind)
