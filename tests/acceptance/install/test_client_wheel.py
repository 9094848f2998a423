"""The wheel ``lictor-client`` stands alone, and lives beside ``lictor``."""

import ast
import os
import re
import sys
import tomllib
import zipfile
from importlib.util import resolve_name
from itertools import product

import pytest
from support import wheels
from support.processes import REPOSITORY
from support.soak import sample
from support.source_archive import without_links

NAMES = ("lictor", "lictor-client")
OPTIONAL = {"gevent", "pydantic", "pydantic_settings", "uwsgi"}
"""Imported only in a program that has loaded them."""

LEFTOVER = b"# of an earlier release"

HAS_SERVER = """
from importlib.util import find_spec
from lictor.client import Client
print(find_spec("lictor.registry") is not None)
"""

USE = """
import dataclasses, sys
from lictor.client import Client
with Client(sys.argv[1]) as c, c.register("web", port=80), c.lock("job"):
    c.kv.put("app/pool", "3")
    model = dataclasses.make_dataclass("Model", [("pool", int)])
    print(c.settings("app/", model, cache="cache").current.pool, c.balancer.choose("web")[0].port)
"""

LIKE_WINDOWS = """
import asyncio, httptools, logging, msgspec, os, select, signal, socket, sys, tempfile, time
del os.fork, os.register_at_fork, os.geteuid, os.uname, os.O_NOFOLLOW, os.O_NONBLOCK, select.poll
del signal.SIGKILL, socket.AF_UNIX, time.clock_gettime, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC
sys.platform, sys.modules["fcntl"] = "win32", None
"""


def project(folder):
    return tomllib.loads((REPOSITORY / folder / "pyproject.toml").read_text())["project"]


def requirements(folder):
    declared = project(folder)
    extras = declared["optional-dependencies"].values()
    return {*declared["dependencies"], *(one for extra in extras for one in extra)}


def module_of(requirement):
    return re.match(r"[\w-]+", requirement)[0].replace("-", "_")


def files(wheel):
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """With the leftovers of an earlier release's builds."""
    folder = without_links(tmp_path_factory.mktemp("source"))
    for build in (folder / "build", folder / wheels.CLIENT / "build"):
        for name in ("lib/lictor/removed.py", "lib/lictor/__init__.py"):
            (build / name).parent.mkdir(parents=True, exist_ok=True)
            (build / name).write_bytes(LEFTOVER)
    return folder


@pytest.fixture(scope="module")
def small(source):
    return wheels.build(source / wheels.CLIENT)


@pytest.fixture(scope="module")
def whole(source):
    return wheels.build(source)


@pytest.fixture(scope="module")
def alone(small, tmp_path_factory):
    """An environment with nothing but the client and what it requires."""
    environment = wheels.Environment(tmp_path_factory.mktemp("alone"))
    environment.install(small)
    required = set(map(module_of, project(wheels.CLIENT)["dependencies"]))
    for link in environment.borrowed.iterdir():
        if link.stem not in required:
            link.unlink()
    return environment


def test_both_distributions_allow_the_same_versions():
    assert requirements(wheels.CLIENT) <= requirements(".")


def test_a_wheel_has_nothing_of_an_earlier_build(small, whole):
    assert LEFTOVER not in {*files(small).values(), *files(whole).values()}


def test_the_source_distribution_gives_the_same_wheel(source, small, tmp_path):
    script = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"
    wheels.call(sys.executable, "-P", "-c", script, tmp_path, cwd=source / wheels.CLIENT)
    wheels.call("tar", "-xf", *tmp_path.glob("*.tar.gz"), "--strip-components=1", cwd=tmp_path)
    assert files(wheels.build(tmp_path)).keys() >= files(small).keys()


def test_an_editable_client_imports_the_sources(source, tmp_path):
    environment = wheels.Environment(tmp_path)
    environment.install("--no-build-isolation", "--editable", source / wheels.CLIENT)
    found = environment.run("-c", "import lictor.client; print(lictor.client.__file__)")
    assert found.startswith(str(source / "src"))


def test_no_file_has_two_owners(small, whole):
    assert not files(small).keys() & files(whole).keys()


def test_the_wheel_has_or_requires_all_that_it_imports(small):
    """For a missing module of Lictor, see ``SHARED`` in the wheel's ``setup.py``."""
    own, imported = set(), set()
    for path, content in files(small).items():
        if found := re.fullmatch(r"lictor_client/(.*)\.py", path):
            name = found[1].replace("/", ".")
            own.add(name.removesuffix(".__init__"))
            for node in ast.walk(ast.parse(content)):
                if isinstance(node, ast.Import):
                    imported.update(each.name for each in node.names)
                elif isinstance(node, ast.ImportFrom):
                    relative = "." * node.level + (node.module or "")
                    imported.add(resolve_name(relative, name.rpartition(".")[0]))
    known = {*sys.stdlib_module_names, *map(module_of, requirements(wheels.CLIENT)), *OPTIONAL}
    assert "lictor.client.sync_client" in own
    assert not {name for name in imported - own if name.partition(".")[0] not in known}


def test_the_client_works_alone(alone, lictor_agent):
    assert alone.run("-c", USE, lictor_agent.address) == "3 80\n"


def test_it_needs_nothing_that_windows_lacks(alone, lictor_agent):
    assert alone.run("-c", LIKE_WINDOWS + USE, lictor_agent.address) == "3 80\n"


def test_a_missing_extra_is_named(alone):
    with pytest.raises(AssertionError, match=r"lictor-client\[aiohttp\]"):
        alone.run("-c", "from lictor.client import AsyncClient")


def test_it_works_in_a_folder_whose_pth_files_are_not_read(alone):
    path = {"PYTHONPATH": f"{alone.packages}{os.pathsep}{alone.borrowed}"}
    assert wheels.call(alone.python, "-SP", "-c", HAS_SERVER, env=os.environ | path) == "False\n"


def test_it_does_not_hide_a_server_that_is_later_on_the_path(alone):
    editable = f"import sys; sys.path.append({str(REPOSITORY / 'src')!r})"
    assert alone.run("-c", editable + HAS_SERVER) == "True\n"


def test_a_type_checker_sees_it(alone, tmp_path):
    program = "from lictor.client import Client; reveal_type(Client().kv.get('a'))"
    mypy = (sys.executable, "-m", "mypy", "--python-executable", alone.python)
    assert "Entry | None" in wheels.call(*mypy, "-c", program, cwd=tmp_path)


@pytest.mark.parametrize(("first", "removed"), sample(product(NAMES, NAMES), 4))
def test_either_survives_the_removal_of_the_other(small, whole, tmp_path, first, removed):
    environment = wheels.Environment(tmp_path)
    for wheel in (whole, small) if first == "lictor" else (small, whole):
        environment.install(wheel)
    assert environment.run("-c", HAS_SERVER) == "True\n"
    environment.remove(removed)
    (environment.packages / "lictor/__pycache__").mkdir(parents=True, exist_ok=True)  # pytest's
    assert environment.run("-c", HAS_SERVER) == f"{removed != 'lictor'}\n"


def test_pytest_rewrites_the_tests_of_a_project_but_not_the_agent(whole, tmp_path):
    environment = wheels.Environment(tmp_path)
    environment.install(whole)
    environment.hide_plugins()
    (tmp_path / "conftest.py").write_text("import lictor.client.errors")
    (tmp_path / "test_first.py").write_text(
        "def test_first():\n"
        "    import lictor.client.errors, lictor.registry.errors\n"
        "    assert lictor.testing.__loader__ is __loader__\n"
        "    assert lictor.client.errors.__loader__ is not __loader__\n"
        "    assert lictor.registry.errors.__loader__ is not __loader__\n"
    )
    variables = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    pytest_there = (environment.python, "-m", "pytest", "test_first.py")
    assert "1 passed" in wheels.call(*pytest_there, cwd=tmp_path, env=variables)
