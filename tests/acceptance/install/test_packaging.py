"""A wheel has every file of the packages, with and without symbolic links in the sources."""

import zipfile

import pytest
from support import wheels
from support.source_archive import PACKAGES, without_links


@pytest.mark.parametrize("links", [False, True])
def test_the_wheel_is_complete(tmp_path, links):
    source = without_links(tmp_path / "source")
    package = source / "src/lictor"
    expected = {
        f"lictor/{path.relative_to(root)}"
        for root, folder in [(package, package), *((source, source / name) for name in PACKAGES)]
        for path in folder.rglob("*")
        if path.is_file() and not (path.parent == package and path.name in PACKAGES)
    }
    for_linters = ("lictor/registry/ui/types/", "lictor/registry/ui/biome.json")
    expected = {name for name in expected if not name.startswith(for_linters)}
    for name in PACKAGES if links else ():
        (package / name).unlink()
        (package / name).symlink_to(f"../../{name}")
    with zipfile.ZipFile(wheels.build(source)) as archive:
        assert {name for name in archive.namelist() if name.startswith("lictor/")} == expected
