"""MkDocs hooks that let the same Markdown work in the repository and on the site."""

import json
import os
import re
from itertools import cycle
from pathlib import Path

from mkdocs.structure.files import File
from pymdownx.slugs import slugify

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
ROOT_PAGES = [
    ROOT / name for name in ("CHANGES.md", "CONTRIBUTING.md", "SECURITY.md", "tests/README.md")
]
FENCE_OR_LINK = re.compile(
    r"^```.*?^```$|\[(?P<text>[^\[\]]*)\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)\s]+)?\)",
    re.MULTILINE | re.DOTALL,
)
CODE_OR_PLACEHOLDER = re.compile(
    r"^```.*?^```$|`[^`]*`|<(?P<name>(?!br>)[\w-]+)>", re.MULTILINE | re.DOTALL
)
INLINE_CODE = re.compile(r"<code>([^<\n]*)</code>")
HEADING_TEXT = re.compile(r"(<h[23] [^>]*>)([^<]*)")
TABLE = re.compile(r"<table>(.*?)</table>", re.DOTALL)
MAX_WHOLE = 28
"""Characters of code that fit on a line of a phone, also in a list."""

SEARCH_BOOSTS = {
    "guides": 2,
    "tutorials": 1,
    "reference/config-entries": 0.6,
    "reference/errors.md": 1.5,
}
OTHER_BOOST = 0.2
"""A search should find the guide to a subject before the many tables that mention it."""

BOOSTED_SECTIONS = ("guides/troubleshooting/#no-", "guides/hosts/#add-or-replace-a-server")
SECTION_BOOST = 2.5
"""The search takes each word as a prefix, so "no" and "a" would favour Nomad and autoscaling."""

OPEN_SECTIONS = "navigation.sections"
"""The theme's feature that shows the pages of every section in the navigation."""


def on_config(config):
    """Name the anchors of headings as GitHub does."""
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")


def on_files(files, config):
    """Add the pages that are beside ``docs/``."""
    for page in ROOT_PAGES:
        name = page.relative_to(ROOT).as_posix()
        files.append(File.generated(config, name, abs_src_path=str(page)))


def on_page_markdown(markdown, page, **_):
    """Point links at the site's pages. A link to source code keeps only its text."""

    def relink(match):
        if match["path"] is None:
            return match[0]
        target = (Path(page.file.abs_src_path).parent / match["path"]).resolve()
        if target in ROOT_PAGES:
            target = DOCS / target.relative_to(ROOT)
        elif target.is_dir() or (target.exists() and not target.is_relative_to(DOCS)):
            return match["text"]
        path = os.path.relpath(target, (DOCS / page.file.src_uri).parent)
        return f"[{match['text']}]({path}{match['anchor'] or ''})"

    def escape(match):
        """A placeholder such as ``<node>`` would vanish as an HTML tag."""
        return f"&lt;{match['name']}&gt;" if match["name"] else match[0]

    return CODE_OR_PLACEHOLDER.sub(escape, FENCE_OR_LINK.sub(relink, markdown))


def on_page_content(html, page, **_):
    """Set the page's rank in the search, and mark up code and tables for ``site.css``."""
    folder = page.file.src_uri.rpartition("/")[0]
    boost = SEARCH_BOOSTS.get(page.file.src_uri) or SEARCH_BOOSTS.get(folder, OTHER_BOOST)
    page.meta.setdefault("search", {"boost": boost})
    html = INLINE_CODE.sub(_breakable, html)
    _break_titles(page.toc)
    html = HEADING_TEXT.sub(lambda heading: heading[1] + _with_breaks(heading[2]), html)
    return TABLE.sub(_labelled, html)


def on_page_context(context, page, config, **_):
    """Fold the sections of the tab Reference, which has too many pages to list them all."""
    features = [name for name in config.theme["features"] if name != OPEN_SECTIONS]
    is_folded = page.file.src_uri.startswith(("reference/", "CHANGES.md"))
    config.theme["features"] = features if is_folded else [*features, OPEN_SECTIONS]
    return context


def on_post_build(config):
    """Raise the rank of single sections, for which the theme has no setting."""
    path = Path(config.site_dir, "search/search_index.json")
    index = json.loads(path.read_text(encoding="utf-8"))
    for section in index["docs"]:
        if section["location"].startswith(BOOSTED_SECTIONS):
            section["boost"] *= SECTION_BOOST
    path.write_text(json.dumps(index, separators=(",", ":")), encoding="utf-8")


def _with_breaks(text):
    """``text``, which may wrap between the parts of a URL or of a field's path."""
    return re.sub(r"(?<=\w)(/|\.(?=[A-Z]))", r"\1<wbr>", text)


def _break_titles(contents):
    for item in contents:
        item.title = _with_breaks(item.title)
        _break_titles(item.children)


def _breakable(code):
    """Short code never wraps. Longer code may wrap between its parts."""
    if len(code[1]) <= MAX_WHOLE:
        return f'<code class="whole">{code[1]}</code>'
    return f"<code>{_with_breaks(code[1])}</code>"


def _labelled(table):
    """A table whose cells know their column, so that they can be stacked on a narrow screen."""
    if "text-align: right" in table[1]:
        return table[0]  # figures are compared down their columns
    heads = re.findall(r"<th(?: [^>]*)?>(.*?)</th>", table[1])
    labels = cycle(re.sub(r'<[^>]*>|"', "", head) for head in heads)

    def label(cell):
        name = next(labels)
        return f'<td data-required data-label="{name}"' if cell[1] else f'<td data-label="{name}"'

    return f"<table data-text>{re.sub(r'<td(?=(>required<)?)', label, table[1])}</table>"
