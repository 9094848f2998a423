"""The built-in web UI, prepared for serving: the index page and the assets that it links.

Assets are served below a directory that is named after their content, so a browser caches them for
good and never mixes the modules of two versions. The page links them by relative addresses, so it
works below whatever path a reverse proxy gives it.
"""

from __future__ import annotations

import hashlib
import html
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import PurePosixPath
from string import Template
from typing import Final, NamedTuple

import msgspec

INDEX: Final = "index.html"
ASSETS: Final = "assets."
"""The start of the assets' directory. No datacenter has a dot in its name."""

MAX_DEPTH: Final = 64
"""Folders below the root up to which links are relative. The UI's own addresses have fewer."""

CONTENT_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}

POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
"""Nothing inline, nothing from elsewhere, no framing, and no string is ever parsed as HTML."""

HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
IMMUTABLE: Final = HEADERS | {"Cache-Control": "max-age=31536000, immutable"}


class Settings(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """What the UI must know about its agent before its first request. It needs no token."""

    root: str
    """The UI's path prefix, with a slash at both ends."""
    api: str
    """The API's path prefix, likewise. A reverse proxy may put its own before both."""
    datacenter: str
    domain: str
    acl_enabled: bool
    dashboard: str
    """The URL template of a service's dashboard; empty for none."""


class File(NamedTuple):
    """The content of a response."""

    body: bytes
    content_type: str
    headers: Mapping[str, str]


def find(name: str, settings: Settings, depth: int) -> File | None:
    """The file for ``name``, a path below the root; ``None`` for a missing asset.

    Every other path gets the index page, which routes in the browser. ``depth`` is the number of
    folders between the root and the page, as the browser counts them.
    """
    if not name.startswith(ASSETS):
        root = "../" * depth if depth <= MAX_DEPTH else settings.root
        return File(_index(settings, root), CONTENT_TYPES[".html"], HEADERS)
    directory, _, asset = name.partition("/")
    if asset == INDEX or asset not in _files():
        return None
    # Behind a load balancer, the page may have come from an agent of another version.
    headers = IMMUTABLE if directory == _directory() else HEADERS
    return File(_files()[asset], CONTENT_TYPES[PurePosixPath(asset).suffix], headers)


@lru_cache(maxsize=MAX_DEPTH)
def _index(settings: Settings, root: str) -> bytes:
    assets = html.escape(root + _directory())
    links = [
        f'<link rel="{relation}" href="{assets}/{name}">'
        for suffix, relation in ((".css", "stylesheet"), (".js", "modulepreload"))
        for name in _files()
        if name.endswith(suffix)
    ]
    page = Template(_files()[INDEX].decode()).substitute(
        assets=assets,
        links="\n".join(links),
        settings=html.escape(msgspec.json.encode(settings).decode()),
    )
    return page.encode()


@cache
def _directory() -> str:
    digest = hashlib.sha256(msgspec.msgpack.encode(_files()))
    return ASSETS + digest.hexdigest()[:12]


@cache
def _files() -> dict[str, bytes]:
    """The package's files by name, read on the first request, like a module on its import."""
    return dict(sorted(_walk(files(__package__) / "static", "")))


def _walk(directory: Traversable, prefix: str) -> Iterator[tuple[str, bytes]]:
    for entry in directory.iterdir():
        if entry.is_dir():
            yield from _walk(entry, f"{prefix}{entry.name}/")
        elif PurePosixPath(entry.name).suffix in CONTENT_TYPES:
            yield prefix + entry.name, entry.read_bytes()
