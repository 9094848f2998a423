"""Builds the Debian package and the archive of the source tree that contains this folder."""

import argparse
import os
import platform
import runpy
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from base import GLIBC, HERE, PREFIX, SITE, SOURCE, cached, compile_bytecode, copy, pip_install, run

TOOLS = ("dpkg-deb", "gzip", "micromamba", "strip", "tar")
VERSION = runpy.run_path(str(SOURCE / "src/lictor/__init__.py"))["__version__"]
FILES = {
    "bin/lictor": HERE / "files/lictor",
    "libexec/start.py": HERE / "files/start.py",
    "share/bash-completion/completions/lictor": HERE / "files/completion.bash",
    "share/zsh/vendor-completions/_lictor": HERE / "files/completion.zsh",
    "LICENSE": SOURCE / "LICENSE",
}


def assemble(base: Path, tree: Path) -> None:
    """Create the relocatable folder ``tree``: the base, and Lictor."""
    run("cp", "-a", base / "tree", tree)
    pip_install(base, "--no-deps", "--no-build-isolation", "--target", tree / SITE, SOURCE)
    shutil.rmtree(tree / SITE / "bin")
    (origin,) = tree.glob(f"{SITE}/lictor-*.dist-info/direct_url.json")
    origin.unlink()  # a path of this machine
    compile_bytecode(tree, f"{SITE}/lictor")
    for name, source in FILES.items():
        copy(source, tree / name)
    (tree / "bin/lictor").chmod(0o755)
    run("chmod", "-R", "u=rwX,go=rX,a-s", tree)
    run(tree / "bin/lictor", "version")


def write_archive(tree: Path, level: int) -> Path:
    """Pack ``tree`` into a file beside it."""
    archive = tree.with_name(f"{tree.name}.tar.gz")
    options = ("--sort=name", "--owner=root:0", "--group=root:0", "-I", f"gzip -{level}")
    run("tar", "-cf", archive, *options, "-C", tree.parent, tree.name)
    return archive


def lay_out_deb(tree: Path, root: Path) -> None:
    """Create the folder ``root`` with the contents of the Debian package."""
    payload = root / PREFIX.lstrip("/")
    for folder in (payload.parent, root / "usr/bin", root / "DEBIAN"):
        folder.mkdir(parents=True)
    run("cp", "-al", tree, payload)
    shutil.copytree(tree / "share", root / "usr/share")
    copy(tree / "LICENSE", root / "usr/share/doc/lictor/copyright")
    (root / "usr/share/doc/lictor/licenses").symlink_to(f"{PREFIX}/licenses")
    (root / "usr/bin/lictor").symlink_to("/opt/lictor/current/bin/lictor")
    size = sum(path.lstat().st_blocks for path in tree.rglob("*")) // 2
    control = (HERE / "debian/control").read_text()
    control = control.format(version=VERSION, kibibytes=size, glibc=GLIBC)
    (root / "DEBIAN/control").write_text(control)
    script = (HERE / "debian/versions.sh").read_text().replace("@VERSION@", VERSION)
    for name in ("postinst", "prerm", "postrm"):
        (root / "DEBIAN" / name).write_text(script)
        (root / "DEBIAN" / name).chmod(0o755)


def write_deb(root: Path, level: int) -> Path:
    """Pack ``root`` into a file beside it. Debian 11 cannot read zstd, and xz takes minutes."""
    deb = root.with_name(f"lictor_{VERSION}_amd64.deb")
    run("dpkg-deb", "--root-owner-group", "-Zgzip", f"-z{level}", "--build", root, deb)
    return deb


def main() -> None:
    """Build what the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--output", type=Path, default=SOURCE / "dist", help="default: dist/")
    parser.add_argument("--only", choices=("deb", "archive"), help="default: both")
    parser.add_argument("--fast", action="store_true", help="compress less")
    options = parser.parse_args()
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        sys.exit("The package can only be built on Linux for x86-64")
    if missing := [name for name in TOOLS if not shutil.which(name)]:
        sys.exit(f"Building the package needs {', '.join(missing)}")

    os.umask(0o022)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "lictor-package")
    for folder in (cache, options.output):
        folder.mkdir(parents=True, exist_ok=True)
    base, level = cached(cache), 1 if options.fast else 6
    # Not in /tmp, which may be small or forbid programs.
    with TemporaryDirectory(dir=cache) as work, ThreadPoolExecutor() as pool:
        tree, root = Path(work, f"lictor_{VERSION}_linux_amd64"), Path(work, "deb")
        assemble(base, tree)
        jobs = []
        if options.only != "archive":
            lay_out_deb(tree, root)
            jobs.append(pool.submit(write_deb, root, level))
        if options.only != "deb":
            jobs.append(pool.submit(write_archive, tree, level))
        for built in (job.result() for job in jobs):
            target = Path(shutil.move(built, options.output / built.name))
            print(f"{target}: {target.stat().st_size / 1e6:.0f} MB")  # noqa: T201


if __name__ == "__main__":
    main()
