"""MkDocs hooks that let the same Markdown work in the repository and on the site."""

import os
import re
from pathlib import Path

from mkdocs.structure.files import File
from pymdownx.slugs import slugify

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
ROOT_PAGES = [ROOT / name for name in ("CHANGES.md", "CONTRIBUTING.md", "SECURITY.md")]
FENCE_OR_LINK = re.compile(
    r"^```.*?^```$|\[(?P<text>[^\[\]]*)\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)\s]+)?\)",
    re.MULTILINE | re.DOTALL,
)
CODE_OR_PLACEHOLDER = re.compile(
    r"^```.*?^```$|`[^`]*`|<(?P<name>(?!br>)[\w-]+)>", re.MULTILINE | re.DOTALL
)


def on_config(config):
    """Name the anchors of headings as GitHub does."""
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")


def on_files(files, config):
    """Add the pages that are beside ``docs/``."""
    for page in ROOT_PAGES:
        files.append(File.generated(config, page.name, abs_src_path=str(page)))


def on_page_markdown(markdown, page, **_):
    """Point links at the site's pages. A link to source code keeps only its text."""

    def relink(match):
        if match["path"] is None:
            return match[0]
        target = (Path(page.file.abs_src_path).parent / match["path"]).resolve()
        if target in ROOT_PAGES:
            target = DOCS / target.name
        elif target.is_dir() or (target.exists() and not target.is_relative_to(DOCS)):
            return match["text"]
        path = os.path.relpath(target, (DOCS / page.file.src_uri).parent)
        return f"[{match['text']}]({path}{match['anchor'] or ''})"

    def escape(match):
        """A placeholder such as ``<node>`` would vanish as an HTML tag."""
        return f"&lt;{match['name']}&gt;" if match["name"] else match[0]

    return CODE_OR_PLACEHOLDER.sub(escape, FENCE_OR_LINK.sub(relink, markdown))
