"""Builds the Debian package, the rpm and the archive of the tree that contains this folder.

Without --arch and --only, it builds all that this machine has the tools for.
"""

import argparse
import gzip
import os
import runpy
import shutil
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from base import (
    GLIBC,
    HERE,
    HOST,
    MACHINES,
    PREFIX,
    SITE,
    SOURCE,
    cached,
    compile_bytecode,
    copy,
    pip_install,
    run,
    strip_program,
)

TOOLS = {
    "deb": "dpkg-deb",
    "rpm": "rpmbuild",
    "archive": "tar",
    **{arch: strip_program(arch) for arch in MACHINES},
}
"""The program that each format and each architecture needs."""
VERSION = runpy.run_path(str(SOURCE / "src/lictor/__init__.py"))["__version__"]
MAINTAINER = os.environ.get("PACKAGE_MAINTAINER") or "The Lictor authors"
DOC = "share/doc/lictor"
FILES = {
    "bin/lictor": HERE / "files/lictor",
    "libexec/start.py": HERE / "files/start.py",
    "share/bash-completion/completions/lictor": HERE / "files/completion.bash",
    "share/zsh/vendor-completions/_lictor": HERE / "files/completion.zsh",
    f"{DOC}/CHANGES.md": SOURCE / "CHANGES.md",
    f"{DOC}/README.md": SOURCE / "README.md",
    "LICENSE": SOURCE / "LICENSE",
}


def assemble(base: Path, tree: Path) -> None:
    """Create the relocatable folder ``tree``: the base, Lictor and its manual."""
    run("cp", "-a", base / "tree", tree)
    pip_install(base, "--no-build-isolation", "--target", tree / SITE, SOURCE)
    shutil.rmtree(tree / SITE / "bin")
    (origin,) = tree.glob(f"{SITE}/lictor-*.dist-info/direct_url.json")
    origin.unlink()  # a path of this machine
    compile_bytecode(base, tree, f"{SITE}/lictor")
    for name, source in FILES.items():
        copy(source, tree / name)
    shutil.copytree(SOURCE / "docs", tree / DOC / "docs", ignore=shutil.ignore_patterns("images"))
    shutil.copytree(HERE / "notices", tree / "licenses/notices")
    (tree / "bin/lictor").chmod(0o755)
    run("chmod", "-R", "u=rwX,go=rX,a-s", tree)


def write_archive(tree: Path, _arch: str, level: int) -> Path:
    """Pack ``tree`` into a file beside it."""
    archive = tree.with_name(f"{tree.name}.tar.gz")
    options = ("--sort=name", "--owner=root:0", "--group=root:0", "-I", f"gzip -{level}")
    run("tar", "-cf", archive, *options, "-C", tree.parent, tree.name)
    return archive


def lay_out(tree: Path, root: Path) -> None:
    """Create the folder ``root`` with the files that both packages install."""
    payload = root / PREFIX.lstrip("/")
    for folder in (payload.parent, root / "usr/bin"):
        folder.mkdir(parents=True)
    run("cp", "-al", tree, payload)
    shutil.copytree(tree / "share", root / "usr/share")
    copy(tree / "LICENSE", root / "usr" / DOC / "copyright")
    (root / "usr" / DOC / "licenses").symlink_to(f"{PREFIX}/licenses")
    (root / "usr/bin/lictor").symlink_to("/opt/lictor/current/bin/lictor")


def fill_in(template: str, **fields: object) -> str:
    """The text of the file ``template``, with the value of each ``@NAME@``."""
    text = (HERE / template).read_text()
    common = {"version": VERSION, "maintainer": MAINTAINER, "glibc": GLIBC}
    for name, value in (common | fields).items():
        text = text.replace(f"@{name.upper()}@", str(value))
    return text


def lay_out_deb(tree: Path, root: Path, arch: str = HOST) -> None:
    """Create the folder ``root`` with the contents of the Debian package."""
    lay_out(tree, root)
    changelog = fill_in("debian/changelog", date=format_datetime(datetime.now(UTC)))
    (root / "usr" / DOC / "changelog.gz").write_bytes(gzip.compress(changelog.encode(), mtime=0))
    size = sum(path.lstat().st_blocks for path in root.rglob("*")) // 2
    (root / "DEBIAN").mkdir()
    (root / "DEBIAN/control").write_text(fill_in("debian/control", arch=arch, kibibytes=size))
    for name in ("postinst", "prerm", "postrm"):
        (root / "DEBIAN" / name).write_text(fill_in("files/versions.sh", script=name))
        (root / "DEBIAN" / name).chmod(0o755)


def write_deb(tree: Path, arch: str, level: int) -> Path:
    """Pack ``tree`` into a file beside it. Debian 11 cannot read zstd, and xz takes minutes."""
    root, deb = tree.with_name("deb"), tree.with_name(f"lictor_{VERSION}_{arch}.deb")
    lay_out_deb(tree, root, arch)
    run("dpkg-deb", "--root-owner-group", "-Zgzip", f"-z{level}", "--build", root, deb)
    return deb


def write_rpm(tree: Path, arch: str, level: int) -> Path:
    """Pack ``tree`` into a file below its parent."""
    top = tree.with_name("rpm")
    lay_out(tree, top / "root")
    zsh = top / "root/usr/share/zsh"
    (zsh / "vendor-completions").rename(zsh / "site-functions")  # the former is Debian's
    scripts = {
        name: fill_in("files/versions.sh", script=name).replace("%", "%%")
        for name in ("posttrans", "preun", "postun")
    }
    date = f"{datetime.now(UTC):%a %b %d %Y}"
    (top / "spec").write_text(fill_in("rpm/lictor.spec", date=date, level=level, **scripts))
    target = f"--target={MACHINES[arch]}-linux"
    run("rpmbuild", "-bb", "--quiet", target, "--define", f"_topdir {top}", top / "spec")
    (rpm,) = top.glob("RPMS/*/*.rpm")
    return rpm


WRITERS = {"deb": write_deb, "rpm": write_rpm, "archive": write_archive}


def build(cache: Path, arch: str, formats: list[str], level: int, output: Path) -> None:
    """Write each of ``formats`` for ``arch`` to ``output``."""
    base = cached(cache, arch)
    # Not in /tmp, which may be small or forbid programs.
    with TemporaryDirectory(dir=cache) as work:
        tree = Path(work, f"lictor_{VERSION}_linux_{arch}")
        assemble(base, tree)
        if arch == HOST:
            run(tree / "bin/lictor", "version")
        for name in formats:  # in turn: tar fails if a file gets a hard link meanwhile
            built = WRITERS[name](tree, arch, level)
            target = Path(shutil.move(built, output / built.name))
            print(f"{target}: {target.stat().st_size / 1e6:.0f} MB")  # noqa: T201


def buildable(names: Iterable[str]) -> list[str]:
    """Those of the formats or architectures whose tool is installed. Reports the others."""
    found = []
    for name in names:
        if shutil.which(TOOLS[name]):
            found.append(name)
        else:
            print(f"Not building {name}, which needs {TOOLS[name]}", file=sys.stderr)  # noqa: T201
    return found


def main() -> None:
    """Build what the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--output", type=Path, default=SOURCE / "dist", help="default: dist/")
    parser.add_argument("--only", choices=WRITERS, action="append", help="may be repeated")
    parser.add_argument(
        "--arch",
        choices=MACHINES,
        action="append",
        help="may be repeated; with --only, the default is this machine's",
    )
    parser.add_argument("--fast", action="store_true", help="compress less")
    options = parser.parse_args()
    if sys.platform != "linux" or not HOST:
        sys.exit("The package can only be built on Linux for x86-64 or ARM64")
    formats = list(dict.fromkeys(options.only or buildable(WRITERS)))
    architectures = options.arch or ([HOST] if options.only else buildable(MACHINES))
    tools = {"gzip", "micromamba", "strip", *(TOOLS[name] for name in (*formats, *architectures))}
    if missing := sorted(name for name in tools if not shutil.which(name)):
        sys.exit(f"Building the package needs {', '.join(missing)}")

    os.umask(0o022)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "lictor-package")
    for folder in (cache, options.output):
        folder.mkdir(parents=True, exist_ok=True)
    for arch in architectures:
        build(cache, arch, formats, 1 if options.fast else 6, options.output)


if __name__ == "__main__":
    main()
