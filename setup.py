"""Finds the packages. All other metadata is in pyproject.toml.

``src/lictor`` has symbolic links to the top-level packages. In a zip archive, or a checkout
without links, they are small text files, so those packages are taken from their own folders.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import find_packages, setup

LINKED = ("cli", "connect", "dns", "raft", "registry")

unlinked = [name for name in LINKED if not Path("src", "lictor", name).is_dir()]
below = [f"{name}.{inner}" for name in unlinked for inner in find_packages(name)]

# setuptools packs all that is in its build folder, and never removes an earlier release from it.
with TemporaryDirectory() as build:
    setup(
        packages=[*find_packages("src"), *(f"lictor.{name}" for name in (*unlinked, *below))],
        package_dir={"": "src", **{f"lictor.{name}": name for name in unlinked}},
        package_data={"": ["py.typed", "static/**/*", "units/*.service"]},
        options={"build": {"build_base": build}},
    )
